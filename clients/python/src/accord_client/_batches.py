"""Durable subscriptions and their events, as immutable values."""

from dataclasses import dataclass
from typing import Any, Literal, Self, TypeAlias

from ._changes import CHANGE_TYPES, Change, Gap, Position
from ._errors import ERA_CHANGED, GONE
from ._json import Json, Model
from ._models import Message
from ._state import StateChanged

Start: TypeAlias = Literal["now", "start"]
EventType: TypeAlias = Literal[
    "message",
    "edited",
    "deleted",
    "reaction",
    "appended",
    "trimmed",
    "state",
    "channel_created",
    "channel_deleted",
    "gap",
]


@dataclass(frozen=True, slots=True)
class FailingBatch(Model):
    """A batch that keeps failing, and holds up its channel. `events` is their number."""

    server: str
    channel: str
    after: str
    pos: str
    events: int
    attempts: int
    receipt: str


@dataclass(frozen=True, slots=True)
class SubscriptionInfo(Model):
    """A durable subscription. The result of `set_subscription` has no lag.

    The lag may be too low unless it is `complete`. `last_error` says why a push still fails.
    """

    name: str
    scope: Literal["cluster", "server"]
    from_: Start
    direct: bool
    created_at: int
    server: str | None = None
    types: tuple[EventType, ...] | None = None
    endpoint: str | None = None
    channels_behind: int | None = None
    oldest_pending_ms: int | None = None
    complete: bool = False
    last_error: str | None = None
    failing: tuple[FailingBatch, ...] = ()

    @classmethod
    def from_json(cls, data: Json) -> Self:
        return super(SubscriptionInfo, cls).from_json(data | {"from_": data.get("from")})

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name == "failing":
            return tuple(map(FailingBatch.from_json, value))
        return tuple(value) if isinstance(value, list) else value


@dataclass(frozen=True, slots=True)
class ChannelCreated(Model):
    """A channel's first event."""

    name: str
    private: bool
    direct: bool
    timestamp: int


@dataclass(frozen=True, slots=True)
class ChannelDeleted(Model):
    """A channel's last event."""

    timestamp: int


BatchEvent: TypeAlias = Message | Change | StateChanged | ChannelCreated | ChannelDeleted | Gap

_EVENT_TYPES: dict[str, type[Message | Change | ChannelCreated | ChannelDeleted]] = {
    "message": Message,
    "channel_created": ChannelCreated,
    "channel_deleted": ChannelDeleted,
    **CHANGE_TYPES,
}


@dataclass(frozen=True, slots=True)
class Batch(Model):
    """The events of one channel at the positions above `after`, up to `pos`.

    `server` and `channel` are ids. A pushed batch has no `attempt` and no `receipt`.
    """

    server: str
    channel: str
    era: str
    cluster_era: str
    after: str
    pos: str
    events: tuple[BatchEvent, ...]
    attempt: int | None = None
    receipt: str | None = None

    def events_after(self, pos: str) -> list[BatchEvent]:
        """Omits the events that a copy has already applied, if it is at `pos` in the same era."""
        stored = Position.parse(pos)
        if Position.parse(self.pos) < stored:
            return [event for event in self.events if isinstance(event, ChannelDeleted)]
        return [event for event in self.events if _is_new(event, stored)]

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return tuple(filter(None, map(_parse_event, value))) if name == "events" else value


def _parse_event(event: Json) -> BatchEvent | None:
    """Returns None for a type that a newer node adds."""
    match event["type"]:
        case "gap":
            return Gap(GONE if event["reason"] == "trimmed" else ERA_CHANGED, event.get("oldest"))
        case "state":
            versions = dict.fromkeys(event["set"], event["pos"])
            return StateChanged.from_json({"versions": versions} | event)
        case name:
            return _EVENT_TYPES[name].from_json(event) if name in _EVENT_TYPES else None


def _is_new(event: BatchEvent, stored: Position) -> bool:
    match event:
        case Message():
            return Position(event.seq) > stored
        case ChannelCreated() | ChannelDeleted() | Gap() | StateChanged(snapshot=True):
            return True
        case _:
            return Position.parse(event.pos) > stored
