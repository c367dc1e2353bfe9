"""The parts of a message, and the recorded output of a job's step. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

from ._json import Json, dumps, loads, without_none

# Text or a part.
Piece: TypeAlias = str | Json

_PART_BYTES_MAX = 64 << 10
_NAME_BYTES_MAX = 256


def copy_part(part: Mapping[str, Any]) -> Json:
    """Validates a part, and drops the `text_offset` that it has if it was read from a message."""
    copy = {name: value for name, value in dict(part).items() if name != "text_offset"}
    for name in (copy.get("id"), copy.get("type")):
        if not (isinstance(name, str) and 0 < len(name.encode()) <= _NAME_BYTES_MAX):
            raise ValueError(f"a part needs an id and a type of 1 to {_NAME_BYTES_MAX} bytes")
    if len(content := dumps(copy).encode()) > _PART_BYTES_MAX:
        raise ValueError(f"a part holds at most {_PART_BYTES_MAX} bytes of JSON")
    return dict(loads(content))


def with_part(parts: tuple[Json, ...], part: Json | None) -> tuple[Json, ...]:
    return tuple({it["id"]: it for it in (*parts, part)}.values()) if part else parts


def save_output(pieces: list[Piece]) -> Json:
    """Returns the text, and the last version of each part with the place of its first."""
    texts, chars = [], 0
    parts: dict[str, list[Any]] = {}
    for piece in pieces:
        if isinstance(piece, str):
            texts.append(piece)
            chars += len(piece)
        else:
            parts.setdefault(piece["id"], [chars, None])[1] = piece
    return without_none(text="".join(texts) or None, parts=list(parts.values()) or None)


def load_output(saved: Json) -> Iterator[Piece]:
    text, start = saved.get("text", ""), 0
    for end, part in saved.get("parts", ()):
        yield from (text[start:end], part)
        start = end
    yield text[start:]
