"""Sends the text of a job's answer in batches."""

import asyncio

from ._appends import WAITING_CHARS_MAX, Appends
from ._errors import AccordError
from ._lease import Lease

# Each append is a durable write, so a model's tokens are joined for this long.
_BATCH_S = 0.05


class AnswerWriter:
    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._appends = Appends()
        self._error: AccordError | None = None
        self._sending: asyncio.Task[None] | None = None

    async def write(self, text: str) -> None:
        """Queues text. It waits only while the queue is full."""
        if len(self._appends.waiting) >= WAITING_CHARS_MAX or self._error:
            await self.flush()
        if text:
            self._appends.add(text)
            if self._sending is None or self._sending.done():
                self._sending = asyncio.create_task(self._send())

    async def flush(self) -> None:
        """Waits until all written text is durable."""
        if self._sending:
            await asyncio.wait([self._sending])
        if self._error:
            raise self._error

    def close(self) -> None:
        if self._sending:
            self._sending.cancel()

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
                self._error = error
                return
            self._appends.acknowledge(append["index"])
            if not has_backlog:
                await asyncio.sleep(next_at - loop.time())
