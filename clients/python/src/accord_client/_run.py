"""One run of a job's handler, from its claim to the action that ends its lease."""

import asyncio
import logging
import traceback
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from ._agents import Reply, Result
from ._answer import cut
from ._checkpoint import Checkpoint
from ._errors import (
    NOT_STREAMING,
    AccordError,
    CommandEditedError,
    LeaseLostError,
    PermanentError,
    ReplayError,
    RetryLater,
)
from ._failures import text_of
from ._holds import Holds
from ._http import Http
from ._job import AsyncHandler, AsyncJob, duration_ms
from ._json import Json, dumps, loads, without_none
from ._lease import Lease
from ._logging import log
from ._posted import find_posted_questions

_DETAIL_CHARS_MAX = 500
_RETRY_AFTER_MS_MAX = 3_600_000
# Bounds each wait at the end of a run: for a node, and for the handler.
CLEANUP_S_MAX = 5.0
# The time for a failed handler's other steps. One of them may be waiting for the failed step.
_FAILING_S_MAX = 300.0
# The cluster would refuse the same action in every attempt.
_PERMANENT_STATUSES = (400, 403, 413, 422)
# A node below feature level 12 does not tell its limit. This is its default.
_MESSAGE_BYTES_MAX_DEFAULT = 16 << 10
_CUT_BYTES_MIN = 32


async def run_job(
    http: Http,
    request: Json,
    handler: AsyncHandler,
    *,
    allow_edits: bool,
    holds: Holds | None = None,
) -> None:
    """Runs the handler with heartbeats, and reports its result. A cancellation releases the job."""
    lease = Lease(http, request)
    try:
        checkpoint = Checkpoint(request, allow_edits=allow_edits)
    except ReplayError as error:
        await _report(lease, request, error, retry=False)
    else:
        await _Run(http, AsyncJob(request, lease, checkpoint, holds)).run(handler)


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


