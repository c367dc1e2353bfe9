"""Claims an agent's jobs, and runs a handler for each."""

import asyncio
from contextlib import suppress

from ._errors import ClosedError
from ._http import Http, LongPoll, needs_route, parse_json
from ._job import AsyncHandler, AsyncJob
from ._json import without_none
from ._reader import LoopBound

CONCURRENCY_DEFAULT = 4
DRAIN_S_DEFAULT = 30.0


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
    ) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        super().__init__()
        self._http = http
        self._claim = LongPoll(http, path, without_none(lease_ms=lease_ms))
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
        for job in self._jobs:
            # A second cancellation would interrupt the job's release.
            if not job.cancelling():
                job.cancel()

    async def _run(self) -> None:
        try:
            await asyncio.wait([self._claiming])
            if self._jobs:
                await asyncio.wait(self._jobs, timeout=self._drain_s)
            self._cancel_jobs()
            if self._jobs:
                await asyncio.wait(self._jobs)
        finally:
            self._http.on_close.discard(self._close)

    async def _claim_all(self) -> None:
        with suppress(ClosedError), needs_route("workers"):
            while True:
                if len(self._jobs) >= self._concurrency:
                    await asyncio.wait(self._jobs, return_when=asyncio.FIRST_COMPLETED)
                elif (response := await self._claim.send()).status_code != 204:
                    request = parse_json(response)
                    job = asyncio.create_task(AsyncJob(self._http, request)._run(self._handler))
                    self._jobs.add(job)
                    job.add_done_callback(self._jobs.discard)
