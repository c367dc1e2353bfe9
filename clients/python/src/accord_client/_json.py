"""Conversions between JSON objects and values."""

from dataclasses import dataclass, fields
from typing import Any, Self, TypeAlias

Json: TypeAlias = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Model:
    @classmethod
    def from_json(cls, data: Json) -> Self:
        """Ignores the fields that a newer node adds."""
        names = (field.name for field in fields(cls) if field.name in data)
        return cls(**{name: cls._parse_field(name, data[name]) for name in names})

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return value


def without_none(**values: object) -> Json:
    return {name: value for name, value in values.items() if value is not None}


def without_ellipsis(**values: object) -> Json:
    """Builds the body of a PATCH, in which `...` keeps a field and None clears it."""
    return {name: value for name, value in values.items() if value is not ...}
