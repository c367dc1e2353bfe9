"""The newest messages of a channel in their current form. No I/O."""

from collections import OrderedDict
from collections.abc import Iterable

from ._changes import Change, Trimmed
from ._models import Message


class Timeline:
    def __init__(self, messages: Iterable[Message], keep: int) -> None:
        self._messages = OrderedDict[int, Message]()
        self._keep = keep
        for message in messages:
            self.apply(message)

    def messages(self) -> list[Message]:
        return list(self._messages.values())

    def get(self, seq: int) -> Message | None:
        return self._messages.get(seq)

    def apply(self, event: Message | Change) -> bool:
        """Returns False for a change that its message already includes."""
        match event:
            case Message():
                if event.thread is not None and (root := self.get(event.thread)):
                    self._messages[root.seq] = root.apply(event)
                self._messages[event.seq] = event
                if len(self._messages) > self._keep:
                    self._messages.popitem(last=False)
            case Trimmed():
                while self._messages and next(iter(self._messages)) < event.oldest:
                    self._messages.popitem(last=False)
            case _ if before := self.get(event.seq):
                after = self._messages[event.seq] = before.apply(event)
                return after is not before
        return True
