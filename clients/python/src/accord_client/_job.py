"""The interface of a job's handler: its text, steps and waits, and their replay."""

import asyncio
import inspect
import logging
import sys
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar, overload
from uuid import uuid4

from ._agents import Result
from ._answer import AnswerWriter
from ._branches import RunBound, current_branch
from ._checkpoint import Checkpoint
from ._errors import AccordError, PermanentError, ReplayError
from ._failures import rebuild_exception, save_exception
from ._holds import Holds
from ._json import Json, dumps, loads, without_none
from ._lease import Lease
from ._logging import log
from ._models import Message
from ._order import Order
from ._parts import Piece, copy_part, load_output, save_output
from ._state import State
from ._waits import Call, Wait

T = TypeVar("T")
AsyncHandler: TypeAlias = Callable[["AsyncJob"], Awaitable[Result]]

# The time that parallel branches get to reach their next step or wait.
_SETTLE_S = 0.1
# A replay waits this much longer than the first run for the handler to cancel a step again.
_CANCEL_MARGIN_S = 5.0
# A question waits this long for another branch that may have asked it, and is then asked again.
_DOUBT_S_MAX = 5.0
# Keeps the saved text of a failed iterable within the size of a step.
_FAILED_STREAM_CHARS_MAX = 32_768
# The output of each enclosing step, outermost first.
_step_outputs = ContextVar[tuple[list[Piece], ...]]("accord_client.step_outputs", default=())


class _Suspended(BaseException):
    """Ends the handler at a wait. Like a cancellation, it passes `except Exception`."""


