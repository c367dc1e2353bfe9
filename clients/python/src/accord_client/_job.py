"""A leased job, and one run of its handler."""

import asyncio
import inspect
import logging
import time
import traceback
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import asdict
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar, overload

from ._agents import Reply, Result
from ._answer import AnswerWriter
from ._checkpoint import Checkpoint
from ._errors import AccordError, LeaseLostError, PermanentError
from ._http import Http, path_segment
from ._json import Json, dumps, loads, without_none
from ._lease import Lease
from ._logging import log
from ._models import Message
from ._state import State

T = TypeVar("T")
AsyncHandler: TypeAlias = Callable[["AsyncJob"], Awaitable[Result]]

_ERROR_CHARS_MAX = 500
# Bounds the wait for a node, and for the handler's cleanup, when a worker stops.
_CLEANUP_S_MAX = 5.0
# The cluster would refuse the same action in every attempt.
_PERMANENT_STATUSES = (400, 403, 413, 422)
# The text that each enclosing step has streamed, outermost first.
_step_texts = ContextVar[tuple[list[str], ...]]("accord_client.step_texts", default=())


class _Suspended(BaseException):
    """Ends the handler at a wait. Like a cancellation, it passes `except Exception`."""


class JobFields:
    """The request of a job, which both interfaces share."""

    def __init__(self, request: Json) -> None:
        self.id: str = request["job"]
        self.agent: str = request["agent"]
        self.server_id: str = request["server"]
        self.channel_id: str = request["channel"]
        self.attempt: int = request["attempt"]
        # The command without the agent's name.
        self.text: str = request["text"]
        self.command = Message.from_json(request["command"])
        self.history = [Message.from_json(item) for item in request["history"]]
        self.state = State.from_json(request["state"]) if request.get("state") else None


