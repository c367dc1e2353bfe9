"""Sends the text of a job's answer in batches, and cuts it at the answer's size limit."""

import asyncio

from ._appends import WAITING_CHARS_MAX, Appends
from ._errors import AccordError
from ._json import Json
from ._lease import Lease

# Each append is a durable write, so a model's tokens are joined for this long.
_BATCH_S = 0.05
_STREAM_BYTES_MAX = 1 << 20
# Stands for the size of an answer of which the cluster has refused a part.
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
        # The text in the last bytes of the answer, which the mark may still replace.
        self._tail = ""
        self._lease = lease
        self._appends = Appends()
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
        """The whole answer, unless an earlier run has written a part of it."""
        return "".join(self._pieces) if self._stored_bytes == 0 else None

    async def write(self, text: str) -> None:
        """Queues text. It waits only while the queue is full."""
        if len(self._appends.waiting) >= WAITING_CHARS_MAX or self._error:
            await self._drain()
        if self.is_cut or self.lacks_mark:
            return
        head = _prefix(text, self._bytes_max - _CUT_MARK_BYTES - self._bytes)
        self._pieces.append(text)
        self._bytes += len(text.encode())
        self._tail = _CUT_MARK if self.is_cut else self._tail + text[len(head) :]
        self._queue(head)

    async def flush(self) -> None:
        """Waits until all written text is durable."""
        self._queue(self._tail)
        self._tail = ""
        await self._drain()

    def close(self) -> None:
        if self._sending:
            self._sending.cancel()

    def _queue(self, text: str) -> None:
        if text and not self.lacks_mark:
            self._appends.add(text)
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
            has_backlog, next_at = bool(self._appends.waiting), loop.time() + _BATCH_S
            try:
                await self._lease.act("append", {"index": append["index"], "text": append["text"]})
            except AccordError as error:
                self._appends.rewind(may_be_stored=False)
                # A cluster with a low size limit rejects joined text.
                if error.status == 413 and self._appends.split():
                    continue
                self.lacks_mark = error.status == 413
                self._error = None if self.lacks_mark else error
                return
            self._appends.acknowledge(append["index"])
            if not has_backlog:
                await asyncio.sleep(next_at - loop.time())


def cut(text: str, bytes_max: int) -> str:
    return _prefix(text, bytes_max - _CUT_MARK_BYTES) + _CUT_MARK


def _prefix(text: str, bytes_max: int) -> str:
    return text.encode()[: max(bytes_max, 0)].decode(errors="ignore")