class JobFields(RunBound):
    """The request of a job, which both interfaces share."""

    def _load(self, request: Json) -> None:
        self._request = request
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

    def __init__(
        self, request: Json, lease: Lease, checkpoint: Checkpoint, holds: Holds | None
    ) -> None:
        self._load(request)
        self._holds = holds
        self._was_held = False
        self._order = Order(checkpoint.steps.records)
        self._lease = lease
        self._checkpoint = checkpoint
        self._steps = checkpoint.steps
        self._run = self._waits = checkpoint.waits
        self._writer = AnswerWriter(lease, request, checkpoint.text_bytes)
        self._began_at = asyncio.get_running_loop().time()
        # The number of running steps and other calls that a new wait must not cut short.
        self._busy = 0
        # The number of replayed calls that wait for another branch.
        self._lagging = 0
        self._stream_count = 0
        self._has_dropped_part = False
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
            await self._write_text(text)
            return
        name = await self._begin_stream(current_branch())
        if self._skips_text():
            return
        pieces: list[Piece] = []
        try:
            if isinstance(text, AsyncIterable):
                async for piece in text:
                    pieces.append(await self._write_text(piece))
            else:
                for piece in text:
                    pieces.append(await self._write_text(piece))
        except BaseException as error:
            await self._fail_stream(name, error, pieces)
            raise

    async def part(self, part: Mapping[str, Any]) -> None:
        """Adds a part after the text so far, or in the place of an earlier one with its `id`."""
        if not self._writer.is_streamed:
            raise PermanentError('parts need an agent with reply="stream"')
        try:
            copy = copy_part(part)
        except (TypeError, ValueError) as error:
            raise PermanentError(f"the part is invalid: {error}") from error
        self._check()
        if self._lease.has_level_12:
            await self._write(copy)
        elif not self._has_dropped_part:
            self._has_dropped_part = True
            log(logging.WARNING, f"the cluster is too old for parts, so job {self.id} has none")

    @overload
    async def step(self, name: str, function: Callable[[], Awaitable[T]]) -> T: ...
    @overload
    async def step(self, name: str, function: Callable[[], T]) -> T: ...
    async def step(self, name: str, function: Callable[[], Any]) -> Any:
        """Calls a function and checkpoints its JSON result. A replay returns it without a call."""
        if await self._begin_step(name, current_branch(), sys.exception()):
            self._step_tasks.append(task := asyncio.current_task())
            try:
                with record_output() as pieces:
                    value = function()
                    if inspect.isawaitable(value):
                        value = await value
                await self._save_step(name, value, pieces)
            except BaseException as error:
                await self._end_step(name, error, pieces)
                raise
            finally:
                self._step_tasks.remove(task)
            await self._end_step(name, None, pieces)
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
        _step_outputs.set(())
        self._waits.root = current_branch()
        return await handler(self)

    @property
    def _may_lack_text(self) -> bool:
        """True if text was skipped as stored, but the wait that would confirm it has not come."""
        checkpoint = self._checkpoint
        return checkpoint.lacks_text or (self._has_skipped_text and checkpoint.is_text_stored)

    def _check(self) -> None:
        if self._lease.is_released:
            raise _Suspended
        self._lease.check()
        if self._fatal.done() or (self._is_over and not _step_outputs.get()):
            raise _Suspended

    def _skips_text(self) -> bool:
        self._check()
        # A running step needs its text for the checkpoint.
        skips = self._checkpoint.is_text_stored and not _step_outputs.get()
        self._has_skipped_text |= skips
        return skips

    async def _write_text(self, text: str) -> str:
        if not isinstance(text, str):
            raise TypeError(f"only strings can be streamed, not {type(text).__name__}")
        text.encode()  # Rejects a lone surrogate here, where the caller can see the cause.
        await self._write(text)
        return text

    async def _write(self, piece: Piece) -> None:
        # An append must not be numbered while a held run changes its lease.
        async with self._wait_turn:
            self._check()
            for pieces in _step_outputs.get():
                pieces.append(piece)
            if not self._checkpoint.is_text_stored:
                await self._writer.write(piece)
            elif piece:
                self._has_skipped_text = True
                if isinstance(piece, dict):
                    self._writer.parts[piece["id"]] = piece
        # Lets text and heartbeats go out even if the handler awaits nothing else.
        await asyncio.sleep(0)

    async def _begin_stream(self, branch: object) -> str | None:
        """Repeats the failure of an iterable. Only those of the root branch have a fixed order."""
        if branch is not self._waits.root or _step_outputs.get():
            return None
        self._stream_count += 1
        name = f"\0stream:{self._stream_count}"
        if failure := self._steps.begin(name):
            await self._repeat_failure(name, failure)
        return name

    async def _fail_stream(
        self, name: str | None, error: BaseException, pieces: list[Piece]
    ) -> None:
        if name:
            text = save_output(pieces).get("text", "")
            self._record_failure(name, error, [text[:_FAILED_STREAM_CHARS_MAX]])

    async def _begin_step(self, name: str, branch: object, handled: BaseException | None) -> bool:
        """Returns whether the step must run. Otherwise it repeats the step's text and failure."""
        # A step that began while a wait is being sent could not be saved.
        async with self._wait_turn:
            self._check()
        failure = self._steps.begin(name)
        self._waits.record_step(branch, name)
        self._steps.follow(name, None if branch is self._waits.root else branch, handled)
        # A replay does not reach the steps within a saved step.
        if not _step_outputs.get():
            self._order.begin(name)
        with self._delaying_waits():
            if failure:
                await self._repeat_failure(name, failure)
            if "value" in (saved := self._steps.records.get(name, {})):
                await self._repeat(saved)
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

    async def _repeat(self, saved: Json) -> None:
        for piece in load_output(saved):
            await self._write(piece)
        with self._lagging_behind():
            await self._order.replay(saved)

    async def _repeat_failure(self, name: str, failure: Json) -> None:
        """Returns only if the handler had cancelled the step, and does not do so in this run."""
        try:
            await self._repeat(failure["output"])
            if "cancelled_s" not in failure:
                raise rebuild_exception(failure)
            await asyncio.sleep(failure["cancelled_s"] + _CANCEL_MARGIN_S)
        except BaseException as error:
            self._steps.fail(name, error, failure, is_saved=True)
            raise
        self._check()
        self._steps.forget_failure(name, failure)

    async def _save_step(self, name: str, value: object, pieces: list[Piece]) -> None:
        try:
            # The first run gets the same types as a replay.
            step = {"value": loads(dumps(value).encode())}
        except (TypeError, ValueError) as error:
            raise PermanentError(f"the result of step {name!r} is not JSON: {error}") from error
        self._steps.succeed(name, step | save_output(pieces) | self._order.end(name))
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

    async def _end_step(self, name: str, error: BaseException | None, pieces: list[Piece]) -> None:
        self._end_call()
        self._record_failure(name, error, pieces)

    def _record_failure(self, name: str, error: BaseException | None, pieces: list[Piece]) -> None:
        if error is None:
            return
        output = save_output(pieces)
        if isinstance(error, Exception):
            record = save_exception(error)
            output |= self._order.end(name)
        elif isinstance(error, asyncio.CancelledError):
            record = {"cancelled_s": round(asyncio.get_running_loop().time() - self._began_at, 3)}
        else:
            return
        self._steps.fail(name, error, record | {"output": output}, is_saved=False)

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
        if _step_outputs.get():
            # The wait would end the run before the step is saved.
            raise ReplayError("ask and sleep cannot be called inside a step")
        self._check()
        try:
            call = self._waits.begin(branch, key, question)
            self._order.note_call(call.new.id)
            if question:
                self._steps.follow(
                    None, None if branch is self._waits.root else branch, sys.exception()
                )
            try:
                if finished := await self._pass(call) or await self._suspend(call, delay):
                    return Message.from_json(finished.answer) if finished.answer else None
            finally:
                self._waits.end(call)
        except ReplayError as error:
            self._fatal.set_result(error)
        raise _Suspended

    async def _pass(self, call: Call) -> Wait | None:
        """Returns the finished wait that this call repeats, if there is one."""
        if not (wait := await self._match(call)):
            return None
        wait.is_taken = True
        if wait is self._waits.finished[-1]:
            # The other branches first repeat their stored text, and reveal an equal question.
            must_settle = call.branch is not self._waits.root
            with self._delaying_waits():
                while (
                    lags := self._lagging > 0 and self._checkpoint.is_text_stored
                ) or must_settle:
                    await asyncio.sleep(_SETTLE_S)
                    must_settle = lags
        self._check()
        wait.is_passed = True
        return wait

    async def _match(self, call: Call) -> Wait | None:
        waits = self._waits
        for looks in range(round(_DOUBT_S_MAX / _SETTLE_S)):
            if not (wait := waits.match(call)):
                break
            # In doubt, the other branches first get time to start.
            is_sure = call.marks.issuperset(wait.marks.split())
            if is_sure or (looks and not waits.has_other_asker(call, wait)):
                return wait
            with self._lagging_behind():
                await asyncio.sleep(_SETTLE_S)
        if call.branch is waits.root and any(it.id is None for it in waits.finished):
            # A parallel question would show that positions are uncertain.
            await asyncio.sleep(_SETTLE_S)
        return waits.match_by_position(call)

    async def _suspend(self, call: Call, delay: float | timedelta | None) -> Wait | None:
        """Ends the run, or else holds it and returns the finished wait."""
        while True:
            count = len(self._waits.finished)
            await self._until_idle()
            if call.branch is not self._waits.root:
                await asyncio.sleep(_SETTLE_S)
            async with self._wait_turn:
                self._check()
                # After another wait of a held run, its branch continues first.
                if not self._busy and count == len(self._waits.finished):
                    await self._send_wait(call, delay)
                    return call.new if call.new.is_passed else None

    async def _send_wait(self, call: Call, delay: float | timedelta | None) -> None:
        checkpoint, lease = self._checkpoint, self._lease
        self._waits.check_progress(call, was_held=self._was_held)
        await self._writer.flush()
        body = {} if delay is None else await lease.deadline(duration_ms(delay))
        needs_hold = self._was_held or self._waits.may_have_changed(call)
        has_room = self._holds is not None and self._holds.has_room and not self._is_over
        token = uuid4().hex if needs_hold and has_room else None
        # Without `release`, a restart uses an attempt, so it is put off until the end.
        if self._may_lack_text and (token or lease.has_level_12):
            return await self._restart()
        checkpoint.lacks_text = self._may_lack_text
        if token:
            if checkpoint.is_text_stored and self._writer.size:
                return await self._restart()
            checkpoint.begin_hold()
        if question := call.question:
            body |= question | ({"key": call.key} if call.key and lease.has_level_12 else {})
        body |= checkpoint.for_wait(call.new, self._writer.size, token, is_question=bool(question))
        return await (self._hold(call, token, body) if token else lease.act("wait", body))

    async def _hold(self, call: Call, token: str, body: Json) -> None:
        assert self._holds is not None
        if not self._was_held:
            log(logging.WARNING, f"a question of job {self.id} has changed, and may need a key")
        with self._holds.hold(token, self._request) as next_claim:
            await self._lease.act("wait", body, next_claim)
        if request := next_claim.result():
            self._load(request)
            self._writer.count_from(0)
            self._checkpoint.acknowledge(body)
            call.new.answer = request.get("input") if call.question else None
            self._was_held = call.new.is_taken = call.new.is_passed = True
            self._waits.finished.append(call.new)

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

    @contextmanager
    def _lagging_behind(self) -> Iterator[None]:
        self._lagging += 1
        try:
            with self._delaying_waits():
                yield
        finally:
            self._lagging -= 1

    def _end_call(self) -> None:
        self._busy -= 1
        self._call_ended.set()


@contextmanager
def record_output() -> Iterator[list[Piece]]:
    """Collects the text and parts of a step, because a new attempt must repeat them."""
    pieces: list[Piece] = []
    token = _step_outputs.set((*_step_outputs.get(), pieces))
    try:
        yield pieces
    finally:
        _step_outputs.reset(token)


def duration_ms(delay: float | timedelta) -> int:
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    return round(max(seconds, 0) * 1000)
