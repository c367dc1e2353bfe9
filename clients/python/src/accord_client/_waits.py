"""Matches the `ask` and `sleep` calls of a replay to the job's finished waits. No I/O.

A *branch* is a task or a thread. Branches reach their waits in any order, so a wait is matched by
its identity: its key, or else its text and data. Only repeats of one identity are counted.
"""

import asyncio
import hashlib
import json
import threading
from contextlib import suppress
from dataclasses import dataclass
from itertools import zip_longest
from weakref import WeakKeyDictionary, WeakSet

from ._errors import ReplayError
from ._json import Json, dumps, loads

# A question that differs in each run would be asked forever, so the job ends after this many runs
# in a row that did not use the newest reply. A parallel run may just not have reached its question.
_MISSES_MAX = 4
_PARALLEL_MISSES_MAX = 16
_SAVED_FIELDS = ("id", "after", "is_skipped", "misses")


@dataclass(eq=False)
class Wait:
    # None if an earlier version of this library has recorded only the position.
    id: str | None = None
    # A step that preceded it in its branch. It tells apart equal waits of different branches.
    after: str | None = None
    # True if the run that wrote the stored answer did not reach it.
    is_skipped: bool = False
    # The number of runs in a row, up to its own, that did not pass the newest wait.
    misses: int = 0
    # None for a sleep, and for a question that timed out.
    answer: Json | None = None
    # For a wait without an identity, those of the posted questions that it can stand for.
    posted: tuple[str, ...] = ()
    # Whether a call of this run has matched it, and whether that call has returned.
    is_taken: bool = False
    is_passed: bool = False

    def to_json(self) -> Json:
        return {name: value for name in _SAVED_FIELDS if (value := getattr(self, name))}


class Waits:
    def __init__(self, saved: list[Json], answers: list[Json | None]) -> None:
        self.finished = [
            Wait(**{name: it[name] for name in _SAVED_FIELDS if name in (it or ())}, answer=answer)
            for it, answer in zip_longest(saved, answers)
        ]
        # The branch that runs the handler itself.
        self.root: object = None
        self._has_discarded = False
        self._steps = WeakKeyDictionary[object, list[str]]()
        self._has_waited = WeakSet[object]()
        self._open_questions: set[str | None] = set()
        # For each passed question, its branch and all branches that existed at that time.
        self._askers: dict[str | None, tuple[object, WeakSet[object]]] = {}

    @property
    def is_replaying(self) -> bool:
        """True until this run has passed every wait that the last one reached."""
        return self._has_discarded or not all(it.is_passed or it.is_skipped for it in self.finished)

    def record_step(self, branch: object, name: str) -> None:
        # After a wait, a pool's thread may go on to other work in each run.
        if branch is not self.root and branch not in self._has_waited:
            self._steps.setdefault(branch, []).append(name)

    def begin(self, branch: object, key: str | None, question: Json | None) -> Wait:
        """Returns the finished wait that this call repeats, or else a new one."""
        identity = identify(key, question)
        steps = self._steps.pop(branch, [])
        self._has_waited.add(branch)
        if question is not None:
            if identity in self._open_questions or self._has_rival(identity, branch):
                raise ReplayError("parallel questions are equal, so each needs its own key")
            self._open_questions.add(identity)
        for wait in self.finished:
            if wait.id == identity and not wait.is_taken and wait.after in (None, *steps):
                return wait
        return Wait(identity, steps[-1] if steps and key is None else None)

    def end(self, wait: Wait, branch: object) -> None:
        if wait.id in self._open_questions:
            self._open_questions.remove(wait.id)
            self._askers[wait.id] = (
                branch,
                WeakSet([*asyncio.all_tasks(), *threading.enumerate()]),
            )

    def match_by_position(self, new: Wait, branch: object) -> Wait:
        """Uses a wait without an identity. The job asks again if its order or text is uncertain."""
        old = next((it for it in self.finished if it.id is None), None)
        if old is None:
            return new
        is_verified = branch is self.root and new.id in old.posted
        if is_verified if new.id in self._open_questions else old.answer is None:
            old.id, old.after = new.id, new.after
            return old
        self.finished = [it for it in self.finished if it.id]
        self._has_discarded = True
        return new

    def check_progress(self, new: Wait, branch: object) -> None:
        if self.finished and not self.finished[-1].is_passed:
            new.misses = self.finished[-1].misses + 1
        if new.misses >= (_MISSES_MAX if branch is self.root else _PARALLEL_MISSES_MAX):
            raise ReplayError("a question differs in each run, so pass a constant key= to ask()")

    def _has_rival(self, identity: str, branch: object) -> bool:
        """Returns whether another run could reach this question and its last repeat in reverse."""
        asker, alive = self._askers.get(identity, (branch, ()))
        if branch is asker:
            return False
        if branch is not self.root:
            return branch in alive
        return asker in (*asyncio.all_tasks(), *threading.enumerate())


def current_branch() -> object:
    with suppress(RuntimeError):  # No loop runs on this thread.
        return asyncio.current_task() or threading.current_thread()
    return threading.current_thread()


def identify(key: str | None, question: Json | None) -> str:
    return digest([question is not None, question if key is None else key])


def digest(value: object) -> str:
    """Hashes a JSON value, whatever the order of its members."""
    text = json.dumps(loads(dumps(value)), sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:32]
