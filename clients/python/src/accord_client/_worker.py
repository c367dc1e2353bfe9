"""Claims an agent's jobs, and runs a handler for each."""

import asyncio
from contextlib import suppress

from ._checkpoint import has_level_12
from ._errors import AccordError, ClosedError
from ._holds import Holds
from ._http import Http, LongPoll, needs_route, parse_json
from ._job import AsyncHandler
from ._json import Json, without_none
from ._lease import Lease
from ._reader import LoopBound
from ._run import CLEANUP_S_MAX, run_job

CONCURRENCY_DEFAULT = 4
DRAIN_S_DEFAULT = 30.0
# A stop waits for the claim in flight, because its response may hold a job.
_CLAIM_WAIT_MS = 1000
# The time that another worker gets to claim a job whose run it holds.
_DECLINE_PAUSE_S = 0.2


class AsyncWorker(LoopBound):
    """A running worker, from `AsyncAccord.worker`."""

    def __init__(
        self,
        http: Http,
        path: str,
        handler: AsyncHandler,
        concurrency: int,
        lease_ms: int | None,
        drain: float | None,
        allow_edits: bool,
    ) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        super().__init__()
        self._http = http
        body = without_none(lease_ms=lease_ms, steps=True)
        self._claim = LongPoll(http, path, body, _CLAIM_WAIT_MS)
        # A peek takes no job, so a stop can abort it. An older node treats it as a claim.
        self._first_peek = LongPoll(http, path, body | {"peek": True}, _CLAIM_WAIT_MS)
        self._peek = LongPoll(http, path, body | {"peek": True})
        self._next_poll = self._claim
        self._polling: asyncio.Task[Json | None] | None = None
        self._slot_freed = asyncio.Event()
        self._holds = Holds(self._slot_freed.set, self._start)
        self._allow_edits = allow_edits
        self._is_cancelling = False
        self._handler = handler
        self._concurrency = concurrency
        self._drain_s = drain
        self._jobs: set[asyncio.Task[None]] = set()
        self._claiming = asyncio.create_task(self._claim_all())
        self._running = asyncio.create_task(self._run())
        http.on_close.add(self._close)

    def stop(self) -> None:
        """Stops claiming, and lets the running jobs finish. Any thread may call it."""
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._claiming.cancel)

    async def wait(self) -> None:
        """Waits until the worker has stopped. Raises the error if the cluster has refused it."""
        self._check_loop()
        await asyncio.wait([self._running, self._claiming])
        if not self._claiming.cancelled():
            self._claiming.result()

    async def _exit(self) -> None:
        """Ends the block. A further cancellation ends the running jobs at once."""
        self._claiming.cancel()
        try:
            await self.wait()
        finally:
            await self._close()

    async def _close(self) -> None:
        self._claiming.cancel()
        self._cancel_jobs()
        await asyncio.wait([self._running])

    def _cancel_jobs(self) -> None:
        self._is_cancelling = True
        for job in self._jobs:
            # A task that is cancelled before it has started would not release its job.
            self._loop.call_soon(_cancel_once, job)

    async def _run(self) -> None:
        try:
            await asyncio.wait([self._claiming])
            # This comes first, because the claim could take a job that this worker releases.
            await self._end_claim()
            self._holds.close()
            if self._jobs:
                await asyncio.wait(self._jobs, timeout=self._drain_s)
            while self._jobs:
                self._cancel_jobs()
                await asyncio.wait(self._jobs)
        finally:
            self._http.on_close.discard(self._close)

    async def _claim_all(self) -> None:
        with suppress(ClosedError), needs_route("workers"):
            while True:
                if len(self._jobs) - self._holds.count >= self._concurrency:
                    self._slot_freed.clear()
                    await self._slot_freed.wait()
                    continue
                if self._next_poll is self._peek:
                    request = await self._poll()
                else:
                    self._polling = asyncio.create_task(self._poll())
                    await asyncio.wait([self._polling])
                    polling, self._polling = self._polling, None
                    request = polling.result()
                if request:
                    self._start(request)

    async def _poll(self) -> Json | None:
        """Sends one claim or peek, and returns the job to run."""
        response = await self._next_poll.send()
        if response.status_code == 204:
            self._next_poll = self._first_peek
            return None
        body: Json = parse_json(response)
        self._next_poll = self._claim if body.get("ready", True) else self._peek
        if "ready" in body:
            return None
        if not self._holds.declines(body):
            return body
        with suppress(AccordError):
            await Lease(self._http, body).abandon({})
        await asyncio.sleep(_DECLINE_PAUSE_S)
        return None

    async def _end_claim(self) -> None:
        """Releases the job of a claim in flight. If that would use an attempt, it runs the job."""
        with suppress(TimeoutError, AccordError):
            async with asyncio.timeout(CLEANUP_S_MAX):
                if self._polling and (request := await self._polling):
                    if has_level_12(request) or self._is_cancelling:
                        await Lease(self._http, request).abandon({})
                    else:
                        self._start(request)

    def _start(self, request: Json) -> None:
        if self._holds.resume(request):
            return
        running = run_job(
            self._http, request, self._handler, allow_edits=self._allow_edits, holds=self._holds
        )
        job = asyncio.create_task(running)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)
        job.add_done_callback(lambda _: self._slot_freed.set())


def _cancel_once(job: asyncio.Task[None]) -> None:
    # A second cancellation would interrupt the job's release.
    if not job.cancelling():
        job.cancel()
