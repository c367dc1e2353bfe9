"""One channel's frames, turned into events for each of its subscriptions. No I/O."""

import asyncio
from collections import deque

from ._models import AgentDelta, Connection, Event, Json, Message, Presence, Typing
from ._retry import Backoff

# Beyond it the oldest events are dropped, so that a slow reader never holds up the socket. The
# subscription reads dropped messages from the history.
EVENTS_MAX = 1000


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


class Feed:
    def __init__(self, server: str, channel: str) -> None:
        self.server = server
        self.channel = channel
        self.inboxes: set[Inbox] = set()
        # The highest seq that is known to exist. It belongs to `era`, as all queued messages do.
        self.head = 0
        self.era: str | None = None
        self.node: int | None = None
        self.presence = Presence(0, frozenset())
        self.join_backoff = Backoff()
        self.join_failures = 0

    def add(self, inbox: Inbox) -> None:
        self.inboxes.add(inbox)
        if self.node is not None:
            inbox.put(Connection(self.node))
            inbox.put(self.presence)

    def set_node(self, node: int | None) -> None:
        if node != self.node:
            self.node = node
            self._publish(Connection(node))

    def handle(self, frame: Json, node: int | None) -> None:
        match frame["type"]:
            case "joined":
                self._set_era(frame.get("era", self.era))
                self.head = max(self.head, frame["seq"])
                self.join_backoff = Backoff()
                self.join_failures = 0
                self.set_node(node)
                self._replace_presence(frame)
            case "message":
                self.head = max(self.head, frame["seq"])
                self._publish(Message.from_json(frame))
            case "typing":
                self._publish(Typing.from_json(frame))
            case "agent_delta":
                self._publish(AgentDelta.from_json(frame))
            case "occupancy":
                self._replace_presence(frame)
            case "presence" if (before := self.presence.users) is not None:
                user = {frame["username"]}
                users = before | user if frame["event"] == "join" else before - user
                if users != before:
                    self.presence = Presence(len(users), users)
                    self._publish(self.presence)

    def _set_era(self, era: str | None) -> None:
        if self.era not in (None, era):
            self.head = 0
            for inbox in self.inboxes:
                inbox.drop_messages()
        self.era = era

    def _replace_presence(self, frame: Json) -> None:
        users = frame.get("users")
        self.presence = Presence(frame["count"], None if users is None else frozenset(users))
        self._publish(self.presence)

    def _publish(self, event: Event) -> None:
        for inbox in self.inboxes:
            inbox.put(event)
