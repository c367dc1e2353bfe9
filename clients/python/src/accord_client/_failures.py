"""Saves a step's exception as JSON, and rebuilds it for a replay. No I/O.

Rebuilding uses only exception classes that are already loaded, and never calls `__init__`.
"""

from contextlib import suppress
from typing import Any

from ._json import Json, dumps, loads

# Bounds the text, each argument and each attribute, which may hold a whole response.
_VALUE_CHARS_MAX = 8192
# Built-in exceptions keep these outside `__dict__`.
_SLOTS = ("errno", "strerror", "filename")


def save_exception(error: BaseException) -> Json:
    slots = {name: value for name in _SLOTS if (value := getattr(error, name, None)) is not None}
    saved: Json = {
        "types": [_name(it) for it in type(error).__mro__ if issubclass(it, Exception)],
        "text": text_of(error),
        "args": [it if _is_small_json(it) else text_of(it) for it in error.args],
        "attributes": {
            name: it for name, it in (vars(error) | slots).items() if _is_small_json(it)
        },
    }
    if isinstance(error, ExceptionGroup):
        saved["members"] = [save_exception(it) for it in error.exceptions]
    return dict(loads(dumps(saved)))


def rebuild_exception(saved: Json) -> Exception:
    """Uses the nearest base class if the exception's own is missing or cannot be instantiated."""
    saved = loads(dumps(saved))
    if "members" in saved:
        return ExceptionGroup(saved["args"][0], [rebuild_exception(it) for it in saved["members"]])
    classes = [Exception]
    for each in classes:
        classes += type.__subclasses__(each)
    # A handler may define a class in each run. The newest is last.
    by_name = {_name(it): it for it in classes if "_is_stand_in" not in vars(it)}
    for name in saved["types"]:
        with suppress(Exception):
            return _instantiate(by_name[name], saved)
    return Exception(saved["text"])


def has_saved_type(error: BaseException, saved: Json) -> bool:
    return "types" not in saved or _name(type(error)) in saved["types"][:1]


def text_of(value: object) -> str:
    try:
        return str(value)[:_VALUE_CHARS_MAX].encode(errors="replace").decode()
    except Exception:
        return ""


def _instantiate(cls: type[Exception], saved: Json) -> Exception:
    error = cls.__new__(cls)
    error.args = tuple(saved["args"])
    for name, value in saved["attributes"].items():
        with suppress(AttributeError):
            object.__setattr__(error, name, value)
    if text_of(error) == saved["text"]:
        return error
    # The class computes its text from something that was not saved.
    members: dict[str, Any] = {
        "__str__": lambda _: saved["text"],
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "_is_stand_in": True,
    }
    return _instantiate(type(cls.__name__, (cls,), members), saved)


def _name(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}"


def _is_small_json(value: object) -> bool:
    try:
        return len(dumps(value).encode()) <= _VALUE_CHARS_MAX
    except (TypeError, ValueError):
        return False
