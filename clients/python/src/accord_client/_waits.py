"""Matches the `ask` and `sleep` calls of a replay to the job's finished waits. No I/O.

A *branch* is a task or a thread. Branches reach their waits in any order, so a wait is matched by
its identity: its key, or else its text and data. Only repeats of one identity are counted.
The marks of their branches tell apart equal questions without keys.
"""

import asyncio
import hashlib
import json
import threading
from dataclasses import dataclass
from weakref import WeakKeyDictionary, WeakSet

from ._branches import live_peers, marks_of, string_arguments
from ._errors import ReplayError
from ._json import Json, dumps, loads

# A question that differs in each run would be asked forever, so the job ends after this many runs
# in a row that did not use the newest reply. A parallel run may just not have reached its question.
_MISSES_MAX = 4
_PARALLEL_MISSES_MAX = 16
_SAVED_FIELDS = ("id", "after", "is_skipped", "misses", "marks")
_MARKS_MAX = 32
_STRINGS_CHARS = 8
_ROOT_MARK = "root"
_BRANCH_MARK = "branch"
# The identity of a wait that no call may repeat.
_UNKNOWN_ID = "unknown"


@dataclass(eq=False)
class Wait:
    # None if an earlier version of this library has recorded only the position.
    id: str | None = None
    # A step that preceded it in its branch. It tells apart equal waits of different branches.
    after: str | None = None
    # For a question without a key, the marks of its branch, joined by spaces. The first must
    # match even if no other branch has it, because the asker may not have started yet.
    marks: str = ""
    # True if the last run that waited did not pass it. Its reply is then hidden from version 0.4.
    is_unused: bool = False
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
        saved = {name: value for name in _SAVED_FIELDS if (value := getattr(self, name))}
        return saved | ({"answer": self.answer} if self.is_unused else {})


@dataclass(eq=False)
class Call:
    """An `ask` or a `sleep` of this run. `new` is its wait, unless it repeats a finished one."""

    branch: object
    key: str | None
    question: Json | None
    new: Wait
    steps: list[str]
    marks: set[str]


