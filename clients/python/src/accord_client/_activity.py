"""The users who are typing, and the unfinished answers of agents. No I/O."""

from collections import deque
from dataclasses import replace

from ._models import AgentDelta, Answer, Message, Typing

# A little more than two of the intervals at which a page reports typing.
_TYPING_SHOWN_S = 5.0
# The number of names in presence.
_TYPISTS_MAX = 100
# The number of jobs that a channel can have.
_ANSWERS_MAX = 240


class Activity:
    def __init__(self) -> None:
        self._typed_at: dict[str, float] = {}
        # Each answer by its job, with its length in UTF-16 code units.
        self._answers: dict[str, tuple[Answer, int]] = {}
        self._answered = deque[str | None](maxlen=_ANSWERS_MAX)

    def typists(self, now: float) -> list[str]:
        return [user for user, at in self._typed_at.copy().items() if now - at < _TYPING_SHOWN_S]

    def answers(self) -> list[Answer]:
        return [answer for answer, _ in self._answers.copy().values()]

    def apply(self, event: object, now: float) -> None:
        match event:
            case Typing(username):
                self._typed_at.pop(username, None)
                self._typed_at[username] = now
                if len(self._typed_at) > _TYPISTS_MAX:
                    del self._typed_at[next(iter(self._typed_at))]
            case Message():
                self._typed_at.pop(event.username, None)
                if event.agent:
                    self._answered.append(event.reply_to)
                    self._answers.pop(event.reply_to or "", None)
            case AgentDelta() if event.job not in self._answered:
                self._apply_delta(event)

    def _apply_delta(self, delta: AgentDelta) -> None:
        """Follows the rules in docs/reference/protocol.md."""
        empty = Answer(delta.job, delta.agent, delta.attempt, ""), 0
        answer, units = self._answers.get(delta.job, empty)
        if delta.attempt < answer.attempt:
            return
        if delta.ended == "stopped":
            self._answers.pop(delta.job, None)
            return
        if delta.attempt > answer.attempt or (delta.offset == 0 and delta.text):
            answer, units = empty
        if delta.offset == units:
            answer = replace(answer, text=answer.text + delta.text)
            units += len(delta.text.encode("utf-16-le", "surrogatepass")) // 2
        self._answers[delta.job] = replace(answer, ended=answer.ended or delta.ended), units
        if len(self._answers) > _ANSWERS_MAX:
            del self._answers[next(iter(self._answers))]
