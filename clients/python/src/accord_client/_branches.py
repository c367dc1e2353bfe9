"""Recognizes a *branch* of a handler, which is a task or a thread, in another run.

Python gives a branch no identity that lasts across runs. Its *marks* stand in for one: short hashes
of the names and arguments of the functions on its stack. Some of them differ in each run, so a
missing mark matters only if another branch has it.
"""

import asyncio
import inspect
import sys
import threading
import traceback
import zlib
from contextlib import suppress
from itertools import islice
from types import FrameType
from typing import Any

# These bound the search of arguments, which may refer to the whole program.
_VALUES_MAX = 512
_MEMBERS_MAX = 16
_DEPTH_MAX = 2
_SKIPPED_PACKAGES = (__package__, "asyncio", "concurrent", "threading")


class RunBound:
    """An argument that shows which run a branch belongs to."""

    _run: object


def current_branch() -> object:
    with suppress(RuntimeError):  # No loop runs on this thread.
        return asyncio.current_task() or threading.current_thread()
    return threading.current_thread()


def live_peers(branch: object) -> list[object]:
    """Returns the other tasks of a task's loop, or the other threads."""
    if isinstance(branch, asyncio.Task):
        return [it for it in asyncio.all_tasks(branch.get_loop()) if it is not branch]
    return [it for it in threading.enumerate() if it is not branch]


def marks_of(branch: object, run: object) -> list[str]:
    """Returns the most direct marks first, and none for a branch of another run."""
    values: list[tuple[tuple[object, ...], Any]] = []
    for frame in _handler_frames(branch):
        names, rest, keywords, variables = inspect.getargvalues(frame)
        values.append(((), frame.f_code.co_name))
        for name in filter(None, (*names, rest, keywords, *frame.f_code.co_freevars)):
            values.append(((name,), variables.get(name)))
    marks, runs = [], []
    for path, value in islice(values, _VALUES_MAX):
        # Unlike `isinstance`, this runs no code of a proxy object.
        if issubclass(kind := type(value), RunBound):
            runs.append(value._run)
        elif kind in (str, int, float, bool):
            text = ascii((path, value if kind is str else hash(value)))
            marks.append(f"{zlib.crc32(text.encode()) >> 12:x}")
        elif len(path) <= _DEPTH_MAX:
            values += [((*path, name), member) for name, member in _members(value)]
    return [] if runs and run not in runs else list(dict.fromkeys(marks))


def string_arguments(branch: object) -> list[Any]:
    """Returns those of the innermost function that has any, in the module that is asking."""
    frames = _handler_frames(branch)
    for frame in frames:
        names, _, _, variables = inspect.getargvalues(frame)
        strings = [it for it in map(variables.get, names) if issubclass(type(it), str)]
        if strings and frame.f_globals is frames[0].f_globals:
            return strings
    return []


def _handler_frames(branch: object) -> list[FrameType]:
    return [
        it
        for it in _stack(branch)
        if it.f_globals.get("__name__", "").partition(".")[0] not in _SKIPPED_PACKAGES
    ]


def _members(value: Any) -> list[tuple[object, object]]:
    # The methods of a subclass could fail, or load data.
    for base in (list, tuple):
        if issubclass(type(value), base):
            return list(enumerate(islice(base.__iter__(value), _MEMBERS_MAX)))
    if not issubclass(type(value), dict):
        try:
            # The default state has both `__dict__` and the slots.
            state = object.__getstate__(value)
        except Exception:
            return []
        value = (state[0] or {}) | state[1] if isinstance(state, tuple) else state or {}
    return [it for it in list(islice(dict.items(value), _MEMBERS_MAX)) if type(it[0]) is str]


def _stack(branch: object) -> list[FrameType]:
    """Returns the innermost frame first."""
    tops = sys._current_frames()
    if isinstance(branch, threading.Thread):
        top = tops.get(branch.ident or 0) if branch.is_alive() else None
        return [frame for frame, _ in traceback.walk_stack(top)] if top else []
    assert isinstance(branch, asyncio.Task)
    coroutine: Any = branch.get_coro()
    if getattr(coroutine, "cr_running", False):
        for top in tops.values():
            frames = [frame for frame, _ in traceback.walk_stack(top)]
            with suppress(ValueError):
                return frames[: frames.index(coroutine.cr_frame) + 1]
    frames = []
    while awaiting := getattr(coroutine, "cr_frame", None):
        frames.append(awaiting)
        coroutine = coroutine.cr_await
    return frames[::-1]
