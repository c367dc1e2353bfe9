"""Writes a streamed message.

Each stream has a publish-only socket. Unlike a join, that needs no right to read, and the node
answers its frames in order.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

from ._appends import WAITING_CHARS_MAX, Appends
from ._errors import (
    ERA_CHANGED,
    NOT_STREAMING,
    AccordError,
    ClosedError,
    EraChangedError,
    StreamEndedError,
    UnavailableError,
    from_frame,
)
from ._http import Http
from ._json import Json, dumps
from ._models import Message
from ._parts import Piece, copy_part
from ._reader import LoopBound
from ._retry import Retry
from ._wire import Wire, connect, receive

# Keeps one stream at half the default rate limit of 200 appends a second.
_APPEND_INTERVAL_S = 0.01
# Each empty append is a durable write, and a model may send many empty tokens a second.
_EMPTY_APPEND_INTERVAL_S = 1.0
# Bounds each step of the cleanup after an exception. The node ends an idle stream in any case.
_CLEANUP_S_MAX = 5.0


class AsyncStream(LoopBound):
    """An open streamed message, from `AsyncChannel.stream`."""

    def __init__(
        self,
        http: Http,
        path: str,
        message: Message,
        era: str | None,
        stop: Callable[[], Awaitable[Message]],
    ) -> None:
        super().__init__()
        self.id = message.id
        self.seq = message.seq
        # True once the message is known to have been stopped or deleted.
        self.interrupted = False
        self._http = http
        self._path = path
        self._era = era
        self._stop = stop
        self._appends = Appends()
        self._queued_at = time.monotonic()
        self._error: Exception | None = None
        self._is_stopped = False
        self._changed = asyncio.Event()
        self._retry = Retry(http.nodes, http.tokens)
        self._last_error = AccordError("no answer")
        # Runs while text is unacknowledged, and restarts with each acknowledgement.
        self._deadline: asyncio.TimerHandle | None = None
        self._task = asyncio.create_task(self._run())
        http.on_close.add(self._close)

    async def write(self, text: str) -> None:
        """Queues text. It waits only while the queue is full.

        Raises StreamEndedError once the message was stopped or deleted. While there is no text,
        write "" to detect that and to keep the message open.
        """
        text.encode()  # Rejects a lone surrogate here, where the caller can see the cause.
        await self._queue(text)

    async def part(self, part: Mapping[str, Any]) -> None:
        """Queues a part after the text so far, or in the place of an earlier one with its `id`."""
        await self._queue(copy_part(part))

    async def _queue(self, piece: Piece) -> None:
        await self._wait(lambda: self._appends.waiting_chars < WAITING_CHARS_MAX)
        if self._error:
            raise self._error
        if self._appends.is_ending or self._is_stopped:
            raise StreamEndedError("the stream has ended")
        now = time.monotonic()
        if piece or now - self._queued_at >= _EMPTY_APPEND_INTERVAL_S:
            self._queued_at = now
            self._appends.add(piece)
            self._notify()
        # Lets the text go out even if the caller awaits nothing else.
        await asyncio.sleep(0)

    async def flush(self) -> None:
        """Waits until all written text is durable."""
        await self._wait(lambda: self._appends.is_flushed)

    async def end(self) -> None:
        """Completes the message, and waits until it is durable. The end of the block does this."""
        self._check_loop()
        if not self._is_stopped:
            self._appends.is_ending = True
            self._notify()
            await self.flush()

    async def stop(self) -> Message:
        """Ends the message as interrupted, with the text written so far."""
        self._check_loop()
        self._is_stopped = True
        with suppress(StreamEndedError):
            await self.flush()
        stopped = await self._stop()
        self.interrupted |= stopped.interrupted
        return stopped

    async def _exit(self, error: BaseException | None) -> bool:
        """Ends the block. Returns True if `error` only reports that someone stopped the message."""
        try:
            if error is None:
                with suppress(StreamEndedError):
                    await self.end()
        finally:
            try:
                has_ended = self._appends.is_ending and self._appends.is_flushed
                if not (has_ended or self.interrupted):
                    await self._abort()
            finally:
                await self._close()
        return isinstance(error, StreamEndedError) and error is self._error

    async def _abort(self) -> None:
        """Like `stop`, but bounded, and it hides no exception of the caller."""
        self._is_stopped = True
        for step in (self.flush, self._stop):
            with suppress(AccordError, TimeoutError):
                await asyncio.wait_for(step(), _CLEANUP_S_MAX)

    async def _close(self) -> None:
        self._http.on_close.discard(self._close)
        self._fail(ClosedError("the stream is closed"))
        await asyncio.wait([self._task])

    def _fail(self, error: Exception) -> None:
        if self._error is None:
            self._error = error
            self._task.cancel()
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        if self._appends.is_flushed or self._error:
            self._clear_deadline()
        elif self._deadline is None and self._http.timeout:
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_later(self._http.timeout, self._time_out)

    def _clear_deadline(self) -> None:
        if self._deadline:
            self._deadline.cancel()
            self._deadline = None

    def _time_out(self) -> None:
        last = self._last_error
        detail = f"gave up after {self._http.timeout} s: {last}"
        self._fail(UnavailableError(detail, last.status, last.problem))

    async def _wait(self, is_met: Callable[[], object]) -> None:
        self._check_loop()
        while not is_met():
            if self._error:
                raise self._error
            self._changed.clear()
            await self._changed.wait()

    async def _run(self) -> None:
        try:
            while True:
                await self._wait(lambda: not self._appends.is_flushed)
                url, token = self._http.nodes.current, None
                try:
                    token = await self._http.tokens.get()
                    async with connect(self._http, url, self._path, token) as socket:
                        await self._serve(socket, url, token)
                except AccordError as error:
                    self._last_error = error
                    self._appends.rewind(may_be_stored=True)
                    await asyncio.sleep(self._retry.delay(error, url, token))
        except Exception as error:
            # Also an unexpected one: the writer must not wait for a task that has ended.
            self._fail(error)

    async def _serve(self, socket: Wire, url: str, token: str | None) -> None:
        """Ends only by raising what ended the connection."""
        hello = await receive(socket, "hello")
        if self._era and hello.get("era", self._era) != self._era:
            raise EraChangedError("the channel was recovered", 410, ERA_CHANGED)
        while True:
            error = self._last_error = await self._send_until_rejected(socket)
            self._appends.rewind(may_be_stored=False)
            if error.status == 429:
                await asyncio.sleep(self._retry.delay(error, url, token))
            # A cluster with a low size limit rejects joined text.
            elif not (error.status == 400 and self._appends.split()):
                raise error

    async def _send_until_rejected(self, socket: Wire) -> AccordError:
        """Returns the first rejection, after every append behind it has been answered too."""
        try:
            async with asyncio.TaskGroup() as tasks:
                sending = tasks.create_task(self._send(socket))
                while (answer := await self._receive_answer(socket))["type"] == "ack":
                    self._acknowledge(answer)
                sending.cancel()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        error = from_frame(answer)
        if error.problem in (NOT_STREAMING, "/problems/message-deleted"):
            self.interrupted = True
            raise StreamEndedError(str(error), error.status, error.problem)
        if error.status == 400 and '"text" is missing' in str(error):
            raise AccordError("the node is too old for parts", 501) from error
        if error.status not in (400, 429):
            raise error
        for _ in range(self._appends.in_flight - 1):
            if (answer := await receive(socket, "ack", "error"))["type"] == "ack":
                self._acknowledge(answer)
        return error

    async def _send(self, socket: Wire) -> None:
        while True:
            while append := self._appends.take():
                frame = {"type": "append", "seq": self.seq, **append}
                self._changed.set()
                await socket.send(dumps(frame))
                if not self._appends.waiting_chars:
                    await asyncio.sleep(_APPEND_INTERVAL_S)
            self._changed.clear()
            await self._changed.wait()

    async def _receive_answer(self, socket: Wire) -> Json:
        await self._wait(lambda: self._appends.in_flight)
        return await receive(socket, "ack", "error")

    def _acknowledge(self, ack: Json) -> None:
        self._appends.acknowledge(ack["index"])
        self._retry = Retry(self._http.nodes, self._http.tokens)
        self._clear_deadline()
        self._notify()
