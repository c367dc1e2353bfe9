"""The newest messages of a channel or a thread in their current form. No I/O."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence

from ._changes import Change, Deleted, Trimmed
from ._models import Message


class Timeline:
    def __init__(self, messages: Iterable[Message], keep: int) -> None:
        self._messages = OrderedDict[int, Message]()
        self.keep = keep
        for message in messages:
            self.apply(message)

    @property
    def first_seq(self) -> int | None:
        return next(iter(self._messages), None)

    def messages(self) -> list[Message]:
        return list(self._messages.values())

    def get(self, seq: int) -> Message | None:
        return self._messages.get(seq)

    def prepend(self, older: Sequence[Message]) -> None:
        for message in reversed(older):
            self._messages[message.seq] = message
            self._messages.move_to_end(message.seq, last=False)

    def apply(self, event: Message | Change) -> bool:
        """Returns False for a change that its message already includes."""
        thread = event.thread if isinstance(event, Message | Deleted) else None
        if root := self._messages.get(thread or 0):
            self._messages[root.seq] = root.apply(event)
        match event:
            case Message():
                self._messages[event.seq] = event
                while len(self._messages) > self.keep:
                    self._messages.popitem(last=False)
            case Trimmed():
                while self._messages and next(iter(self._messages)) < event.oldest:
                    self._messages.popitem(last=False)
            case _ if before := self.get(event.seq):
                after = self._messages[event.seq] = before.apply(event)
                return after is not before or root is not self._messages.get(thread or 0)
        return True


class ThreadTimeline(Timeline):
    """A root, unless it is trimmed, and its newest replies."""

    def __init__(self, seq: int, messages: Sequence[Message], keep: int) -> None:
        self._seq = self.last_seq = seq
        self._root = next((message for message in messages if message.seq == seq), None)
        super().__init__([message for message in messages if message.seq != seq], keep)

    def messages(self) -> list[Message]:
        return ([self._root] if self._root else []) + super().messages()

    def get(self, seq: int) -> Message | None:
        return self._root if seq == self._seq else super().get(seq)

    def apply(self, event: Message | Change) -> bool:
        """Also returns False for an event outside the thread, and for a reply that it has."""
        if isinstance(event, Trimmed):
            count = len(self.messages())
            if self._seq < event.oldest:
                self._root = None
            super().apply(event)
            return 0 < len(self.messages()) < count
        before, self._root = self._root, self._root.apply(event) if self._root else None
        if isinstance(event, Message):
            if event.thread != self._seq or event.seq <= self.last_seq:
                return False
            self.last_seq = event.seq
            self._messages[event.seq] = event
            if len(self._messages) > self.keep:
                self._messages.popitem(last=False)
            return True
        if event.seq not in self._messages:
            return self._root is not before
        return super().apply(event)
