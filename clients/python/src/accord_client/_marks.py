"""Advances the user's read marks after their posts, in the background. A send never fails here."""

import asyncio
import logging
import time
from contextlib import suppress

from ._errors import AccordError, UnavailableError
from ._http import Http
from ._logging import log

# The time between two marks of a channel. Posts in between share the next mark.
_INTERVAL_S = 1.0
# The time without marks after a refusal. Nodes write most refusals to the audit log.
_PAUSE_S = 60.0
# Applies even if the client retries other requests forever.
_RETRY_S_MAX = 30.0
FLUSH_S_MAX = 2.0
# Leaves most of the client's connections to other requests.
_REQUESTS_MAX = 4
_CHANNELS_MAX = 10_000
# These refusals concern one channel. Others concern the cluster, or the caller's credentials.
_CHANNEL_STATUSES = (403, 404)


class Marks:
    def __init__(self, http: Http) -> None:
        self._http = http
        # Both are keyed by the path of the request.
        self._unsent: dict[str, int] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._slots = asyncio.Semaphore(_REQUESTS_MAX)
        self._paused_until = 0.0
        self._closing = asyncio.Event()
        http.on_close.add(self.close)

    def advance(self, path: str, seq: int) -> None:
        if self._closing.is_set() or self._is_paused():
            return
        if path not in self._tasks:
            if len(self._tasks) >= _CHANNELS_MAX:
                return
            self._tasks[path] = asyncio.create_task(self._run(path))
        self._unsent[path] = max(seq, self._unsent.get(path, 0))

    async def close(self) -> None:
        self._closing.set()
        if tasks := list(self._tasks.values()):
            try:
                await asyncio.wait(tasks, timeout=FLUSH_S_MAX)
            finally:
                for task in tasks:
                    task.cancel()
            await asyncio.wait(tasks)

    async def _run(self, path: str) -> None:
        try:
            while path in self._unsent:
                await self._send(path)
                await self._sleep(_INTERVAL_S)
        except asyncio.CancelledError:
            # `asyncio.run` is ending, so `close` would come too late.
            if path in self._unsent and not self._closing.is_set():
                with suppress(AccordError, TimeoutError):
                    async with asyncio.timeout(FLUSH_S_MAX):
                        await self._send(path)
            raise
        except AccordError as error:
            log(logging.INFO, f"read marks are paused: {error}")
            if error.status in _CHANNEL_STATUSES:
                await self._sleep(_PAUSE_S)
            else:
                self._paused_until = time.monotonic() + _PAUSE_S
        finally:
            del self._tasks[path]
            self._unsent.pop(path, None)

    async def _send(self, path: str) -> None:
        async with self._slots:
            seq = self._unsent.pop(path)
            if self._is_paused():
                return
            try:
                async with asyncio.timeout(_RETRY_S_MAX):
                    await self._http.write("PUT", path, {"seq": seq})
            except (UnavailableError, TimeoutError) as error:
                log(logging.INFO, f"a read mark was dropped: {error!r}")
            except asyncio.CancelledError:
                self._unsent.setdefault(path, seq)
                raise

    async def _sleep(self, seconds: float) -> None:
        """Ends early when the client closes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closing.wait()

    def _is_paused(self) -> bool:
        return time.monotonic() < self._paused_until
