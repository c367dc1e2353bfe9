"""The saved steps of a job, and the changes that the cluster does not have yet. No I/O.

A step's record has its `value` and its output. Its earlier `failures` are in another
record, because version 0.4 expects a value under the step's name. A failure is saved before the
next step or wait, which may be its fallback. If it ends the handler after all, it is removed,
unless the handler has acted on it and does not raise RetryLater.

A failure's record has flags, because a later run may end before it repeats what followed:
- `is_followed`: another step or a question has begun.
- `is_handled`: that was in a branch that knew of the failure.
- `is_settled`: a step has succeeded since, or a question has begun.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass
from weakref import WeakSet

from ._errors import ReplayError
from ._failures import has_saved_type, text_of
from ._json import Json

_FAILURES_PREFIX = "\0failures:"


@dataclass(eq=False)
class _Failure:
    step: str
    error: BaseException
    record: Json
    is_saved: bool
    # The number of failures before its step began.
    earlier: int
    # The tasks that were running beside it, and so continue without knowing of it.
    siblings: WeakSet[object]


class Steps:
    def __init__(self, records: dict[str, Json]) -> None:
        # Each change replaces the record, so an upload can tell whether it is still current.
        self.records = records
        self.unsent: set[str] = set()
        # The steps whose own upload has not finished. Only a release sends them too.
        self.uploading: set[str] = set()
        self._failures: list[_Failure] = []
        self._failure_counts = Counter[str]()
        # For each running or finished step, the number of failures before it began.
        self._begun: dict[str, int] = {}

    def begin(self, name: str) -> Json | None:
        """Returns the saved failure that this call must repeat."""
        if not isinstance(name, str) or name in self._begun:
            raise ReplayError("each step needs a string as its own name", repr(name))
        self._begun[name] = len(self._failures)
        return next(iter(self._saved_failures(name)[self._failure_counts[name] :]), None)

    def succeed(self, name: str, record: Json) -> None:
        for it in self._failures:
            self._flag(it, "is_settled")
        self.keep_failures(self._begun[name])
        failures = self._saved_failures(name)
        self.records[name] = record
        self.uploading.add(name)
        if failures:
            self._set_failures(name, failures)

    def forget_value(self, name: str) -> None:
        self.records[name] = {}

    def fail(self, name: str, error: BaseException, record: Json, *, is_saved: bool) -> None:
        # The handler may try it again.
        earlier = self._begun.pop(name)
        self._failure_counts[name] += 1
        siblings = WeakSet[object](asyncio.all_tasks() - {asyncio.current_task()})
        self._failures.append(_Failure(name, error, record, is_saved, earlier, siblings))

    def follow(self, name: str | None, branch: object, handled: BaseException | None) -> None:
        """Notes that a step or a question begins. `branch` is None for the handler's own."""
        chain = self._behind(handled, with_context=True) if handled else []
        for it in self._failures:
            if it.step == name:
                continue
            self._flag(it, "is_followed")
            is_sibling = branch in it.siblings or not isinstance(branch, asyncio.Task | None)
            if it in chain or not is_sibling:
                self._flag(it, "is_handled")
            if name is None or self.records.get(name):
                self._flag(it, "is_settled")

    def keep_failures_before(self, name: str) -> None:
        # Another try of the same step is not a fallback.
        if any(not it.is_saved and it.step != name for it in self._failures):
            self.keep_failures()

    def keep_failures(self, count: int | None = None) -> None:
        for failure in self._failures[:count]:
            if not failure.is_saved:
                failure.is_saved = True
                self._set_failures(
                    failure.step, [*self._saved_failures(failure.step), failure.record]
                )

    def keep_handled_failures(self) -> None:
        """Saves the failures that another step has followed, even if that is still running."""
        self.keep_failures(max(self._begun.values(), default=0))

    def forget_failure(self, name: str, record: Json) -> None:
        self._set_failures(name, [it for it in self._saved_failures(name) if it is not record])

    def forget_uncaught(self, error: BaseException, later: BaseException | None) -> str:
        """Lets the next attempt run the steps whose failures have ended the handler.

        `later` is the RetryLater within the error, if it has one.
        Returns advice if a failure stays. Raises ReplayError if each replay would raise it again.
        """
        causes, advice = self._behind(error, with_context=False), ""
        chain = self._behind(error, with_context=True)
        retries_all = later and not (later.__cause__ or causes)
        for it in self._failures:
            if it in causes and not has_saved_type(it.error, it.record):
                raise ReplayError("a step's exception cannot be rebuilt", it.step)
            is_settled = it.record.get("is_settled")
            is_last = not (it.record.get("is_followed") or self.records.get(it.step))
            is_uncaught = it in chain and not it.record.get("is_handled")
            is_requested = (later and it in causes) or (retries_all and not is_settled)
            if is_last or is_uncaught or is_requested:
                if it.is_saved:
                    self.forget_failure(it.step, it.record)
            elif it.record.get("is_handled") and (it in chain or not is_settled):
                advice = f"raise RetryLater from the error of {it.step!r} to run it again"
                if it in causes:
                    reason = "a step has failed, and the handler has already acted on that"
                    raise ReplayError(reason, advice, text_of(error)) from error
        return advice

    def _flag(self, failure: _Failure, flag: str) -> None:
        if flag not in failure.record:
            failure.record[flag] = True
            if failure.is_saved:
                self._set_failures(failure.step, self._saved_failures(failure.step))

    def _behind(self, error: BaseException, *, with_context: bool) -> list[_Failure]:
        """Returns the failures among an error and its causes."""
        causes, found = [(error, 0)], []
        for cause, start in causes:
            failures = [it for it in self._failures[start:] if it.error is cause]
            found += failures
            # A failed step may be the fallback of any failure before it.
            earlier = min((it.earlier for it in failures), default=start)
            members = cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
            context = cause.__context__ if with_context else None
            for each in (cause.__cause__, context, *members):
                if each is not None and not any(each is it for it, _ in causes):
                    causes.append((each, earlier))
        return found

    def _saved_failures(self, name: str) -> list[Json]:
        saved = self.records.get(_FAILURES_PREFIX + name, {})
        if self.records.get(name) and not saved.get("has_value"):
            # Version 0.4 has run the step again, and continued with its result.
            return []
        return list(saved.get("failures", ()))

    def _set_failures(self, name: str, failures: list[Json]) -> None:
        record = {"failures": failures, "has_value": bool(self.records.get(name))}
        self.records[_FAILURES_PREFIX + name] = record if failures else {}
        self.unsent.add(_FAILURES_PREFIX + name)
