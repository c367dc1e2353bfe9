"""Conversions between JSON objects and values."""

import json
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any, Self, TypeAlias

from ._errors import AccordError

Json: TypeAlias = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Model:
    @classmethod
    def from_json(cls, data: Json) -> Self:
        """Ignores the fields that a newer node adds."""
        try:
            names = (field.name for field in fields(cls) if field.name in data)
            return cls(**{name: cls._parse_field(name, data[name]) for name in names})
        except TypeError as error:
            raise AccordError(f"the response is not from an Accord node: {error}") from error

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return value


def dumps(value: object) -> str:
    """Writes compact JSON, because a node's size limits count every byte."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def loads(text: str | bytes) -> Any:
    """Reads an integer above Python's limit of 4,300 digits as a float. Any user can store one."""
    try:
        return json.loads(text)
    except ValueError:
        return json.loads(text, parse_int=_parse_long_integer)


def _parse_long_integer(digits: str) -> float:
    try:
        return int(digits)
    except ValueError:
        return float(digits)


def unix_ms(name: str, time: datetime | int) -> int:
    if not isinstance(time, datetime | int):
        raise TypeError(f"{name} must be a datetime, or an integer in Unix milliseconds")
    return round(time.timestamp() * 1000) if isinstance(time, datetime) else time


def without_none(**values: object) -> Json:
    return {name: value for name, value in values.items() if value is not None}


def without_ellipsis(**values: object) -> Json:
    """Builds the body of a PATCH, in which `...` keeps a field and None clears it."""
    return {name: value for name, value in values.items() if value is not ...}
