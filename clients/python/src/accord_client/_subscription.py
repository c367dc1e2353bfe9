"""A cursor on a channel.

The socket brings live messages only. Whatever lies between the cursor and them is read from the
history, be it after a late start, a reconnect or slow reading. So one rule keeps the promise: a
message is returned only if its seq follows the cursor.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Self

from ._errors import ClosedError, GoneError, UnavailableError
from ._feed import Feed, Inbox
from ._models import Event, Message, Presence


class AsyncSubscription:
    """A channel's events, from `AsyncChannel.subscribe`. Iteration ends when the client closes."""

    def __init__(
        self,
        feed: Feed,
        inbox: Inbox,
        after: int,
        read_page: Callable[[int], Awaitable[list[Message]]],
    ) -> None:
        self._feed = feed
        self._inbox = inbox
        self._seq = after
        self._read_page = read_page
        self._page: deque[Message] = deque()
        # A task of its own, so that a caller who polls with a short timeout still makes progress.
        self._reading: asyncio.Task[None] | None = None

    @property
    def seq(self) -> int:
        """The seq of the last message returned: the `after` with which to continue later."""
        return self._seq

    @property
    def presence(self) -> Presence:
        """Who is in the channel, as last reported."""
        return self._feed.presence

    async def get(self, timeout: float | None = None) -> Event:
        """The next event. Raises TimeoutError if none comes in time; cancelling loses none."""
        async with asyncio.timeout(timeout):
            while (event := self._take()) is None:
                if self._inbox.error:
                    raise self._inbox.error
                if self._feed.head > self._seq and self._reading is None:
                    self._reading = asyncio.create_task(self._catch_up(self._seq))
                self._inbox.changed.clear()
                await self._inbox.changed.wait()
        return event

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        try:
            return await self.get()
        except ClosedError:
            raise StopAsyncIteration from None

    def _close(self) -> None:
        self._inbox.fail(ClosedError("the subscription is closed"))
        if self._reading:
            self._reading.cancel()

    def _take(self) -> Event | None:
        while queue := self._page or self._inbox.events:
            event = queue[0]
            if not isinstance(event, Message):
                return queue.popleft()
            if event.seq > self._seq + 1:
                break
            queue.popleft()
            if event.seq == self._seq + 1:
                self._seq = event.seq
                return event
        return None

    async def _catch_up(self, after: int) -> None:
        try:
            page = await self._read_page(after)
            if not page or page[0].seq != after + 1:
                raise GoneError(f"message {after + 1} is no longer kept", 410)
            self._page.extend(page)
        except UnavailableError:
            pass  # A subscription outlasts any outage: `get` starts the next attempt.
        except Exception as error:
            self._inbox.fail(error)
        finally:
            self._reading = None
            self._inbox.changed.set()
