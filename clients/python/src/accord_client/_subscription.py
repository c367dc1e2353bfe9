"""A cursor on a channel.

The socket brings live messages only. Whatever lies between the cursor and them is read from the
history, be it after a late start, a reconnect or slow reading. So one rule keeps the promise: a
message is returned only if its seq follows the cursor, in the cursor's era.
"""

import asyncio
from collections import deque

from ._errors import ERA_CHANGED, GONE, ClosedError, EraChangedError, GoneError, UnavailableError
from ._feed import Inbox, MessageFeed
from ._history import History, Page, written_ms
from ._models import CaughtUp, Event, Message, Presence
from ._reader import AsyncReader, LoopBound

# Between reads of the history while the socket is still on a node of an earlier era.
_STALE_FEED_S = 1.0


class AsyncSubscription(LoopBound, AsyncReader[Event]):
    """A channel's events, from `AsyncChannel.subscribe`. Iteration ends when the client closes."""

    def __init__(
        self,
        feed: MessageFeed,
        inbox: Inbox,
        history: History,
        after: int | None,
        newest: Page,
        *,
        caught_up: bool,
    ) -> None:
        super().__init__()
        self._reports_caught_up = caught_up
        # The join for which `CaughtUp` was last returned.
        self._reported_join = 0
        # The feed is shared, and may have joined long before this subscription began.
        self._first_head = head_of(newest)
        self._feed = feed
        self._inbox = inbox
        self._history = history
        self._seq = head_of(newest) if after is None else after
        # An explicit 0 starts at the oldest retained message. Any other cursor skips nothing.
        self._starts_at_oldest = after == 0
        self._era = newest.era
        self._newest_ms = written_ms(newest.messages[-1]) if newest.messages else 0
        # Raised once, before any message of the new era.
        self._era_change: EraChangedError | None = None
        self._page: deque[Message] = deque()
        # A task of its own, so that a caller who polls with a short timeout still makes progress.
        self._reading: asyncio.Task[None] | None = None

    @property
    def seq(self) -> int:
        """The seq of the last message returned: the `after` with which to continue later."""
        return self._seq

    @property
    def era(self) -> str | None:
        """The era that `seq` belongs to. Store the two together."""
        return self._era

    @property
    def is_caught_up(self) -> bool:
        """True if it is connected, and has returned all messages from before that connection."""
        head = self._feed.joined_pos
        is_current = self._inbox.error is None and self._shares_era()
        return is_current and head is not None and self._seq >= max(head.seq, self._first_head)

    @property
    def presence(self) -> Presence:
        """Who is in the channel, as last reported."""
        return self._feed.presence

    async def get(self, timeout: float | None = None) -> Event:
        """The next event. Raises TimeoutError if none comes in time; cancelling loses none.

        Raises EraChangedError once after a recovery. The next call continues in the new era.
        """
        self._check_loop()
        async with asyncio.timeout(timeout):
            while (event := self._take()) is None:
                if self._inbox.error:
                    raise self._inbox.error
                is_behind = self._feed.head > self._seq or not self._shares_era()
                if is_behind and self._reading is None:
                    self._reading = asyncio.create_task(self._catch_up(self._seq))
                self._inbox.changed.clear()
                await self._inbox.changed.wait()
        return event

    def _close(self) -> None:
        self._inbox.fail(ClosedError("the subscription is closed"))
        if self._reading:
            self._reading.cancel()

    def _cursor(self) -> tuple[int, str | None]:
        return self._seq, self._era

    def _shares_era(self) -> bool:
        self._era = self._era or self._feed.era
        return self._feed.era in (None, self._era)

    def _take(self) -> Event | None:
        if error := self._era_change:
            self._era_change = None
            raise error
        if not self._shares_era():
            self._inbox.drop_messages()
        while queue := self._page or self._inbox.events:
            event = queue[0]
            if not isinstance(event, Message):
                return queue.popleft()
            if event.seq > self._seq + 1 or self._is_caught_up_due():
                break
            queue.popleft()
            if event.seq == self._seq + 1:
                self._seq = event.seq
                self._newest_ms = max(self._newest_ms, written_ms(event))
                return event
        if self._is_caught_up_due():
            self._reported_join = self._feed.joins
            return CaughtUp()
        return None

    def _is_caught_up_due(self) -> bool:
        is_new_join = self._reported_join != self._feed.joins
        return self._reports_caught_up and is_new_join and self.is_caught_up

    async def _catch_up(self, after: int) -> None:
        try:
            try:
                await self._read_page(after)
            except EraChangedError:
                await self._change_era()
        except UnavailableError:
            pass  # A subscription outlasts any outage: `get` starts the next attempt.
        except Exception as error:
            self._inbox.fail(error)
        finally:
            self._reading = None
            self._inbox.changed.set()

    async def _read_page(self, after: int) -> None:
        must_exist = self._shares_era() and self._feed.head > after
        page = await self._history.read(after=after, era=self._era)
        first = page.messages[0].seq if page.messages else page.pos.seq + 1
        if after == 0 and first > 1 and self._starts_at_oldest and self._seq == 0:
            self._seq = first - 1
            self._page.extend(page.messages)
        elif page.messages and first == after + 1:
            self._page.extend(page.messages)
        elif page.messages or must_exist:
            error = GoneError(f"message {after + 1} is no longer kept", 410, GONE)
            error.oldest = first
            raise error
        else:
            await asyncio.sleep(_STALE_FEED_S)

    async def _change_era(self) -> None:
        self._seq, self._era = await self._history.find_kept(self._seq, self._newest_ms)
        self._starts_at_oldest, self._first_head = True, 0
        detail = f"the channel was recovered; messages after {self._seq} may be lost"
        error = EraChangedError(detail, 410, ERA_CHANGED)
        error.after, error.era = self._seq, self._era
        self._era_change = error


def head_of(newest: Page) -> int:
    """The channel's last seq, also if retention has removed every message."""
    return newest.messages[-1].seq if newest.messages else newest.pos.seq
