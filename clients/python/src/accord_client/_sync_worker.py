"""Jobs and workers for code without asyncio. Each handler runs on its own thread."""

import sys
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar, cast

from ._agents import Result
from ._branches import current_branch
from ._job import AsyncHandler, AsyncJob, JobFields, record_output
from ._json import Json, without_none
from ._loop import LoopThread
from ._models import Message
from ._parts import Piece
from ._threads import run_in_thread
from ._worker import AsyncWorker

T = TypeVar("T")
Handler: TypeAlias = Callable[["Job"], Result]


class Job(JobFields):
    """The argument of a handler, which runs again from its start after each wait or failure."""

    def __init__(self, loop: LoopThread, job: AsyncJob) -> None:
        self._load(job._request)
        self._run = job._run
        self._loop = loop
        self._job = job

    @property
    def cancelled(self) -> bool:
        """True once the lease is lost, as after Stop. Each method then raises LeaseLostError."""
        return self._job.cancelled

    def stream(self, text: str | Iterable[str]) -> None:
        """Adds text to the answer. An iterable is not read if its text is already there."""
        if isinstance(text, str):
            self._loop.run(self._job._write_text(text))
            return
        name = self._loop.run(self._job._begin_stream(current_branch()))
        pieces: list[Piece] = []
        try:
            for piece in () if self._job._skips_text() else text:
                pieces.append(self._loop.run(self._job._write_text(piece)))
        except Exception as error:
            self._loop.run(self._job._fail_stream(name, error, pieces))
            raise

    def step(self, name: str, function: Callable[[], T]) -> T:
        """Calls a function and checkpoints its JSON result. A replay returns it without a call."""
        if self._loop.run(self._job._begin_step(name, current_branch(), sys.exception())):
            try:
                with record_output() as pieces:
                    value = function()
                self._loop.run(self._job._save_step(name, value, pieces))
            except BaseException as error:
                self._loop.run(self._job._end_step(name, error, pieces))
                raise
            self._loop.run(self._job._end_step(name, None, pieces))
        return cast(T, self._job._step_value(name))

    def ask(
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
        return self._wait(key, question, timeout)

    def sleep(self, seconds: float | timedelta, *, key: str | None = None) -> None:
        """Ends this run. The next one begins after up to 30 days, and continues here."""
        self._wait(key, None, seconds)

    def _wait(
        self, key: str | None, question: Json | None, delay: float | timedelta | None
    ) -> Message | None:
        reply = self._loop.run(self._job._wait(current_branch(), key, question, delay))
        if self._request is not self._job._request:
            self._load(self._job._request)
        return reply

    # generate_sync.py writes the rest of this class. Do not edit it.

    def part(self, part: Mapping[str, Any]) -> None:
        """Adds a part after the text so far, or in the place of an earlier one with its `id`."""
        self._loop.run(self._job.part(part))


class Worker:
    """A running worker, from `Accord.worker`."""

    def __init__(self, loop: LoopThread, worker: AsyncWorker) -> None:
        self._loop = loop
        self._worker = worker

    def stop(self) -> None:
        """Stops claiming, and lets the running jobs finish. A signal handler may call it."""
        self._worker.stop()

    # generate_sync.py writes the rest of this class. Do not edit it.

    def wait(self) -> None:
        """Waits until the worker has stopped. Raises the error if the cluster has refused it."""
        self._loop.run(self._worker.wait())


def on_thread(loop: LoopThread, handler: Handler) -> AsyncHandler:
    def call(job: AsyncJob) -> Result:
        job._waits.root = current_branch()
        try:
            return handler(Job(loop, job))
        except (StopIteration, SystemExit, KeyboardInterrupt) as error:
            # A future cannot hold the first, and the others would end the client's loop.
            raise RuntimeError(f"the handler raised {error!r}") from error

    async def run(job: AsyncJob) -> Result:
        # A thread cannot be cancelled, so the run waits for it to return.
        job._is_interruptible = False
        return await run_in_thread(lambda: call(job), name="accord-job")

    return run
