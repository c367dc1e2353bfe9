"""What the cluster sends, as immutable values."""

from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import Any, Literal, Self, TypeAlias

Json: TypeAlias = dict[str, Any]


@dataclass(frozen=True, slots=True)
class _Model:
    @classmethod
    def from_json(cls, data: Json) -> Self:
        """Ignores the fields that a newer node adds."""
        return cls(**{field.name: data[field.name] for field in fields(cls) if field.name in data})


@dataclass(frozen=True, slots=True)
class ServerInfo(_Model):
    id: str
    name: str


@dataclass(frozen=True, slots=True)
class ChannelInfo(_Model):
    id: str
    name: str
    server_id: str


@dataclass(frozen=True, slots=True)
class Message(_Model):
    """A committed message. `seq` counts from 1 without gaps; `timestamp` is Unix milliseconds."""

    id: str
    seq: int
    timestamp: int
    username: str
    message: str
    reply_to: str | None = None
    agent: str | None = None

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.timestamp / 1000, UTC)


@dataclass(frozen=True, slots=True)
class Typing(_Model):
    username: str


@dataclass(frozen=True, slots=True)
class AgentDelta(_Model):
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