class Waits:
    def __init__(self, saved: list[Json], answers: list[Json | None]) -> None:
        self.finished: list[Wait] = []
        listed = iter(answers)
        for it in saved:
            fields = {name: it[name] for name in _SAVED_FIELDS if name in it}
            answer = it["answer"] if "answer" in it else next(listed, None)
            self.finished.append(Wait(**fields, answer=answer, is_unused="answer" in it))
        self.finished += [Wait(answer=it) for it in listed]
        # The branch that runs the handler itself.
        self.root: object = None
        self._older_tasks = WeakSet[object](asyncio.all_tasks() if saved else ())
        self._steps = WeakKeyDictionary[object, list[str]]()
        self._has_waited = WeakSet[object]()
        self._open: list[Call] = []
        # For each passed question, its call and all branches that existed at that time.
        self._askers: dict[str | None, tuple[Call, WeakSet[object]]] = {}

    @property
    def answers(self) -> list[Json | None]:
        return [it.answer for it in self.finished if not it.is_unused]

    @property
    def is_replaying(self) -> bool:
        """True until this run has passed every wait that the last one reached."""
        return not all(it.is_passed or it.is_skipped for it in self.finished)

    def record_step(self, branch: object, name: str) -> None:
        # After a wait, a pool's thread may go on to other work in each run.
        if branch is not self.root and branch not in self._has_waited:
            self._steps.setdefault(branch, []).append(name)

    def begin(self, branch: object, key: str | None, question: Json | None) -> Call:
        steps, marks = self._steps.pop(branch, []), []
        self._has_waited.add(branch)
        if question is not None and key is None:
            marks = [_ROOT_MARK] if branch is self.root else self._branch_marks(branch)
        after = steps[-1] if steps and key is None else None
        new = Wait(identify(key, question), after, " ".join(marks[:_MARKS_MAX]))
        call = Call(branch, key, question, new, steps, set(marks))
        if question is not None and not all(self._differ(call, it) for it in self._rivals(call)):
            raise ReplayError("parallel questions are equal, so each needs its own key")
        self._open.append(call)
        return call

    def end(self, call: Call) -> None:
        self._open.remove(call)
        if call.question is not None:
            alive = WeakSet[object]([*asyncio.all_tasks(), *threading.enumerate()])
            self._askers[call.new.id] = call, alive

    def match(self, call: Call) -> Wait | None:
        """Returns the finished wait that a call repeats, unless another branch has asked it."""
        for it in self.finished:
            is_free = it.id == call.new.id and not it.is_taken
            is_own = not it.marks or it.marks.partition(" ")[0] in call.marks
            if is_free and is_own and it.after in (None, *call.steps):
                return it
        return None

    def has_other_asker(self, call: Call, wait: Wait) -> bool:
        """Returns whether a branch that may yet ask this has a mark that the caller lacks."""
        # An object that the branches share may have changed since the call.
        missing = set(wait.marks.split()).difference(call.marks, marks_of(call.branch, self))
        elsewhere = {it.branch for it in self._open if it.new.id != wait.id}
        return any(
            missing.intersection(marks_of(it, self))
            for it in live_peers(call.branch)
            if it not in elsewhere and it not in self._older_tasks
        )

    def match_by_position(self, call: Call) -> Wait | None:
        """Uses a wait without an identity. The job asks again if its order or text is uncertain."""
        if not (unknown := [it for it in self.finished if it.id is None]):
            return None
        old, new = unknown[0], call.new
        is_verified = call.branch is self.root and identify(None, call.question) in old.posted
        if is_verified if call.question else old.answer is None:
            old.id, old.after, old.marks = new.id, new.after, new.marks
            return old
        for it in unknown:
            it.id, it.marks, it.is_unused = _UNKNOWN_ID, _ROOT_MARK, True
        return None

    def may_have_changed(self, call: Call) -> bool:
        """Returns whether a new question may be another form of one that the last run asked."""
        missed = (it for it in self.finished if not (it.is_taken or it.is_skipped))
        return bool(call.marks) and any(it.marks for it in missed)

    def check_progress(self, call: Call, *, was_held: bool) -> None:
        new = call.new
        if was_held:
            # If the hold is lost, the next run must ask everything again.
            new.misses = self.finished[-1].misses
            return
        if self.finished and not self.finished[-1].is_passed:
            new.misses = self.finished[-1].misses + 1
        was_parallel = any(_BRANCH_MARK in it.marks for it in self.finished[-_MISSES_MAX:])
        is_parallel = was_parallel or call.branch is not self.root
        if new.misses >= (_PARALLEL_MISSES_MAX if is_parallel else _MISSES_MAX):
            raise ReplayError("a question differs in each run, so pass a constant key= to ask()")

    def _branch_marks(self, branch: object) -> list[str]:
        strings = digest(ascii(string_arguments(branch)))[:_STRINGS_CHARS]
        return [_BRANCH_MARK + strings, *marks_of(branch, self)]

    def _rivals(self, call: Call) -> list[Call]:
        """Returns the equal questions that another run could reach after this one."""
        rivals = [it for it in self._open if it.new.id == call.new.id]
        last, alive = self._askers.get(call.new.id, (call, ()))
        if last.branch is call.branch:
            return rivals
        is_root = call.branch is self.root
        is_parallel = last.branch in live_peers(call.branch) if is_root else call.branch in alive
        return [*rivals, last] if is_parallel else rivals

    def _differ(self, call: Call, rival: Call) -> bool:
        """Returns whether a finished wait shows which of the two has asked it."""
        equal = (it for it in self.finished if it.id == call.new.id)
        return any((call.marks ^ rival.marks).intersection(it.marks.split()) for it in equal)


def identify(key: str | None, question: Json | None) -> str:
    return digest([question is not None, question if key is None else key])


def digest(value: object) -> str:
    """Hashes a JSON value, whatever the order of its members."""
    text = json.dumps(loads(dumps(value)), sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:32]
