"""The stored form of a job's finished steps and waits. No I/O.

Workers of version 0.5 may share the queue. They copy `steps` and `answers` into their checkpoints
and drop unknown members, so everything newer is in one reserved entry of `steps`.
"""

from ._errors import ReplayError
from ._json import Json, without_none
from ._steps import Steps
from ._waits import Wait, Waits, digest

_VERSION = 1
_RESERVED_STEP = "\0accord"
_STEP_NAME_BYTES_MAX = 1024


def has_level_12(request: Json) -> bool:
    """Returns whether the cluster has separate steps, `release` and the fields of that level."""
    return "command_revision" in request


class Checkpoint:
    def __init__(self, request: Json, *, allow_edits: bool) -> None:
        saved = self._stored = request.get("checkpoint")
        if saved is None:
            saved = {"version": _VERSION, "steps": {}, "answers": [], "wait_attempt": 0}
        elif not isinstance(saved, dict) or saved.get("version") != _VERSION:
            raise ReplayError("the job's checkpoint was written by another program")
        inline, separate = dict(saved["steps"]), request.get("steps", {})
        extra = inline.pop(_RESERVED_STEP, {})
        self.steps = Steps(separate | inline)
        self._inline = {name for name, it in inline.items() if separate.get(name) != it}
        self._has_level_12 = has_level_12(request)

        answers = list(saved["answers"])
        if waiting := saved.get("waiting"):
            answers.append(request.get("input") if waiting == "reply" else None)
        self.waits = Waits(extra.get("waits", []), answers)
        self._attempt: int = request["attempt"]
        # The attempt whose answer has the text up to the last wait, or 0.
        self._wait_attempt: int = saved["wait_attempt"]
        # The size of that text, which an earlier version does not record.
        is_known = len(extra.get("waits", [])) == len(answers)
        self.text_bytes: int | None = extra.get("text_bytes") if is_known else None
        self.lacks_text: bool = extra.get("lacks_text", False)
        if self._wait_attempt != self._attempt:
            self.text_bytes, self.lacks_text = 0, False
        # The handler's result, if its run could not store it.
        self.result: Json | None = extra.get("result")

        command = request["command"]
        content = digest([request["job"], command["message"], command.get("data")])
        self._command = request.get("command_revision", content)
        # An earlier version records none, so any edit may have come after its steps.
        unedited = 0 if self._has_level_12 else content
        is_edited = extra.get("command", unedited) not in (self._command, content)
        has_progress = answers or self.result or any(self.steps.records.values())
        if is_edited and has_progress and not allow_edits:
            raise ReplayError("the command was edited after work on it had begun")

    @property
    def is_text_stored(self) -> bool:
        """True while the handler repeats code whose text is already in this attempt's answer."""
        return self._wait_attempt == self._attempt and self.waits.is_replaying

    def changes(self, *names: str) -> Json:
        """Returns the fields of an action that saves these steps and all other changes."""
        body = self._body(names, {})
        if body["checkpoint"] == self._stored:
            del body["checkpoint"]
        else:
            self._stored = None
        return body

    def acknowledge(self, body: Json) -> None:
        self._stored = body.get("checkpoint", self._stored)
        sent = body.get("steps", {}) | body.get("checkpoint", {}).get("steps", {})
        self.steps.unsent -= {
            name for name, it in sent.items() if self.steps.records.get(name) is it
        }

    def for_wait(self, wait: Wait, text_bytes: int | None, *, is_question: bool) -> Json:
        self.steps.keep_failures()
        if not self.is_text_stored:
            for each in self.waits.finished:
                each.is_skipped = not each.is_passed
        waits = [it.to_json() for it in (*self.waits.finished, wait)]
        extra = {"waits": waits, "text_bytes": text_bytes, "lacks_text": self.lacks_text}
        body = self._body((), extra)
        waiting = "reply" if is_question else "time"
        body["checkpoint"] |= {"wait_attempt": self._attempt, "waiting": waiting}
        return body

    def for_release(self, result: Json | None = None) -> Json:
        self.steps.keep_handled_failures()
        body = self._body(tuple(self.steps.uploading), without_none(result=result))
        body["checkpoint"]["wait_attempt"] = 0
        return body

    def _body(self, names: tuple[str, ...], extra: Json) -> Json:
        records, changed = self.steps.records, self.steps.unsent.union(names)
        for name in changed:
            if not (self._has_level_12 and 0 < len(name.encode()) <= _STEP_NAME_BYTES_MAX):
                self._inline.add(name)
        waits = [it.to_json() for it in self.waits.finished]
        reserved = {"command": self._command, "waits": waits} | extra
        checkpoint = {
            "version": _VERSION,
            "steps": {name: records[name] for name in self._inline} | {_RESERVED_STEP: reserved},
            "steps_in": "steps",
            "answers": [it.answer for it in self.waits.finished],
            "wait_attempt": self._wait_attempt,
        }
        separate = {name: records[name] for name in changed - self._inline}
        return without_none(checkpoint=checkpoint, steps=separate or None)
