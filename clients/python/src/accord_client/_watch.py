"""A cursor on a channel's messages and changes.

Only a socket replays changes, and a replay is complete only for the position at which it started.
Each watch therefore has its own feed. A feed that overflows is dropped, and the watch attaches a
new one at its cursor after it has returned the queued events.
"""

import asyncio
import time
from contextlib import suppress
from typing import Any

from ._activity import Activity
from ._changes import Change, Gap, Position, Trimmed
from ._errors import (
    ERA_CHANGED,
    GONE,
    AccordError,
    ClosedError,
    EraChangedError,
    GoneError,
    UnavailableError,
)
from ._feed import ChangeFeed, FeedOverflowError
from ._history import History, Page
from ._http import PAGE_ITEMS
from ._models import Answer, CaughtUp, Message, Presence, Typing, WatchEvent
from ._reader import AsyncReader, LoopBound
from ._socket import Socket, Sockets
from ._state import StateChanged, StateCopy
from ._timeline import ThreadTimeline, Timeline


class AsyncWatch(LoopBound, AsyncReader[WatchEvent]):
    """A channel's events and changes, from `AsyncChannel.watch` or `AsyncChannel.thread`."""

    def __init__(
        self,
        sockets: Sockets,
        history: History,
        start: Page,
        timeline: Timeline,
        *,
        state: bool,
        caught_up: bool,
    ) -> None:
        super().__init__()
        self._sockets = sockets
        self._history = history
        self._timeline = timeline
        self._activity = Activity()
        self._state = StateCopy() if state else None
        self._needs_snapshot = state
        self._reports_caught_up = caught_up
        self._is_closed = False
        self._gap: Gap | None = None
        # A task of its own, so that a caller who polls with a short timeout still makes progress.
        self._reloading: asyncio.Task[Page | None] | None = None
        self._loading_older = asyncio.Lock()
        # The events that are returned while `load_older` reads its page.
        self._recorded: list[Message | Change] | None = None
        # The oldest stored message, as far as this watch knows.
        self._oldest = 1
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
    def values(self) -> dict[str, Any]:
        """The channel's state, with every returned event applied. It needs `state=True`."""
        return self._state_copy().values

    @property
    def versions(self) -> dict[str, str]:
        """The version of each key in `values`."""
        return self._state_copy().versions

    @property
    def pos(self) -> str:
        """The position of the last event returned: the `after` with which to continue later."""
        return str(self._pos)

    @property
    def era(self) -> str | None:
        """The era that `pos` belongs to. Store the two together."""
        return self._era or self._feed.era

    @property
    def is_caught_up(self) -> bool:
        """True if the watch is connected, and has returned all that preceded that connection."""
        head = self._feed.joined_pos
        lacks_state = self._needs_snapshot or (self._state is not None and self._state.is_partial)
        is_current = self._feed.error is None and not lacks_state
        return is_current and head is not None and self._pos >= head

    @property
    def has_older(self) -> bool:
        """False once `messages` is known to begin with the oldest stored message."""
        return not isinstance(self._timeline, ThreadTimeline) and self._first_seq() > self._oldest

    @property
    def presence(self) -> Presence:
        """The users in the channel, as last reported."""
        return self._feed.presence

    @property
    def typing(self) -> list[str]:
        """The other users whose `Typing` was returned in the last five seconds."""
        return self._activity.typists(time.monotonic())

    @property
    def answers(self) -> list[Answer]:
        """The unfinished answers of agents, with every returned `AgentDelta` applied."""
        return self._activity.answers()

    async def get(self, timeout: float | None = None) -> WatchEvent:
        """The next event. Raises TimeoutError if none comes in time; cancelling loses none."""
        self._check_loop()
        async with asyncio.timeout(timeout):
            while (event := self._take()) is None:
                if self._is_closed:
                    raise ClosedError("the watch is closed")
                if self._feed.error:
                    await self._resume(self._feed.error)
                else:
                    self._feed.changed.clear()
                    await self._feed.changed.wait()
        if event != Typing(self._feed.username or ""):
            self._activity.apply(event, time.monotonic())
        return event

    async def load_older(self, limit: int = 50) -> list[Message]:
        """Adds up to 1,000 older messages to `messages`, and returns them. `keep` grows to fit."""
        self._check_loop()
        if not 1 <= limit <= PAGE_ITEMS:
            raise ValueError(f"limit must be from 1 to {PAGE_ITEMS}")
        async with self._loading_older:
            if not self.has_older:
                return []
            timeline, before = self._timeline, self._first_seq()
            # Raised first, so that new messages do not push out the one that the page connects to.
            timeline.keep = max(timeline.keep, len(self.messages) + limit + PAGE_ITEMS)
            recorded = self._recorded = []
            try:
                older = await self._history.read_before(before, limit, self.era)
            finally:
                self._recorded = None
            if timeline is not self._timeline or before != self._first_seq():
                return []
            if not older:
                self._oldest = before
            for event in recorded:
                older = [message.apply(event) for message in older]
            older = [message for message in older if message.seq >= self._oldest]
            timeline.prepend(older)
            return older

    def _load_snapshot(self) -> None:
        """Fills `values` before the first event is read. The snapshot stays queued as an event."""
        if self._state and (snapshot := self._feed.queued_snapshot()):
            self._state.apply(snapshot)

    def _close(self) -> None:
        self._is_closed = True
        self._feed.fail(ClosedError("the watch is closed"))
        self._socket.remove(self._feed)
        if self._reloading:
            self._reloading.cancel()

    def _cursor(self) -> tuple[str, str | None]:
        return self.pos, self.era

    def _state_copy(self) -> StateCopy:
        if self._state is None:
            raise AccordError("the watch has no state; open it with state=True")
        return self._state

    def _first_seq(self) -> int:
        return self._timeline.first_seq or self._pos.seq + 1

    def _attach(self) -> tuple[ChangeFeed, Socket]:
        server, channel = self._history.server, self._history.channel
        feed = ChangeFeed(server, channel, self._pos, self._era, self._needs_snapshot)
        return feed, self._sockets.add(feed)

    def _take(self) -> WatchEvent | None:
        if gap := self._gap:
            self._gap = None
            return gap
        while queued := self._feed.take():
            self._pos, event = queued
            if event := self._apply(event):
                return event
        return None

    def _apply(self, event: WatchEvent | None) -> WatchEvent | None:
        """Returns the event for the reader, if there is one."""
        if isinstance(event, StateChanged):
            self._needs_snapshot &= not event.snapshot
            return self._state.apply(event) if self._state else None
        if isinstance(event, CaughtUp):
            return event if self._reports_caught_up else None
        if isinstance(event, Trimmed):
            self._trim(event.oldest)
        if isinstance(event, Message | Change):
            if self._recorded is not None:
                self._recorded.append(event)
            return event if self._timeline.apply(event) else None
        return event

    def _trim(self, oldest: int) -> None:
        self._oldest = max(self._oldest, oldest)
        if isinstance(self._timeline, ThreadTimeline) and self._timeline.last_seq < oldest:
            error = GoneError("the thread is no longer stored", 410, GONE)
            error.oldest = oldest
            self._feed.fail(error)
            self._socket.remove(self._feed)

    async def _resume(self, error: Exception) -> None:
        """Replaces a feed that has ended, or raises its error."""
        keep = self._timeline.keep
        match error:
            case FeedOverflowError():
                self._era = self.era
            case _ if isinstance(self._timeline, ThreadTimeline):
                raise error
            case EraChangedError():
                if (page := await self._reload()) is None:
                    return
                self._restart(page, keep, ERA_CHANGED)
                self._oldest = 1
                if self._state:
                    # The new era reuses positions, so an old version could match another value.
                    self._state.clear()
            case GoneError():
                # Every message up to the cursor was trimmed. 0 starts at the oldest that remains.
                self._restart(Page([], self.era, Position(0)), keep, GONE)
            case _:
                raise error
        self._feed, self._socket = self._attach()

    def _restart(self, page: Page, keep: int, problem: str) -> None:
        self._timeline, self._activity = Timeline(page.messages, keep), Activity()
        self._pos, self._era, self._gap = page.pos, page.era, Gap(problem)
        self._needs_snapshot = self._state is not None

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
            return await self._history.read_newest(min(self._timeline.keep, PAGE_ITEMS))
        return None
