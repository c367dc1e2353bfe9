"""The saved steps of a job, and the changes that the cluster does not have yet. No I/O.

A step's record has the `failures` of its first calls, and then its `value` and streamed `text`.
A failure is saved with the first wait or finished step that began after it, because that shows
that the handler has continued. It is removed again if it ends the handler after all.
"""

from collections import Counter
from dataclasses import dataclass

from ._errors import ReplayError, RetryLater
from ._failures import has_saved_type
from ._json import Json


@dataclass
class _Failure:
    step: str
    error: BaseException
    record: Json
    is_saved: bool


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
        self.records[name] = self.records.get(name, {}) | record
        self.uploading.add(name)

    def forget_value(self, name: str) -> None:
        failures = self._saved_failures(name)
        self.records[name] = {"failures": failures} if failures else {}

    def fail(self, name: str, error: BaseException, record: Json, *, is_saved: bool) -> None:
        # The handler may try it again.
        del self._begun[name]
        self._failure_counts[name] += 1
        self._failures.append(_Failure(name, error, record, is_saved))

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

    def forget_uncaught(self, error: BaseException) -> None:
        """Lets the next attempt run the steps whose failures have ended the handler."""
        causes = [error]
        for cause in causes:
            failures = [it for it in self._failures if it.error is cause]
            for failure in failures:
                if not has_saved_type(cause, failure.record):
                    raise ReplayError("a step's exception cannot be rebuilt", failure.step)
                if failure.is_saved:
                    self.forget_failure(failure.step, failure.record)
            # Any other context may be a failure that was handled before an unrelated one.
            context = cause.__context__ if isinstance(cause, RetryLater) and not failures else None
            members = cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
            for each in (cause.__cause__, context, *members):
                if each is not None and not any(each is it for it in causes):
                    causes.append(each)

    def _saved_failures(self, name: str) -> list[Json]:
        return list(self.records.get(name, {}).get("failures", ()))

    def _set_failures(self, name: str, failures: list[Json]) -> None:
        others = {key: it for key, it in self.records.get(name, {}).items() if key != "failures"}
        self.records[name] = others | ({"failures": failures} if failures else {})
        self.unsent.add(name)
