"""A channel's state: its values, its changes, and the body of a transaction. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Self

from ._changes import Position
from ._json import Json, Model


@dataclass(frozen=True, slots=True)
class State:
    """The state at the position `pos`. `values` and `versions` have the same keys."""

    pos: str
    values: dict[str, Any] = field(hash=False)
    versions: dict[str, str] = field(hash=False)

    @classmethod
    def from_json(cls, data: Json) -> Self:
        entries = data["values"].items()
        values = {key: entry["value"] for key, entry in entries}
        return cls(data["pos"], values, {key: entry["version"] for key, entry in entries})


@dataclass(frozen=True, slots=True)
class StateChanged(Model):
    """The keys that a transaction has written.

    If `snapshot` is true, `set` is the whole state at the position `updated`, and `deleted` has the
    keys that have disappeared. `versions` has the version of each key in `set`.
    After a replayed change with `partial`, the state may mix two transactions until a later change.
    """

    pos: str
    set: dict[str, Any] = field(hash=False)
    deleted: tuple[str, ...]
    snapshot: bool = False
    updated: str | None = None
    versions: dict[str, str] = field(default_factory=dict, hash=False)
    partial: bool = False

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return tuple(value) if name == "deleted" else value


class StateCopy:
    """A watch's copy of the state. A change replaces the dictionaries instead of mutating them."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.versions: dict[str, str] = {}
        self.is_partial = False
        self._snapshot_pos = Position(0)
        # The reader's keys from before `clear`. The next snapshot reports the missing ones.
        self._cleared_keys: dict[str, None] = {}

    def clear(self) -> None:
        self._cleared_keys |= dict.fromkeys(self.values)
        self.values, self.versions = {}, {}

    def apply(self, change: StateChanged) -> StateChanged | None:
        """Returns the event for the reader, or None if a snapshot has included the change."""
        if change.snapshot:
            deleted = tuple(
                key for key in self._cleared_keys | self.values if key not in change.set
            )
            self._cleared_keys, self.is_partial = {}, False
            self.values, self.versions = dict(change.set), dict(change.versions)
            self._snapshot_pos = Position.parse(change.updated or change.pos)
            return replace(change, deleted=deleted)
        if Position.parse(change.pos) <= self._snapshot_pos:
            return None
        written = dict.fromkeys(change.set, change.pos)
        values, versions = self.values | change.set, self.versions | written
        for key in change.deleted:
            values.pop(key, None)
            versions.pop(key, None)
        self.values, self.versions, self.is_partial = values, versions, change.partial
        return replace(change, versions=written)


def transaction_body(
    if_: Mapping[str, str | None] | None,
    set: Mapping[str, Any] | None,
    add: Mapping[str, int] | None,
    delete: str | Iterable[str],
    message: str | Mapping[str, Any] | None,
) -> Json:
    parts: Json = {"if": dict(if_ or {}), "set": dict(set or {}), "add": dict(add or {})}
    parts["delete"] = [delete] if isinstance(delete, str) else list(delete)
    # JSON would turn other keys into strings, which the caller would not find in `values`.
    if not all(isinstance(key, str) for part in parts.values() for key in part):
        raise TypeError("the keys of the state must be strings")
    body = {name: part for name, part in parts.items() if part}
    if message is not None:
        body["message"] = {"message": message} if isinstance(message, str) else dict(message)
    return body
