"""The interface of a job's handler: its text, steps and waits, and their replay."""

import asyncio
import inspect
import time
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar, overload

from ._agents import Result
from ._answer import AnswerWriter
from ._checkpoint import Checkpoint
from ._errors import AccordError, PermanentError, ReplayError
from ._failures import rebuild_exception, save_exception
from ._json import Json, dumps, loads, without_none
from ._lease import Lease
from ._models import Message
from ._state import State
from ._waits import Wait, current_branch

T = TypeVar("T")
AsyncHandler: TypeAlias = Callable[["AsyncJob"], Awaitable[Result]]

# The time that parallel branches get to reach their next step or wait.
_SETTLE_S = 0.1
# A replay waits this much longer than the first run for the handler to cancel a step again.
_CANCEL_MARGIN_S = 5.0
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

    def __init__(self, request: Json, lease: Lease, checkpoint: Checkpoint) -> None:
        super().__init__(request)
        self._request = request
        self._lease = lease
        self._checkpoint = checkpoint
        self._steps = checkpoint.steps
        self._waits = checkpoint.waits
        self._writer = AnswerWriter(lease, request, checkpoint.text_bytes)
        self._began_at = time.monotonic()
        # The number of running steps and other calls that a new wait must not cut short.
        self._busy = 0
        # The run cancels these at its end, because a failed `gather` leaves its tasks running.
        self._step_tasks: list[asyncio.Task[Any] | None] = []
        self._call_ended = asyncio.Event()
        self._wait_turn = asyncio.Lock()
        self._save_turn = asyncio.Lock()
        self._has_skipped_text = False
        # Once set, the handler's remaining tasks can begin no step or wait.
        self._is_over = False
        # Ends the job, even if the handler catches the error.
        self._fatal = asyncio.Future[ReplayError]()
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
        if await self._begin_step(name, current_branch()):
            self._step_tasks.append(task := asyncio.current_task())
            try:
                with record_text() as texts:
                    value = function()
                    if inspect.isawaitable(value):
                        value = await value
                await self._save_step(name, value, texts)
            except BaseException as error:
                await self._end_step(name, error, texts)
                raise
            finally:
                self._step_tasks.remove(task)
            await self._end_step(name, None, texts)
        return self._step_value(name)

    async def ask(
        self,
        message: str,
        *,
        key: str | None = None,
        data: Json | None = None,
        timeout: float | timedelta | None = None,
    ) -> Message | None:
        """Posts a question, and ends this run. In the next run, it returns the asker's reply.

        `key` identifies the question, or else its text and data do. It returns None after
        `timeout` seconds without a reply, or after 30 days.
        """
        question = without_none(message=message, data=data)
        return await self._wait(current_branch(), key, question, timeout)

    async def sleep(self, seconds: float | timedelta, *, key: str | None = None) -> None:
        """Ends this run. The next one begins after up to 30 days, and continues here."""
        await self._wait(current_branch(), key, None, seconds)

    async def _call(self, handler: AsyncHandler) -> Result:
        # A job that was started from a step of another job does not belong to that step.
        _step_texts.set(())
        self._waits.root = current_branch()
        return None if self._checkpoint.result else await handler(self)

    @property
    def _may_lack_text(self) -> bool:
        """True if text was skipped as stored, but the wait that would confirm it has not come."""
        checkpoint = self._checkpoint
        return checkpoint.lacks_text or (self._has_skipped_text and checkpoint.is_text_stored)

    def _check(self) -> None:
        if self._lease.is_released:
            raise _Suspended
        self._lease.check()
        if self._fatal.done() or (self._is_over and not _step_texts.get()):
            raise _Suspended

    def _skips_text(self) -> bool:
        self._check()
        # A running step needs its text for the checkpoint.
        skips = self._checkpoint.is_text_stored and not _step_texts.get()
        self._has_skipped_text |= skips
        return skips

    async def _write(self, text: str) -> None:
        if not isinstance(text, str):
            raise TypeError(f"only strings can be streamed, not {type(text).__name__}")
        text.encode()  # Rejects a lone surrogate here, where the caller can see the cause.
        self._check()
        for texts in _step_texts.get():
            texts.append(text)
        if self._checkpoint.is_text_stored:
            self._has_skipped_text |= bool(text)
        else:
            await self._writer.write(text)
        # Lets text and heartbeats go out even if the handler awaits nothing else.
        await asyncio.sleep(0)

    async def _begin_step(self, name: str, branch: object) -> bool:
        """Returns whether the step must run. Otherwise it repeats the step's text and failure."""
        # A step that began while a wait is being sent could not be saved.
        async with self._wait_turn:
            self._check()
        failure = self._steps.begin(name)
        self._waits.record_step(branch, name)
        with self._delaying_waits():
            if failure:
                await self._repeat_failure(name, failure)
            if "value" in (saved := self._steps.records.get(name, {})):
                await self._write(saved.get("text", ""))
                return False
        self._busy += 1
        try:
            self._steps.keep_failures_before(name)
            if self._steps.unsent:
                await self._save()
                self._lease.check()
        except BaseException as error:
            await self._end_step(name, error, [])
            raise
        return True

    async def _repeat_failure(self, name: str, failure: Json) -> None:
        """Returns only if the handler had cancelled the step, and does not do so in this run."""
        try:
            await self._write(failure["streamed"])
            if "cancelled_s" not in failure:
                raise rebuild_exception(failure)
            await asyncio.sleep(failure["cancelled_s"] + _CANCEL_MARGIN_S)
        except BaseException as error:
            self._steps.fail(name, error, failure, is_saved=True)
            raise
        self._check()
        self._steps.forget_failure(name, failure)

    async def _save_step(self, name: str, value: object, texts: list[str]) -> None:
        try:
            # The first run gets the same types as a replay.
            step = {"value": loads(dumps(value).encode())}
        except (TypeError, ValueError) as error:
            raise PermanentError(f"the result of step {name!r} is not JSON: {error}") from error
        self._steps.succeed(name, step | without_none(text="".join(texts) or None))
        try:
            await self._save(name)
        except asyncio.CancelledError:
            self._steps.unsent.add(name)
            raise
        except AccordError as error:
            self._steps.forget_value(name)
            if error.status == 413:
                raise PermanentError(f"step {name!r} does not fit: {error}") from error
            raise
        finally:
            self._steps.uploading.discard(name)

    async def _save(self, *names: str) -> None:
        async with self._save_turn:
            body = self._checkpoint.changes(*names)
            await self._lease.save(body)
            self._checkpoint.acknowledge(body)

    async def _end_step(self, name: str, error: BaseException | None, texts: list[str]) -> None:
        self._end_call()
        if isinstance(error, Exception):
            record = save_exception(error)
        elif isinstance(error, asyncio.CancelledError):
            record = {"cancelled_s": round(time.monotonic() - self._began_at, 3)}
        else:
            return
        self._steps.fail(name, error, record | {"streamed": "".join(texts)}, is_saved=False)

    def _step_value(self, name: str) -> Any:
        # A copy, so that the handler cannot change the checkpoint.
        return loads(dumps(self._steps.records[name]["value"]))

    async def _wait(
        self,
        branch: object,
        key: str | None,
        question: Json | None,
        delay: float | timedelta | None,
    ) -> Message | None:
        if _step_texts.get():
            # The wait would end the run before the step is saved.
            raise ReplayError("ask and sleep cannot be called inside a step")
        self._check()
        try:
            wait = self._waits.begin(branch, key, question)
            try:
                if finished := await self._pass(wait, branch):
                    return Message.from_json(finished.answer) if finished.answer else None
                await self._suspend(wait, branch, key, question, delay)
            finally:
                self._waits.end(wait, branch)
        except ReplayError as error:
            self._fatal.set_result(error)
        raise _Suspended

    async def _pass(self, wait: Wait, branch: object) -> Wait | None:
        """Returns the finished wait that this call repeats, if there is one."""
        waits, is_root = self._waits, branch is self._waits.root
        if wait not in waits.finished:
            if is_root and any(it.id is None for it in waits.finished):
                # A parallel question would show that positions are uncertain.
                await asyncio.sleep(_SETTLE_S)
            wait = waits.match_by_position(wait, branch)
            if wait not in waits.finished:
                return None
        wait.is_taken = True
        if not is_root and wait is waits.finished[-1]:
            # The other branches first repeat their stored text, and reveal an equal question.
            with self._delaying_waits():
                await asyncio.sleep(_SETTLE_S)
        self._check()
        wait.is_passed = True
        return wait

    async def _suspend(
        self,
        wait: Wait,
        branch: object,
        key: str | None,
        question: Json | None,
        delay: float | timedelta | None,
    ) -> None:
        while True:
            await self._until_idle()
            if branch is not self._waits.root:
                await asyncio.sleep(_SETTLE_S)
            if not self._busy:
                break
        async with self._wait_turn:
            self._check()
            self._waits.check_progress(wait, branch)
            await self._writer.flush()
            if self._may_lack_text and self._lease.has_level_12:
                return await self._restart()
            # Without `release`, a restart uses an attempt, so there is only one at the end.
            self._checkpoint.lacks_text = self._may_lack_text
            body = {} if delay is None else await self._lease.deadline(duration_ms(delay))
            if question and key and self._lease.has_level_12:
                body["key"] = key
            body |= self._checkpoint.for_wait(wait, self._writer.size, is_question=bool(question))
            return await self._lease.act("wait", body | (question or {}))

    async def _restart(self) -> None:
        """Ends this run. The next one writes the whole answer again."""
        self._steps.keep_failures()
        if self._lease.has_level_12:
            await self._lease.act("release", self._checkpoint.for_release())
        else:
            await self._save()
            await self._lease.act("fail", {"error": "the answer must be written again"})

    async def _until_idle(self) -> None:
        while self._busy:
            self._call_ended.clear()
            await self._call_ended.wait()

    @contextmanager
    def _delaying_waits(self) -> Iterator[None]:
        self._busy += 1
        try:
            yield
        finally:
            self._end_call()

    def _end_call(self) -> None:
        self._busy -= 1
        self._call_ended.set()


@contextmanager
def record_text() -> Iterator[list[str]]:
    """Collects the text that a step streams, because a new attempt must repeat it."""
    texts: list[str] = []
    token = _step_texts.set((*_step_texts.get(), texts))
    try:
        yield texts
    finally:
        _step_texts.reset(token)


def duration_ms(delay: float | timedelta) -> int:
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    return round(max(seconds, 0) * 1000)
