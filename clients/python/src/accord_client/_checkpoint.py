"""The stored form of a job's finished steps and waits. No I/O.

Workers of version 0.4 may share the queue. They copy `steps` and `answers` into their checkpoints
and drop unknown members, so everything newer is in one reserved entry of `steps`.
"""

from contextlib import suppress

from ._errors import CommandEditedError, ReplayError
from ._json import Json, without_none
from ._steps import Steps
from ._waits import Wait, Waits, digest

_VERSION = 1
_RESERVED_STEP = "\0accord"
_STEP_NAME_BYTES_MAX = 1024


def has_level_12(request: Json) -> bool:
    """Returns whether the cluster has separate steps, `release` and the fields of that level."""
    return "command_revision" in request


def command_of(request: Json) -> tuple[object, str]:
    """Returns the command's revision and its hash. The hash replaces a missing revision."""
    command = request["command"]
    content = digest([request["job"], command["message"], command.get("data")])
    return request.get("command_revision", content), content


def hold_of(request: Json) -> str | None:
    """Returns the token of the held run that this claim directly follows."""
    with suppress(KeyError, TypeError):
        saved = request["checkpoint"]
        token, *place = saved["steps"][_RESERVED_STEP]["hold"]
        if saved["waiting"] and place == [request["attempt"], len(saved["answers"])]:
            return str(token)
    return None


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
        is_known = len(extra.get("waits", [])) == len(self.waits.finished)
        self.text_bytes: int | None = extra.get("text_bytes") if is_known else None
        self.lacks_text: bool = extra.get("lacks_text", False)
        if self._wait_attempt != self._attempt:
            self.text_bytes, self.lacks_text = 0, False

        self._command, content = command_of(request)
        # An earlier version records none, so any edit may have come after its steps.
        unedited = 0 if self._has_level_12 else content
        is_edited = extra.get("command", unedited) not in (self._command, content)
        has_progress = self.waits.finished or any(self.steps.records.values())
        if is_edited and has_progress and not allow_edits:
            raise CommandEditedError("the command was edited after work on it had begun")

    @property
    def is_text_stored(self) -> bool:
        """True while the handler repeats code whose text is already in this attempt's answer."""
        return self._wait_attempt == self._attempt and self.waits.is_replaying

    def changes(self, *names: str) -> Json:
        """Returns the fields of an action that saves these steps and all other changes."""
        body = self._body(names, {})
        if body["checkpoint"] == self._stored and not self.steps.unsent & self._inline:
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

    def begin_hold(self) -> None:
        """Stops skipping text, because the run may never pass some waits."""
        self._wait_attempt = 0

    def for_wait(
        self, wait: Wait, text_bytes: int | None, hold: str | None, *, is_question: bool
    ) -> Json:
        self.steps.keep_failures()
        self._stored, is_text_stored = None, self.is_text_stored
        for each in self.waits.finished:
            each.is_unused = not each.is_passed
            each.is_skipped = each.is_skipped if is_text_stored else each.is_unused
        waits = [it.to_json() for it in (*self.waits.finished, wait)]
        extra: Json = {"waits": waits, "text_bytes": text_bytes, "lacks_text": self.lacks_text}
        if hold:
            extra["hold"] = [hold, self._attempt, len(self.waits.answers)]
        body = self._body((), extra)
        waiting = "reply" if is_question else "time"
        body["checkpoint"] |= {"wait_attempt": self._attempt, "waiting": waiting}
        return body

    def for_release(self) -> Json:
        self.steps.keep_handled_failures()
        body = self._body(tuple(self.steps.uploading), {})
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
            "answers": self.waits.answers,
            "wait_attempt": self._wait_attempt,
        }
        separate = {name: records[name] for name in changed - self._inline}
        return without_none(checkpoint=checkpoint, steps=separate or None)
