"""Pulls the batches of a durable subscription, and acknowledges those that the caller has handled.

A batch counts as handled only when the caller asks for the next one, or calls `ack`. The consumer
holds at most one response: it pulls again after that response's acknowledgements have been sent.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from typing import Self

from ._batches import Batch
from ._errors import AccordError, ClosedError
from ._http import Http, LongPoll, needs_route, parse_json
from ._json import without_none
from ._logging import log
from ._reader import AsyncReader, LoopBound

LEASE_MS_DEFAULT = 30_000
# Long enough to leave a frozen node. Batches that are not settled by then are sent again.
_CLOSE_S_MAX = 10.0
# A handler that hangs loses its batch after this time.
_RENEWAL_S_MAX = 3600.0


class AsyncConsumer(AsyncReader[Batch], LoopBound):
    """The batches of a subscription, from `AsyncAccord.consume`. Only one task may read it."""

    def __init__(self, http: Http, path: str, lease_ms: int, events_max: int | None) -> None:
        super().__init__()
        self._http = http
        self._path = path
        body = without_none(lease_ms=lease_ms, events_max=events_max)
        self._poll = LongPoll(http, f"{path}/pull", body)
        self._lease_s = lease_ms / 1000
        self._unread = deque[Batch]()
        # A batch is returned only until this time, because only the current one is renewed.
        self._fresh_until = 0.0
        self._current: Batch | None = None
        self._handled: list[Batch] = []
        self._pulling: asyncio.Task[None] | None = None
        self._renewing: asyncio.Task[None] | None = None
        self._settling: set[asyncio.Task[None]] = set()
        self._is_acking = False
        self._is_reading = False
        self._is_stopped = False
        http.on_close.add(self._close)

    def __aiter__(self) -> Self:
        """Gives back the batch at which an earlier loop was left, as by a caught exception."""
        self._check_loop()
        self._give_back_current()
        return self

    async def get(self, timeout: float | None = None) -> Batch:
        """Acknowledges the previous batch, and returns the next one.

        Raises TimeoutError if none comes in time, and ClosedError after `stop`.
        """
        self._check_loop()
        if self._is_reading:
            raise AccordError("a consumer has one reader; open one for each task or thread")
        self._is_reading = True
        try:
            self._ack_current()
            async with asyncio.timeout(timeout):
                self._current = await self._next()
                return self._current
        finally:
            self._is_reading = False

    async def ack(self, batch: Batch) -> None:
        """Acknowledges a batch now. Raises ConflictError if its era has ended."""
        await self._settle_now("ack", batch, None)

    async def nack(self, batch: Batch, delay_ms: int | None = None) -> None:
        """Gives a batch back. It is sent again after `delay_ms`, or after a growing delay."""
        await self._settle_now("nack", batch, delay_ms)

    def stop(self) -> None:
        """Ends the iteration after the current batch. Any thread may call it."""
        self._is_stopped = True
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._cancel_pull)

    async def _close(self) -> None:
        """Sends the outstanding acknowledgements, and gives back all other batches."""
        self._is_stopped = True
        self._cancel_pull()
        self._give_back_current()
        self._give_back_unread()
        try:
            if self._settling:
                await asyncio.wait(self._settling, timeout=_CLOSE_S_MAX)
        finally:
            self._http.on_close.discard(self._close)
            tasks = [*self._settling, *filter(None, [self._pulling, self._renewing])]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _next(self) -> Batch:
        while not self._is_stopped:
            if self._unread and time.monotonic() < self._fresh_until:
                return self._unread.popleft()
            self._give_back_unread()
            # The task outlives a timeout or a cancellation, so that its response is not lost.
            pulling = self._pulling = self._pulling or asyncio.create_task(self._pull())
            await asyncio.wait([pulling])
            self._pulling = None
            if not pulling.cancelled():
                pulling.result()
        raise ClosedError("the consumer has stopped")

    async def _pull(self) -> None:
        if self._renewing:
            self._renewing.cancel()
        if self._settling:
            await asyncio.wait(self._settling)
        with needs_route("subscriptions"):
            response = await self._poll.send()
        self._unread.extend(Batch.from_json(it) for it in parse_json(response)["batches"])
        self._fresh_until = time.monotonic() + self._lease_s / 2
        self._renewing = asyncio.create_task(self._renew())

    async def _renew(self) -> None:
        """Renews the current batch. Other consumers can take those that wait behind a slow one."""
        end = time.monotonic() + _RENEWAL_S_MAX
        while (self._current or self._unread) and time.monotonic() < end:
            await asyncio.sleep(self._lease_s / 3)
            if self._current:
                # A failure only causes a repeat, and an earlier version lacks the route.
                with suppress(AccordError):
                    await self._settle("extend", [self._current], None)

    def _cancel_pull(self) -> None:
        if self._pulling:
            self._pulling.cancel()

    def _ack_current(self) -> None:
        if self._current:
            self._handled.append(self._current)
            self._current = None
            if not self._is_acking:
                self._is_acking = True
                self._in_background(self._ack_handled())

    async def _ack_handled(self) -> None:
        """Merges the batches that were handled during one request into the next."""
        try:
            while self._handled:
                batches, self._handled = self._handled, []
                await self._settle_or_log("ack", batches, None)
        finally:
            self._is_acking = False

    def _give_back_current(self) -> None:
        if self._current:
            self._in_background(self._settle_or_log("nack", [self._current], None))
            self._current = None

    def _give_back_unread(self) -> None:
        if self._unread:
            self._in_background(self._settle_or_log("nack", list(self._unread), 0))
            self._unread.clear()

    def _in_background(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._settling.add(task)
        task.add_done_callback(self._settling.discard)

    async def _settle_now(self, action: str, batch: Batch, delay_ms: int | None) -> None:
        self._check_loop()
        if self._current and self._current.receipt == batch.receipt:
            self._current = None
        await self._settle(action, [batch], delay_ms)

    async def _settle_or_log(self, action: str, batches: list[Batch], delay_ms: int | None) -> None:
        """A failure only causes a repeat. If its cause lasts, the next pull raises it."""
        try:
            await self._settle(action, batches, delay_ms)
        except AccordError as error:
            log(logging.WARNING, f"{self._path}/{action} failed, so events may repeat: {error}")

    async def _settle(self, action: str, batches: list[Batch], delay_ms: int | None) -> None:
        body = without_none(receipts=[batch.receipt for batch in batches], delay_ms=delay_ms)
        await self._http.write("POST", f"{self._path}/{action}", body)
