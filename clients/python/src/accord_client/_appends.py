"""The content of a streamed message that the cluster has not acknowledged yet. No I/O.

Text gets its index when it is first sent, and an index that may be stored never gets other text.
The cluster ignores a repeated append, so resending stores each append exactly once.
"""

from collections import deque

from ._json import Json, dumps
from ._parts import Piece

# Text that arrives while this many appends are unacknowledged is joined into larger ones.
IN_FLIGHT_MAX = 8
# A writer waits while this much content has no index.
WAITING_CHARS_MAX = 1 << 16
# At most 8 KiB of UTF-8, half the default size limit.
_APPEND_CHARS_MAX = 2048


class Appends:
    def __init__(self, chars_max: int = _APPEND_CHARS_MAX) -> None:
        # The number of acknowledged appends, which is the index of the first in `_unacked`.
        self.acknowledged = 0
        self.in_flight = 0
        self.waiting_chars = 0
        self._waiting = deque[Piece]()
        self.is_ending = False
        self._unacked = deque[Json]()
        self._has_end = False
        self._chars_max = chars_max
        # An append below this index was sent without an answer, so it may be stored.
        self._unanswered_below = 0

    @property
    def is_flushed(self) -> bool:
        return not (self._waiting or self._unacked) and self.is_ending == self._has_end

    def add(self, piece: Piece) -> None:
        """Empty text becomes an append only if no other append awaits an answer."""
        if not piece:
            if self.is_flushed:
                self._unacked.append({"index": self.acknowledged, "text": "", "end": False})
            return
        last = self._waiting[-1] if self._waiting else None
        self.waiting_chars += _chars(piece)
        if isinstance(last, str) and isinstance(piece, str):
            self._waiting[-1] = last + piece
        elif isinstance(last, dict) and isinstance(piece, dict) and last["id"] == piece["id"]:
            self.waiting_chars -= _chars(last)
            self._waiting[-1] = piece
        else:
            self._waiting.append(piece)

    def take(self) -> Json | None:
        """Returns the next append to send, if there is one and the window has room."""
        if self.in_flight == len(self._unacked):
            has_news = self._waiting or self.is_ending != self._has_end
            if self.in_flight >= IN_FLIGHT_MAX or not has_news:
                return None
            index = self.acknowledged + len(self._unacked)
            self._unacked.append({"index": index} | self._next_content())
        self.in_flight += 1
        return self._unacked[self.in_flight - 1]

    def acknowledge(self, index: int) -> None:
        """Appends are stored in order, so an acknowledgement covers all earlier ones."""
        while self._unacked and self.acknowledged <= index:
            self._unacked.popleft()
            self.acknowledged += 1
            self.in_flight = max(self.in_flight - 1, 0)

    def rewind(self, *, may_be_stored: bool) -> None:
        """Sends the unacknowledged appends again."""
        self.in_flight = 0
        if may_be_stored:
            self._unanswered_below = self.acknowledged + len(self._unacked)

    def split(self) -> bool:
        """Halves the size of appends after the first was rejected. Returns False if it cannot."""
        chars = len(self._unacked[0].get("text", "")) if self._unacked else 0
        if chars < 2 or self.acknowledged < self._unanswered_below:
            return False
        self._chars_max = chars // 2
        pieces = [it.get("part") or it["text"] for it in self._unacked]
        self._waiting.extendleft(filter(None, reversed(pieces)))
        self.waiting_chars += sum(map(_chars, pieces))
        self._unacked.clear()
        self._has_end = False
        return True

    def _next_content(self) -> Json:
        piece = self._waiting.popleft() if self._waiting else ""
        if isinstance(piece, str) and len(piece) > self._chars_max:
            self._waiting.appendleft(piece[self._chars_max :])
            piece = piece[: self._chars_max]
        self.waiting_chars -= _chars(piece)
        if isinstance(piece, dict):
            # Without `text`, an older node rejects the append instead of ignoring its part.
            return {"part": piece}
        self._has_end = self.is_ending and not self._waiting
        return {"text": piece, "end": self._has_end}


def _chars(piece: Piece) -> int:
    return len(piece if isinstance(piece, str) else dumps(piece))