class AsyncJob(JobFields):
    """The argument of a handler, which runs again from its start after each wait or failure."""

    _checkpoint: Checkpoint

    def __init__(self, http: Http, request: Json) -> None:
        super().__init__(request)
        ids = (path_segment("an id", it) for it in (self.server_id, self.channel_id, self.id))
        path = "/api/servers/{}/channels/{}/jobs/{}".format(*ids)
        self._request = request
        self._lease = Lease(http, path, request["lease"], request.get("lease_ms"))
        self._writer = AnswerWriter(self._lease)
        self._step_names: set[str] = set()
        self._steps_running = 0
        self._step_ended = asyncio.Event()
        self._wait_turn = asyncio.Lock()
        # Whether the loss of the lease cancels the handler's task.
        self._is_interruptible = True

    @property
    def cancelled(self) -> bool:
        """True once the lease is lost, as after Stop. The handler's result is then ignored."""
        return self._lease.lost is not None

    async def stream(self, text: str | Iterable[str] | AsyncIterable[str]) -> None:
        """Adds text to the answer. An iterable is not read if its text is already there."""
        if isinstance(text, str):
            await self._write(text)
        elif self._skips_text():
            return
        elif isinstance(text, AsyncIterable):
            async for piece in text:
                await self._write(piece)
        else:
            for piece in text:
                await self._write(piece)

    @overload
    async def step(self, name: str, function: Callable[[], Awaitable[T]]) -> T: ...
    @overload
    async def step(self, name: str, function: Callable[[], T]) -> T: ...
    async def step(self, name: str, function: Callable[[], Any]) -> Any:
        """Calls a function and checkpoints its JSON result. A replay returns it without a call."""
        if await self._begin_step(name):
            try:
                with record_text() as texts:
                    value = function()
                    if inspect.isawaitable(value):
                        value = await value
                await self._save_step(name, value, texts)
            finally:
                await self._end_step(name)
        return self._step_value(name)

    async def ask(
        self, message: str, *, data: Json | None = None, timeout: float | timedelta | None = None
    ) -> Message | None:
        """Posts a question, and ends this run. In the next run, it returns the asker's reply.

        It returns None after `timeout` seconds without a reply, or after 30 days.
        """
        until = None if timeout is None else _unix_ms_after(timeout)
        answer = await self._wait(without_none(message=message, data=data, until=until))
        return Message.from_json(answer) if answer else None

    async def sleep(self, seconds: float | timedelta) -> None:
        """Ends this run. The next one begins after up to 30 days, and continues here."""
        await self._wait({"until": _unix_ms_after(seconds)})

    def _check(self) -> None:
        if self._lease.is_released:
            raise _Suspended
        self._lease.check()

    def _skips_text(self) -> bool:
        self._check()
        # A running step needs its text for the checkpoint.
        return self._checkpoint.is_text_stored and not _step_texts.get()

    async def _write(self, text: str) -> None:
        if not isinstance(text, str):
            raise TypeError(f"only strings can be streamed, not {type(text).__name__}")
        text.encode()  # Rejects a lone surrogate here, where the caller can see the cause.
        self._check()
        for texts in _step_texts.get():
            texts.append(text)
        if not self._checkpoint.is_text_stored:
            await self._writer.write(text)
        # Lets text and heartbeats go out even if the handler awaits nothing else.
        await asyncio.sleep(0)

    async def _begin_step(self, name: str) -> bool:
        """Returns whether the step must run. Otherwise it repeats the step's text."""
        self._check()
        if not isinstance(name, str) or name in self._step_names:
            raise PermanentError(f"each step needs a string as its own name, unlike {name!r}")
        self._step_names.add(name)
        if saved := self._checkpoint.steps.get(name):
            await self._write(saved.get("text", ""))
            return False
        self._steps_running += 1
        return True

    async def _save_step(self, name: str, value: object, texts: list[str]) -> None:
        try:
            # The first run gets the same types as a replay.
            step = {"value": loads(dumps(value).encode())}
        except (TypeError, ValueError) as error:
            raise PermanentError(f"the result of step {name!r} is not JSON: {error}") from error
        self._checkpoint.steps[name] = step | without_none(text="".join(texts) or None)
        try:
            await self._lease.save(self._checkpoint.to_json())
        except AccordError as error:
            del self._checkpoint.steps[name]
            if error.status == 413:
                raise PermanentError(f"step {name!r} does not fit: {error}") from error
            raise

    async def _end_step(self, name: str) -> None:
        if name not in self._checkpoint.steps:
            # The handler may try it again.
            self._step_names.discard(name)
        self._steps_running -= 1
        self._step_ended.set()

    def _step_value(self, name: str) -> Any:
        # A copy, so that the handler cannot change the checkpoint.
        return loads(dumps(self._checkpoint.steps[name]["value"]))

    async def _wait(self, body: Json) -> Json | None:
        if _step_texts.get():
            # A replay would skip the wait with the step, and give its answer to the next wait.
            raise PermanentError("ask and sleep cannot be called inside a step")
        async with self._wait_turn:
            self._check()
            if self._checkpoint.has_finished_wait:
                return self._checkpoint.pass_wait()
            while self._steps_running:
                self._step_ended.clear()
                await self._step_ended.wait()
            await self._writer.flush()
            checkpoint = self._checkpoint.to_json_for_wait(is_question="message" in body)
            await self._lease.act("wait", body | {"checkpoint": checkpoint})
        raise _Suspended

    async def _run(self, handler: AsyncHandler) -> None:
        """Runs the handler with heartbeats, and reports its result. A cancellation fails it."""
        handling = asyncio.create_task(self._call(handler))
        keeping = asyncio.create_task(self._lease.keep())
        self._lease.on_lost = lambda: self._is_interruptible and handling.cancel()
        try:
            await asyncio.wait([handling])
            if self._lease.is_held:
                await self._finish(handling)
        except asyncio.CancelledError:
            await self._abandon(handling)
            raise
        finally:
            keeping.cancel()
            self._writer.close()
            # asyncio logs an exception that is never retrieved.
            handling.add_done_callback(lambda task: task.cancelled() or task.exception())
        if self._lease.lost:
            log(logging.INFO, f"job {self.id} was cancelled: {self._lease.lost}")

    async def _call(self, handler: AsyncHandler) -> Result:
        # A job that was started from a step of another job does not belong to that step.
        _step_texts.set(())
        saved, answer = self._request.get("checkpoint"), self._request.get("input")
        self._checkpoint = Checkpoint(saved, self.attempt, answer)
        return await handler(self)

    async def _finish(self, handling: asyncio.Task[Result]) -> None:
        if handling.cancelled():
            return await self._fail("the handler was cancelled", retry=True)
        if error := handling.exception():
            is_refused = _is_permanent(error) and error is self._lease.refusal
            is_permanent = is_refused or isinstance(error, PermanentError)
            return await self._report(error, retry=not is_permanent)
        try:
            body = _completion(handling.result())
            await self._writer.flush()
            await self._lease.act("complete", body)
        except LeaseLostError:
            pass
        except (AccordError, TypeError, ValueError) as refusal:
            await self._report(refusal, retry=not _is_permanent(refusal))

    async def _report(self, error: BaseException, *, retry: bool) -> None:
        trace = "".join(traceback.format_exception(error)).rstrip()
        log(logging.WARNING, f"attempt {self.attempt} of job {self.id} failed:\n{trace}")
        await self._fail(f"{type(error).__name__}: {error}", retry=retry)

    async def _fail(self, error: str, *, retry: bool) -> None:
        self._writer.close()
        text = error[:_ERROR_CHARS_MAX].encode(errors="replace").decode()
        # If this fails too, the lease expires, and the job is retried.
        with suppress(AccordError):
            await self._lease.act("fail", {"error": text, "retry": retry})

    async def _abandon(self, handling: asyncio.Task[Result]) -> None:
        """Releases the job, so that another worker need not wait for the lease to expire."""
        self._writer.close()
        with suppress(TimeoutError, AccordError):
            async with asyncio.timeout(_CLEANUP_S_MAX):
                await self._lease.abandon("the worker has stopped")
        await asyncio.wait([handling], timeout=_CLEANUP_S_MAX)
        handling.cancel()