class _Run:
    def __init__(self, http: Http, job: AsyncJob) -> None:
        self._http = http
        self._job = job
        self._request = job._request
        self._lease = job._lease
        self._writer = job._writer
        self._checkpoint = job._checkpoint

    async def run(self, handler: AsyncHandler) -> None:
        job, lease = self._job, self._lease
        handling = asyncio.create_task(self._call(handler))
        keeping = asyncio.create_task(lease.keep())
        ending = asyncio.create_task(lease.ended.wait())
        lease.on_lost = lambda: job._is_interruptible and handling.cancel()
        try:
            ends: list[asyncio.Future[Any]] = [handling, ending, job._fatal]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            job._is_over = True
            lease.end_hold()
            if lease.is_held:
                await self._finish(handling)
            await self._await_handler(handling)
        except asyncio.CancelledError:
            self._writer.close()
            with suppress(TimeoutError, AccordError):
                async with asyncio.timeout(CLEANUP_S_MAX):
                    await lease.abandon(self._checkpoint.for_release())
            await self._await_handler(handling)
            raise
        finally:
            for task in (keeping, ending, handling, *filter(None, job._step_tasks)):
                task.cancel()
            self._writer.close()
            # asyncio logs an exception that is never retrieved.
            handling.add_done_callback(lambda task: task.cancelled() or task.exception())
        if lease.lost:
            log(logging.INFO, f"job {job.id} was cancelled: {lease.lost}")

    async def _call(self, handler: AsyncHandler) -> Result:
        await find_posted_questions(self._http, self._request, self._checkpoint.waits.finished)
        return await self._job._call(handler)

    async def _await_handler(self, handling: asyncio.Task[Result]) -> None:
        await asyncio.wait([handling], timeout=CLEANUP_S_MAX)
        if not handling.done():
            log(logging.WARNING, f"the handler of job {self._job.id} hangs; continuing without it")

    async def _await_steps(self) -> None:
        idle = asyncio.create_task(self._job._until_idle())
        ending = asyncio.create_task(self._lease.ended.wait())
        try:
            await asyncio.wait(
                [idle, ending], timeout=_FAILING_S_MAX, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            idle.cancel()
            ending.cancel()

    async def _finish(self, handling: asyncio.Task[Result]) -> None:
        if self._job._fatal.done():
            return await self._fail(self._job._fatal.result(), retry=False)
        if handling.cancelled():
            return await self._fail(asyncio.CancelledError(), retry=True)
        if (error := handling.exception()) is not None:
            is_refused = _is_permanent(error) and error is self._lease.refusal
            is_permanent = is_refused or _find(PermanentError, error) is not None
            return await self._fail(error, retry=not is_permanent)
        try:
            await self._complete(_completion(handling.result()))
        except LeaseLostError:
            pass
        except (AccordError, TypeError, ValueError) as refusal:
            await self._fail(refusal, retry=not _is_permanent(refusal))

    async def _fail(self, error: BaseException, *, retry: bool) -> None:
        advice = ""
        if retry:
            # The next attempt would repeat a parallel step that is not saved.
            await self._await_steps()
            try:
                advice = self._checkpoint.steps.forget_uncaught(error, _find(RetryLater, error))
            except ReplayError as fatal:
                error, retry = fatal, False
        self._writer.close()
        if retry and self._checkpoint.steps.unsent:
            with suppress(AccordError):
                await self._job._save()
        await _report(self._lease, self._request, error, retry=retry, advice=advice)

    async def _complete(self, body: Json) -> None:
        """Stores the answer whole if the cluster can hold it, and otherwise cuts and marks it."""
        writer, has_level_12 = self._writer, self._lease.has_level_12
        await writer.flush()
        text = body.get("message")
        if text is None:
            if self._job._may_lack_text:
                return await self._job._restart()
            flag = {"truncated": True} if writer.is_cut and has_level_12 else {}
            if not writer.lacks_mark and await self._act_if_fits("complete", body | flag):
                return None
            if (text := writer.text) is None:
                return await self._job._restart()
        elif await self._act_if_fits("complete", body):
            return None
        elif writer.is_streamed:
            # Only appends can store it.
            if writer.text is not None and text.startswith(writer.text):
                await writer.write(text.removeprefix(writer.text))
            elif has_level_12:
                await writer.replace(text)
            else:
                return await self._complete_cut(body, text)
            self._job._has_skipped_text = self._checkpoint.lacks_text = False
            return await self._complete(without_none(**body | {"message": None}))
        return await self._complete_cut(body, text)

    async def _complete_cut(self, body: Json, text: str) -> None:
        size = self._request.get("message_bytes_max", _MESSAGE_BYTES_MAX_DEFAULT)
        size -= len(dumps(body["data"]).encode()) if "data" in body else 0
        body = body | ({"truncated": True} if self._lease.has_level_12 else {})
        while size > _CUT_BYTES_MIN:
            if await self._act_if_fits("complete", body | {"message": cut(text, size)}):
                return
            size //= 2
        await self._lease.act("complete", body | {"message": cut(text, _CUT_BYTES_MIN)})

    async def _act_if_fits(self, action: str, body: Json) -> bool:
        try:
            await self._lease.act(action, body)
        except AccordError as error:
            if error.status != 413:
                raise
            return False
        return True


async def _report(
    lease: Lease, request: Json, error: BaseException, *, retry: bool, advice: str = ""
) -> None:
    trace = "".join(traceback.format_exception(error)).rstrip()
    log(logging.WARNING, f"attempt {request['attempt']} of job {request['job']} failed:\n{trace}")
    # Every reader of the channel sees `error`, and an exception's text may hold secrets.
    name = type(error).__name__
    reason = error.args[0] if isinstance(error, ReplayError) else f"the handler raised {name}"
    body: Json = {"error": reason, "retry": retry}
    if lease.has_level_12:
        body["detail"] = f"{name}: {text_of(error)}"[:_DETAIL_CHARS_MAX]
        body["detail"] += f" ({advice[:_DETAIL_CHARS_MAX]})" if advice else ""
        if isinstance(error, CommandEditedError):
            body["reason"] = "edited"
        if retry and isinstance(later := _find(RetryLater, error), RetryLater):
            body["retry_after_ms"] = min(duration_ms(later.after), _RETRY_AFTER_MS_MAX)
    # If this fails too, the lease expires, and the job is retried.
    with suppress(AccordError):
        await lease.act("fail", body)


def _find(cls: type[Exception], error: BaseException) -> BaseException | None:
    """Also searches the group that a TaskGroup raises."""
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, (_find(cls, it) for it in error.exceptions)), None)
    return error if isinstance(error, cls) else None


def _completion(result: object) -> Json:
    reply = Reply(result) if isinstance(result, str | None) else result
    if not isinstance(reply, Reply):
        raise TypeError(f"a handler returns a string, a Reply or None, not {type(reply).__name__}")
    return without_none(**asdict(reply))


def _is_permanent(error: BaseException) -> bool:
    if not isinstance(error, AccordError):
        return True
    return error.status in _PERMANENT_STATUSES or error.problem == NOT_STREAMING
