"""What the cluster sends, as immutable values."""

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Literal, Self, TypeAlias

from ._changes import Appended, Change, Deleted, Edited, Gap, Position, Reacted, Trimmed
from ._json import Json, Model, without_none


@dataclass(frozen=True, slots=True)
class Retention(Model):
    """Limits on the age and number of stored messages. `Retention()` keeps them forever."""

    max_age_ms: int | None = None
    max_messages: int | None = None

    def to_json(self) -> Json:
        return without_none(max_age_ms=self.max_age_ms, max_messages=self.max_messages)


@dataclass(frozen=True, slots=True)
class _Info(Model):
    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return Retention.from_json(value) if name.endswith("retention") else value


@dataclass(frozen=True, slots=True)
class ServerInfo(_Info):
    id: str
    name: str
    topic: str | None = None
    data: Json | None = field(default=None, hash=False)
    retention: Retention | None = None


@dataclass(frozen=True, slots=True)
class ChannelInfo(_Info):
    """`effective_retention` is the channel's own `retention`, or else its server's."""

    id: str
    name: str
    server_id: str
    topic: str | None = None
    data: Json | None = field(default=None, hash=False)
    retention: Retention | None = None
    effective_retention: Retention | None = None


@dataclass(frozen=True, slots=True)
class Reaction(Model):
    """The users who reacted with `key`. `me` is true if the reader is one of them."""

    key: str
    count: int
    me: bool = False


@dataclass(frozen=True, slots=True)
class Replies(Model):
    count: int
    last_seq: int


@dataclass(frozen=True, slots=True)
class Message(Model):
    """A committed message. `seq` counts from 1 without gaps; `timestamp` is Unix milliseconds.

    `updated` is the position of the last change that this value includes.
    """

    id: str
    seq: int
    timestamp: int
    username: str
    message: str
    reply_to: str | None = None
    agent: str | None = None
    data: Json | None = field(default=None, hash=False)
    thread: int | None = None
    replies: Replies | None = None
    reactions: tuple[Reaction, ...] = ()
    edited_at: int | None = None
    deleted: bool = False
    streaming: bool = False
    interrupted: bool = False
    updated: str | None = None

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.timestamp / 1000, UTC)

    def apply(self, event: "Change | Message") -> Self:
        """Returns this message after a change, or after a reply in its thread.

        Returns the same object if the event concerns another message or is already included.
        """
        if isinstance(event, Message):
            replies = self.replies or Replies(0, 0)
            if event.thread != self.seq or event.seq <= replies.last_seq:
                return self
            return replace(self, replies=Replies(replies.count + 1, event.seq))
        if isinstance(event, Trimmed) or event.seq != self.seq:
            return self
        if Position.parse(event.pos) <= Position.parse(self.updated or 0):
            return self
        return replace(self, updated=event.pos, **self._changed_fields(event))

    def _changed_fields(self, change: Edited | Deleted | Reacted | Appended) -> Json:
        match change:
            case Edited(message=text, data=data, edited_at=edited_at):
                return {"message": text, "data": data, "edited_at": edited_at, "streaming": False}
            case Deleted():
                content: Json = {"message": "", "data": None, "reactions": (), "edited_at": None}
                return content | {"deleted": True, "streaming": False, "interrupted": False}
            case Appended(text=text, end=end, interrupted=interrupted):
                text = self.message + text
                return {"message": text, "streaming": not end, "interrupted": interrupted}
            case Reacted(key=key):
                by_key = {reaction.key: reaction for reaction in self.reactions}
                is_mine = change.on if change.me else key in by_key and by_key[key].me
                by_key[key] = Reaction(key, change.count, is_mine)
                return {"reactions": tuple(each for each in by_key.values() if each.count)}

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name == "reactions":
            return tuple(map(Reaction.from_json, value))
        return Replies.from_json(value) if name == "replies" else value


@dataclass(frozen=True, slots=True)
class Typing(Model):
    username: str


@dataclass(frozen=True, slots=True)
class AgentDelta(Model):
    """A piece of an agent's unfinished answer. `offset` counts UTF-16 code units."""

    job: str
    agent: str
    attempt: int
    offset: int
    text: str
    ended: Literal["done", "retry", "stopped"] | None = None


@dataclass(frozen=True, slots=True)
class Presence:
    """Who is in the channel now. `users` is None above 100 people."""

    count: int
    users: frozenset[str] | None


@dataclass(frozen=True, slots=True)
class Connection:
    """The subscription is now served by this node, or by none while it reconnects."""

    node: int | None


Event: TypeAlias = Message | Typing | AgentDelta | Presence | Connection
WatchEvent: TypeAlias = Event | Change | Gap