@contextmanager
def record_text() -> Iterator[list[str]]:
    """Collects the text that a step streams, because a new attempt must repeat it."""
    texts: list[str] = []
    token = _step_texts.set((*_step_texts.get(), texts))
    try:
        yield texts
    finally:
        _step_texts.reset(token)


def webhook_request(body: bytes | str | Mapping[str, Any], headers: Mapping[str, str]) -> Json:
    """Gives a webhook's request the form of a claim."""
    request = dict(body) if isinstance(body, Mapping) else loads(body)
    given = {name.lower(): value for name, value in headers.items()}
    if not isinstance(request, dict) or "job" not in request:
        raise ValueError("the body is not a webhook's request")
    if "accord-lease" not in given or "accord-attempt" not in given:
        raise ValueError("the request needs the headers Accord-Lease and Accord-Attempt")
    # The body's own `attempt` is always 1.
    return request | {"lease": given["accord-lease"], "attempt": int(given["accord-attempt"])}


def _completion(result: object) -> Json:
    reply = Reply(result) if isinstance(result, str | None) else result
    if not isinstance(reply, Reply):
        raise TypeError(f"a handler returns a string, a Reply or None, not {type(reply).__name__}")
    return without_none(**asdict(reply))


def _is_permanent(error: BaseException) -> bool:
    return not isinstance(error, AccordError) or error.status in _PERMANENT_STATUSES


def _unix_ms_after(delay: float | timedelta) -> int:
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    return round((time.time() + max(seconds, 0)) * 1000)
