"""One channel's frames, turned into events for its subscriptions or for one watch. No I/O."""

import asyncio
import math
from abc import ABC, abstractmethod
from collections import deque
from typing import TypeAlias

from ._changes import CHANGE_TYPES, Position
from ._errors import AccordError
from ._json import Json, without_none
from ._models import (
    AgentDelta,
    CaughtUp,
    Connection,
    Event,
    Message,
    Presence,
    Signal,
    Typing,
    WatchEvent,
)
from ._retry import Backoff
from ._state import StateChanged

# The limit on queued events, so that a slow reader never holds up the socket for long. A
# subscription then reads dropped messages from the history, and a watch joins again.
EVENTS_MAX = 1000

_Transient: TypeAlias = Typing | AgentDelta | Presence | Connection
# An event, and the cursor after it.
_Queued: TypeAlias = tuple[Position, WatchEvent | None]


class FeedOverflowError(Exception):
    """The reader of a `ChangeFeed` fell too far behind."""


class Inbox:
    """What waits for one subscription."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self.error: Exception | None = None
        self.changed = asyncio.Event()

    def put(self, event: Event) -> None:
        self.events.append(event)
        self.changed.set()

    def drop_messages(self) -> None:
        others = (event for event in self.events if not isinstance(event, Message))
        self.events = deque(others, maxlen=EVENTS_MAX)

    def fail(self, error: Exception) -> None:
        self.error = error
        self.changed.set()


class Feed(ABC):
    """One joined channel on one socket."""

    def __init__(self, server: str, channel: str) -> None:
        self.server = server
        self.channel = channel
        self.era: str | None = None
        self.node: int | None = None
        self.username: str | None = None
        # The channel's head at the latest join, or None while the channel is not joined.
        self.joined_pos: Position | None = None
        self.joins = 0
        self.presence = Presence(0, frozenset())
        self.typed_at = -math.inf
        # Whether the token was renewed because this feed's join was refused.
        self.has_fresh_token = False
        self.join_backoff = Backoff()
        self.join_failures = 0

    def join_fields(self) -> Json:
        return {"server": self.server, "channel": self.channel}

    def set_node(self, node: int | None, reason: str | None = None) -> None:
        if node is None:
            self.joined_pos = None
        if node != self.node:
            self.node = node
            self._publish(Connection(node, reason))

    def handle(self, frame: Json, hello: Json) -> None:
        match frame["type"]:
            case "joined":
                self.era = frame.get("era", self.era)
                self.join_backoff = Backoff()
                self.join_failures = 0
                self.has_fresh_token = False
                self.username = hello.get("username")
                self.joined_pos = Position.parse(frame.get("pos") or frame["seq"])
                self.joins += 1
                self.set_node(hello["node"])
                self._replace_presence(frame)
            case "typing":
                self._publish(Typing.from_json(frame))
            case "agent_delta":
                self._publish(AgentDelta.from_json(frame))
            case "occupancy":
                self._replace_presence(frame)
            case "presence":
                self._update_presence(frame)

    @abstractmethod
    def fail(self, error: Exception) -> None: ...

    @abstractmethod
    def _publish(self, event: _Transient) -> None: ...

    def _replace_presence(self, frame: Json) -> None:
        users = frame.get("users")
        users = None if users is None else frozenset(users)
        self.presence = Presence(frame["count"], users, frame.get("display_names", {}))
        self._publish(self.presence)

    def _update_presence(self, frame: Json) -> None:
        before, user = self.presence.users, frame["username"]
        if before is None:
            return
        users = before | {user} if frame["event"] == "join" else before - {user}
        if users != before:
            known = {**self.presence.display_names, user: frame.get("display_name")}
            names = {each: name for each, name in known.items() if name and each in users}
            self.presence = Presence(len(users), users, names)
            self._publish(self.presence)


class MessageFeed(Feed):
    """Live messages without changes, for all subscriptions of a channel."""

    def __init__(self, server: str, channel: str) -> None:
        super().__init__(server, channel)
        self.inboxes: set[Inbox] = set()
        # The highest seq that is known to exist. It belongs to `era`, as all queued messages do.
        self.head = 0

    def add(self, inbox: Inbox) -> None:
        self.inboxes.add(inbox)
        if self.node is not None:
            inbox.put(Connection(self.node))
            inbox.put(self.presence)

    def handle(self, frame: Json, hello: Json) -> None:
        match frame["type"]:
            case "joined":
                if self.era not in (None, frame.get("era", self.era)):
                    self.head = 0
                    for inbox in self.inboxes:
                        inbox.drop_messages()
                self.head = max(self.head, frame["seq"])
            case "message":
                self.head = max(self.head, frame["seq"])
                self._publish(Message.from_json(frame))
        super().handle(frame, hello)

    def fail(self, error: Exception) -> None:
        for inbox in self.inboxes:
            inbox.fail(error)

    def _publish(self, event: Event) -> None:
        for inbox in self.inboxes:
            inbox.put(event)


class ChangeFeed(Feed):
    """Every message and change after a position, for one watch."""

    def __init__(
        self, server: str, channel: str, after: Position, era: str | None, needs_snapshot: bool
    ) -> None:
        super().__init__(server, channel)
        self.era = era
        self.needs_snapshot = needs_snapshot
        self.error: Exception | None = None
        self.changed = asyncio.Event()
        self.has_room = asyncio.Event()
        self.has_room.set()
        self._pos = after
        self._is_replaying = False
        self._is_state_partial = False
        self._snapshot_pos = Position(0)
        self._events = deque[_Queued]()

    def join_fields(self) -> Json:
        # A node without positions accepts only a number, and its channels have no changes.
        after = str(self._pos) if self._pos.change else self._pos.seq
        state = self.needs_snapshot or None
        fields = without_none(changes=True, after=after, era=self.era, state=state)
        return super().join_fields() | fields

    def handle(self, frame: Json, hello: Json) -> None:
        kind = frame["type"]
        if kind == "signal":
            # Signals must not crowd out stored events.
            if len(self._events) < EVENTS_MAX // 2:
                self._publish(Signal.from_json(frame))
        elif kind == "message" or ("pos" in frame and kind != "joined"):
            self._handle_entry(frame)
        else:
            super().handle(frame, hello)
            self._is_replaying |= kind == "joined"
        has_reached_head = self.joined_pos is not None and self._pos >= self.joined_pos
        if (
            self._is_replaying
            and has_reached_head
            and not (self.needs_snapshot or self._is_state_partial)
        ):
            self._is_replaying = False
            self._publish(CaughtUp())

    def take(self) -> _Queued | None:
        if len(self._events) <= EVENTS_MAX // 2:
            self.has_room.set()
        return self._events.popleft() if self._events else None

    def queued_snapshot(self) -> StateChanged | None:
        return next((it for _, it in self._events if isinstance(it, StateChanged)), None)

    def fail(self, error: Exception) -> None:
        self.error = error
        self.changed.set()
        self.has_room.set()

    def _handle_entry(self, frame: Json) -> None:
        pos = Position.parse(frame.get("pos") or frame["seq"])
        if frame["type"] == "state" and frame.get("snapshot"):
            self.needs_snapshot = self._is_state_partial = False
            self._snapshot_pos = Position.parse(frame["updated"])
        elif self.needs_snapshot:
            self.fail(AccordError("the node is too old for state", 501))
        elif pos <= self._pos:
            return
        elif frame["type"] == "state" and pos > self._snapshot_pos:
            self._is_state_partial = frame.get("partial", False)
        self._pos = max(self._pos, pos)
        self._publish(self._parse(frame))

    def _parse(self, frame: Json) -> WatchEvent | None:
        """Returns None for a change of a newer node, which only advances the cursor."""
        if frame["type"] == "message":
            return Message.from_json(frame)
        if frame["type"] == "state":
            return StateChanged.from_json(frame)
        change = CHANGE_TYPES.get(frame["type"])
        is_mine = frame.get("username") == self.username
        return change.from_json(frame | {"me": is_mine}) if change else None

    def _publish(self, event: WatchEvent | None) -> None:
        if self.error is None:
            self._events.append((self._pos, event))
            self.changed.set()
            if len(self._events) >= EVENTS_MAX:
                self.has_room.clear()
