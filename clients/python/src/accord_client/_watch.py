"""A cursor on a channel's messages and changes.

Only a socket replays changes, and a replay is complete only for the position at which it started.
Each watch therefore has its own feed. A feed that overflows is dropped, and the watch attaches a
new one at its cursor after it has returned the queued events.
"""

import asyncio
from contextlib import suppress
from typing import Self

from ._changes import Gap, Position
from ._errors import ERA_CHANGED, GONE, ClosedError, EraChangedError, GoneError, UnavailableError
from ._feed import ChangeFeed, FeedOverflowError
from ._history import History, Page
from ._http import PAGE_ITEMS
from ._models import Message, Presence, WatchEvent
from ._socket import Socket, Sockets
from ._timeline import Timeline


class AsyncWatch:
    """A channel's events and changes, from `AsyncChannel.watch`."""

    def __init__(self, sockets: Sockets, history: History, start: Page, keep: int) -> None:
        self._sockets = sockets
        self._history = history
        self._keep = keep
        self._is_closed = False
        self._gap: Gap | None = None
        # A task of its own, so that a caller who polls with a short timeout still makes progress.
        self._reloading: asyncio.Task[Page | None] | None = None
        self._timeline = Timeline(start.messages, keep)
        self._pos, self._era = start.pos, start.era
        self._feed, self._socket = self._attach()

    @property
    def messages(self) -> list[Message]:
        """The newest messages, oldest first, with every returned event applied."""
        return self._timeline.messages()

    def message(self, seq: int) -> Message | None:
        """Returns one of `messages`."""
        return self._timeline.get(seq)

    @property
    def pos(self) -> str:
        """The position of the last event returned: the `after` with which to continue later."""
        return str(self._pos)

    @property
    def era(self) -> str | None:
        """The era that `pos` belongs to. Store the two together."""
        return self._era or self._feed.era

    @property
    def presence(self) -> Presence:
        """The users in the channel, as last reported."""
        return self._feed.presence

    async def get(self, timeout: float | None = None) -> WatchEvent:
        """The next event. Raises TimeoutError if none comes in time; cancelling loses none."""
        async with asyncio.timeout(timeout):
            while (event := self._take()) is None:
                if self._is_closed:
                    raise ClosedError("the watch is closed")
                if self._feed.error:
                    await self._resume(self._feed.error)
                else:
                    self._feed.changed.clear()
                    await self._feed.changed.wait()
        return event

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchEvent:
        try:
            return await self.get()
        except ClosedError:
            raise StopAsyncIteration from None

    def _close(self) -> None:
        self._is_closed = True
        self._feed.fail(ClosedError("the watch is closed"))
        self._socket.remove(self._feed)
        if self._reloading:
            self._reloading.cancel()

    def _attach(self) -> tuple[ChangeFeed, Socket]:
        feed = ChangeFeed(self._history.server, self._history.channel, self._pos, self._era)
        return feed, self._sockets.add(feed)

    def _take(self) -> WatchEvent | None:
        if gap := self._gap:
            self._gap = None
            return gap
        while queued := self._feed.take():
            if queued[0] is None:
                return queued[1]
            self._pos = queued[0]
            if self._timeline.apply(queued[1]):
                return queued[1]
        return None

    async def _resume(self, error: Exception) -> None:
        """Replaces a feed that has ended, or raises its error."""
        match error:
            case FeedOverflowError():
                self._era = self.era
            case EraChangedError():
                if (page := await self._reload()) is None:
                    return
                self._timeline = Timeline(page.messages, self._keep)
                self._pos, self._era, self._gap = page.pos, page.era, Gap(ERA_CHANGED)
            case GoneError():
                # Every message up to the cursor was trimmed. 0 starts at the oldest that remains.
                self._timeline = Timeline([], self._keep)
                self._pos, self._era, self._gap = Position(0), self.era, Gap(GONE)
            case _:
                raise error
        self._feed, self._socket = self._attach()

    async def _reload(self) -> Page | None:
        """Returns None if the read must be repeated, or if another caller has its result."""
        task = self._reloading = self._reloading or asyncio.create_task(self._read_newest())
        await asyncio.wait([task])
        if self._reloading is not task or self._is_closed:
            return None
        self._reloading = None
        return task.result()

    async def _read_newest(self) -> Page | None:
        # A watch outlasts any outage.
        with suppress(UnavailableError):
            return await self._history.read_newest(min(self._keep, PAGE_ITEMS))
        return None
