"""Changes of stored messages, and their positions."""

import re
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self, TypeAlias

from ._json import Json, Model

_POSITION = re.compile(r"([0-9]+)(?:\.([0-9]+))?")


class Position(NamedTuple):
    """A place in a channel's log. Message 7 is at "7", and the third change after it at "7.3"."""

    seq: int
    change: int = 0

    @classmethod
    def parse(cls, text: str | int) -> Self:
        if not (match := _POSITION.fullmatch(str(text))) or isinstance(text, float):
            raise ValueError(f'a position is a seq or a string like "7.3", not {text!r}')
        return cls(int(match[1]), int(match[2] or 0))

    def __str__(self) -> str:
        return f"{self.seq}.{self.change}" if self.change else str(self.seq)


@dataclass(frozen=True, slots=True)
class _WithParts(Model):
    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return tuple(value) if name == "parts" else value


@dataclass(frozen=True, slots=True)
class Edited(_WithParts):
    """The whole new text, data and parts of a message. With `streaming`, appends follow it."""

    pos: str
    seq: int
    message: str
    edited_at: int
    data: Json | None = field(default=None, hash=False)
    streaming: bool = False
    failed: bool = False
    truncated: bool = False
    # Only a durable subscription has the author.
    username: str | None = field(default=None, compare=False)
    agent: str | None = field(default=None, compare=False)
    parts: tuple[Json, ...] = field(default=(), hash=False)


@dataclass(frozen=True, slots=True)
class Deleted(Model):
    """For a reply, `thread` is its root, which now has `deleted_replies` deleted replies."""

    pos: str
    seq: int
    thread: int | None = field(default=None, compare=False)
    deleted_replies: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class Reacted(Model):
    """A reaction was added (`on`) or removed. `me` is true if `username` is the reader."""

    pos: str
    seq: int
    key: str
    username: str
    on: bool
    count: int
    me: bool = False


@dataclass(frozen=True, slots=True)
class Appended(_WithParts):
    """More text of a streamed message, and then perhaps a new or replaced `part`."""

    pos: str
    seq: int
    index: int
    text: str
    end: bool = False
    interrupted: bool = False
    failed: bool = False
    truncated: bool = False
    # With `end`, a durable subscription has the author, the whole text and all parts.
    username: str | None = field(default=None, compare=False)
    agent: str | None = field(default=None, compare=False)
    message: str | None = field(default=None, compare=False)
    parts: tuple[Json, ...] = field(default=(), compare=False)
    part: Json | None = field(default=None, hash=False)


@dataclass(frozen=True, slots=True)
class Trimmed(Model):
    """Retention removed every message below `oldest`."""

    pos: str
    oldest: int


@dataclass(frozen=True, slots=True)
class Gap:
    """Events were missed. In a watch, all earlier messages are then out of date.

    `problem` is "/problems/gone" after retention, or "/problems/era-changed" after a recovery.
    In a batch, a gap after retention has the `oldest` seq that is still stored.
    """

    problem: str
    oldest: int | None = None


Change: TypeAlias = Edited | Deleted | Reacted | Appended | Trimmed

CHANGE_TYPES: dict[str, type[Change]] = {
    "edited": Edited,
    "deleted": Deleted,
    "reaction": Reacted,
    "appended": Appended,
    "trimmed": Trimmed,
}
