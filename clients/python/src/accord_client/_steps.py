"""The saved steps of a job, and the changes that the cluster does not have yet. No I/O.

A step's record has its `value` and streamed `text`. Its earlier `failures` are in another
record, because version 0.5 expects a value under the step's name. A failure is saved before the
next step or wait, which may be its fallback. It is removed if it ends the handler after all.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass

from ._errors import ReplayError
from ._failures import has_saved_type
from ._json import Json

_FAILURES_PREFIX = "\0failures:"


@dataclass
class _Failure:
    step: str
    error: BaseException
    record: Json
    is_saved: bool
    # The number of failures before its step began.
    earlier: int
    task: asyncio.Task[object] | None

    def note_wrapper(self) -> None:
        """Notes an exception that has ended the task before a fallback could begin in it."""
        if self.task and self.task.done() and not self.task.cancelled():
            wrapper = self.task.exception()
            if wrapper is not None and wrapper.__context__ is self.error:
                self.record["wrapper"] = type(wrapper).__name__


class Steps:
    def __init__(self, records: dict[str, Json]) -> None:
        # A record is replaced, and never changed in place.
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
        self._failures.append(
            _Failure(name, error, record, is_saved, earlier, asyncio.current_task())
        )

    def keep_failures_before(self, name: str) -> None:
        # Another try of the same step is not a fallback.
        if any(not it.is_saved and it.step != name for it in self._failures):
            self.keep_failures()

    def keep_failures(self, count: int | None = None) -> None:
        for failure in self._failures[:count]:
            if not failure.is_saved:
                failure.is_saved = True
                failure.note_wrapper()
                self._set_failures(
                    failure.step, [*self._saved_failures(failure.step), failure.record]
                )

    def keep_handled_failures(self) -> None:
        """Saves the failures that another step has followed, even if that is still running."""
        self.keep_failures(max(self._begun.values(), default=0))

    def forget_failure(self, name: str, record: Json) -> None:
        self._set_failures(name, [it for it in self._saved_failures(name) if it is not record])

    def forget_uncaught(self, error: BaseException) -> None:
        """Lets the next attempt run the steps whose failures have ended the handler."""
        causes = [(error, 0)]
        for cause, start in causes:
            failures = [it for it in self._failures[start:] if it.error is cause]
            for failure in failures:
                if not has_saved_type(cause, failure.record):
                    raise ReplayError("a step's exception cannot be rebuilt", failure.step)
                if failure.is_saved:
                    self.forget_failure(failure.step, failure.record)
            # A failed step may be the fallback of any failure before it.
            earlier = min((it.earlier for it in failures), default=start)
            members = cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
            for each in (cause.__cause__, self._wrapped_by(cause), *members):
                if each is not None and not any(each is it for it, _ in causes):
                    causes.append((each, earlier))

    def _wrapped_by(self, error: BaseException) -> BaseException | None:
        """Returns the error's context, unless a fallback may have run between the two."""
        for it in self._failures:
            if it.error is error.__context__ and it.record.get("wrapper") == type(error).__name__:
                return it.error
        return None

    def _saved_failures(self, name: str) -> list[Json]:
        saved = self.records.get(_FAILURES_PREFIX + name, {})
        if self.records.get(name) and not saved.get("has_value"):
            # Version 0.5 has run the step again, and continued with its result.
            return []
        return list(saved.get("failures", ()))

    def _set_failures(self, name: str, failures: list[Json]) -> None:
        record = {"failures": failures, "has_value": bool(self.records.get(name))}
        self.records[_FAILURES_PREFIX + name] = record if failures else {}
        self.unsent.add(_FAILURES_PREFIX + name)
