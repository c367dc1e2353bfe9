"""Sends a job's answer in batches, and cuts it at its size limit."""

import asyncio

from ._appends import WAITING_CHARS_MAX, Appends
from ._errors import NOT_STREAMING, AccordError
from ._json import Json, dumps
from ._lease import Lease
from ._parts import Piece

# Each append is a durable write, so a model's tokens are joined for this long.
_BATCH_S = 0.05
# Only one append is in flight, so each is large. Even with escapes, it fits a request of 64 KiB.
_APPEND_CHARS_MAX = 8192
_STREAM_BYTES_MAX = 1 << 20
_PARTS_MAX = 4096
# Stands for the size of an answer of which the cluster has refused an append.
_REFUSED = -1
_CUT_MARK = " … (cut off)"
_CUT_MARK_BYTES = len(_CUT_MARK.encode())


class AnswerWriter:
    def __init__(self, lease: Lease, request: Json, stored_bytes: int | None) -> None:
        self._bytes_max: int = request.get("answer_bytes_max", _STREAM_BYTES_MAX)
        # A webhook's request does not say. A refused append then shows the limit.
        self.is_streamed: bool = request.get("reply", "stream") == "stream"
        # True if the cluster has refused text, so the mark does not fit either.
        self.lacks_mark = stored_bytes == _REFUSED
        self._stored_bytes = stored_bytes
        self._bytes = stored_bytes or 0
        self._pieces: list[str] = []
        # The last version of each part, including those that an earlier run has written.
        self.parts: dict[str, Json] = {}
        self._must_restart = False
        # The text in the last bytes of the answer, which the mark may still replace.
        self._tail = ""
        self._lease = lease
        self._appends = Appends(_APPEND_CHARS_MAX)
        self._error: AccordError | None = None
        self._sending: asyncio.Task[None] | None = None

    @property
    def size(self) -> int | None:
        """The bytes written in this attempt, if they are known."""
        if self.lacks_mark:
            return _REFUSED
        return None if self._stored_bytes is None else self._bytes

    @property
    def is_cut(self) -> bool:
        return self._bytes > self._bytes_max

    @property
    def text(self) -> str | None:
        """The whole answer, unless an earlier run has written some of it."""
        return "".join(self._pieces) if self._stored_bytes == 0 else None

    async def write(self, piece: Piece) -> None:
        """Queues text or a part. It waits only while the queue is full."""
        if self._appends.waiting_chars >= WAITING_CHARS_MAX or self._error:
            await self._drain()
        if self.is_cut or self.lacks_mark:
            return
        if isinstance(piece, dict):
            self._write_part(piece)
            return
        head = _prefix(piece, self._bytes_max - _CUT_MARK_BYTES - self._bytes)
        self._pieces.append(piece)
        self._bytes += len(piece.encode())
        self._tail = _CUT_MARK if self.is_cut else self._tail + piece[len(head) :]
        self._queue(head)

    async def replace(self, text: str) -> None:
        """Writes a flushed answer again, with its parts and this text."""
        parts, self.parts, self._pieces = self.parts, {}, []
        self._bytes = self._stored_bytes = 0
        self._must_restart, self.lacks_mark = True, False
        self.count_from(self._appends.acknowledged)
        for part in parts.values():
            await self.write(part)
        await self.write(text)

    def count_from(self, index: int) -> None:
        self._appends = Appends(_APPEND_CHARS_MAX)
        self._appends.acknowledged = index

    async def flush(self) -> None:
        """Waits until all written text is durable."""
        self._queue(self._tail)
        self._tail = ""
        await self._drain()

    def close(self) -> None:
        if self._sending:
            self._sending.cancel()

    def _write_part(self, part: Json) -> None:
        old = self.parts.get(part["id"])
        self._bytes += len(dumps(part).encode()) - (len(dumps(old).encode()) if old else 0)
        has_room = old or len(self.parts) < _PARTS_MAX
        if has_room and self._bytes <= self._bytes_max - _CUT_MARK_BYTES:
            self._queue(self._tail)
            self._queue(part)
            self._tail, self.parts[part["id"]] = "", part
        else:
            self._tail, self._bytes = _CUT_MARK, self._bytes_max + 1

    def _queue(self, piece: Piece) -> None:
        if piece and not self.lacks_mark:
            self._appends.add(piece)
            if self._sending is None or self._sending.done():
                self._sending = asyncio.create_task(self._send())

    async def _drain(self) -> None:
        if self._sending:
            await asyncio.wait([self._sending])
        if self._error:
            raise self._error

    async def _send(self) -> None:
        loop = asyncio.get_running_loop()
        while append := self._appends.take():
            has_backlog, next_at = self._appends.waiting_chars, loop.time() + _BATCH_S
            body = {name: value for name, value in append.items() if name != "end"}
            body |= {"restart": True} if self._must_restart else {}
            try:
                await self._lease.act("append", body)
            except AccordError as error:
                self._appends.rewind(may_be_stored=False)
                # A cluster with a low size limit rejects joined text.
                if error.status == 413 and self._appends.split():
                    continue
                cannot_restart = self._must_restart and error.problem == NOT_STREAMING
                self.lacks_mark = error.status == 413 or cannot_restart
                self._error = None if self.lacks_mark else error
                return
            self._appends.acknowledge(append["index"])
            self._must_restart = False
            if not has_backlog:
                await asyncio.sleep(next_at - loop.time())


def cut(text: str, bytes_max: int) -> str:
    return _prefix(text, bytes_max - _CUT_MARK_BYTES) + _CUT_MARK


def _prefix(text: str, bytes_max: int) -> str:
    return text.encode()[: max(bytes_max, 0)].decode(errors="ignore")
