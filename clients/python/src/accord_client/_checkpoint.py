"""The record from which a handler is replayed: its finished steps and waits. No I/O.

A step is identified by its name, and a wait by its position among the handler's waits.
"""

from typing import Any

from ._errors import PermanentError
from ._json import Json

_VERSION = 1


class Checkpoint:
    def __init__(self, saved: Any, attempt: int, answer: Json | None) -> None:
        """`answer` is the asker's reply to the last wait, which may not be recorded yet."""
        if saved is None:
            saved = {"version": _VERSION, "steps": {}, "answers": [], "wait_attempt": 0}
        elif not isinstance(saved, dict) or saved.get("version") != _VERSION:
            raise PermanentError("the job's checkpoint was written by another program")
        # Each has the step's `value`, and the `text` that it has streamed.
        self.steps: dict[str, Json] = dict(saved["steps"])
        # One for each finished wait. It is None for a sleep, and for a question that timed out.
        self._answers: list[Json | None] = list(saved["answers"])
        if waiting := saved.get("waiting"):
            self._answers.append(answer if waiting == "reply" else None)
        self._attempt = attempt
        self._wait_attempt: int = saved["wait_attempt"]
        self._waits_passed = 0

    @property
    def is_text_stored(self) -> bool:
        """True while the handler repeats code whose text is already in this attempt's answer."""
        return self.has_finished_wait and self._wait_attempt == self._attempt

    @property
    def has_finished_wait(self) -> bool:
        return self._waits_passed < len(self._answers)

    def pass_wait(self) -> Json | None:
        self._waits_passed += 1
        return self._answers[self._waits_passed - 1]

    def to_json(self) -> Json:
        return {
            "version": _VERSION,
            "steps": self.steps,
            "answers": self._answers,
            "wait_attempt": self._wait_attempt,
        }

    def to_json_for_wait(self, *, is_question: bool) -> Json:
        waiting = "reply" if is_question else "time"
        return self.to_json() | {"wait_attempt": self._attempt, "waiting": waiting}
