"""Keeps a channel's writes in call order, and pipelines the sends among them.

A write normally gets its turn as an HTTP request, after the previous one has its answer. When
several sends wait, they go through a publish-only socket instead. Each then `follows` the previous
one, so the cluster stores none of them before its predecessor.

The socket never retries. After any failure, the unacknowledged sends return to the front of the
queue and get their turn with the same key, so a pipelined send has the errors of any other send.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice

from ._errors import AccordError, ClosedError, UnavailableError, from_frame, is_outcome_unknown
from ._http import ANSWER_S_MAX, Http
from ._json import Json, dumps
from ._logging import log
from ._wire import Wire, connect, receive

# Below a node's default limit of 100 unacknowledged writes per socket.
IN_FLIGHT_MAX = 64
# A node closes the socket after a frame above 64 KiB, by default.
POST_BYTES_MAX = 32 << 10
# Opening a socket takes about three round trips, so fewer sends are quicker as requests.
_WAITING_MIN = 4
_IDLE_S_MAX = 1.0
# The time without a socket after a failure. It doubles while sockets keep failing.
_PAUSE_S_FIRST = 0.25
_PAUSE_S_MAX = 60.0


@dataclass(eq=False)
class Post:
    """A send that may be pipelined. `path` is that of its author's socket."""

    path: str
    key: str
    fields: Json
    # The caller chose the key, so an earlier call may have stored it.
    may_be_repeat: bool
    unanswered_attempts: int = 0


@dataclass(eq=False)
class _Write:
    post: Post | None
    # The ack of a pipelined send, or None when it is the write's turn.
    answer: asyncio.Future[Json | None]
    finished: asyncio.Event = field(default_factory=asyncio.Event)


class Outbox:
    def __init__(self, http: Http) -> None:
        self._http = http
        # Each entry has a waiting caller, so the queue is as bounded as the caller's tasks.
        self._queue = deque[_Write]()
        self._arrived = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._pause_s = _PAUSE_S_FIRST
        self._paused_until = 0.0

    @asynccontextmanager
    async def turn(self, post: Post | None = None) -> AsyncIterator[Json | None]:
        """Waits until the caller may write. Yields the ack instead if the post was pipelined."""
        self._http.check_open()
        write = _Write(post, asyncio.get_running_loop().create_future())
        self._queue.append(write)
        self._arrived.set()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
            self._task.add_done_callback(self._end)
            self._http.on_close.add(self._close)
        try:
            yield await write.answer
        except AccordError as error:
            if post and post.unanswered_attempts and not error.key:
                error._set_key(post.key)
            raise
        finally:
            write.finished.set()

    async def _close(self) -> None:
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    def _end(self, task: asyncio.Task[None]) -> None:
        if task is self._task:
            self._task = None
            self._http.on_close.discard(self._close)
            while self._queue:
                if not (answer := self._queue.popleft().answer).done():
                    answer.set_exception(ClosedError("the client is closed"))

    async def _run(self) -> None:
        while self._queue:
            if path := self._pipeline_path():
                await self._try_pipeline(path)
            elif not (write := self._queue.popleft()).answer.done():
                write.answer.set_result(None)
                await write.finished.wait()

    def _pipeline_path(self) -> str | None:
        if len(self._queue) < _WAITING_MIN or time.monotonic() < self._paused_until:
            return None
        first = islice(self._queue, _WAITING_MIN)
        paths = {it.post.path if it.post and not it.answer.done() else None for it in first}
        return paths.pop() if len(paths) == 1 else None

    async def _try_pipeline(self, path: str) -> None:
        url = self._http.nodes.current
        try:
            await self._pipeline(url, path)
        except Exception as error:
            log(logging.INFO, f"{url}: {error!r}; sending one message at a time")
            is_silent = isinstance(error, UnavailableError) and error.status is None
            if is_silent or isinstance(error, TimeoutError):
                self._http.nodes.fail_over(url)
            self._paused_until = time.monotonic() + self._pause_s
            self._pause_s = min(self._pause_s * 2, _PAUSE_S_MAX)
        else:
            self._pause_s = _PAUSE_S_FIRST

    async def _pipeline(self, url: str, path: str) -> None:
        """Returns when the socket is idle, or when the next write cannot use it."""
        loop = asyncio.get_running_loop()
        answer_s = min(self._http.timeout or ANSWER_S_MAX, ANSWER_S_MAX)
        sent, rejected = deque[tuple[_Write, Post]](), list[tuple[_Write, AccordError]]()
        try:
            async with (
                asyncio.timeout(answer_s) as deadline,
                # The queue holds all answers, so the node never blocks while this side writes.
                connect(
                    self._http, url, path, await self._http.tokens.get(), 2 * IN_FLIGHT_MAX
                ) as socket,
            ):
                if "pos" not in await receive(socket, "hello"):
                    raise AccordError("the node is too old to keep the order", 501)
                while True:
                    deadline.reschedule(loop.time() + answer_s)
                    if not rejected:
                        await self._fill(socket, path, sent)
                    if sent:
                        self._settle(await receive(socket, "ack", "error"), sent, rejected)
                        continue
                    deadline.reschedule(None)
                    if rejected:
                        raise rejected[0][1]
                    if self._queue or not await self._wait_for_write():
                        return
        finally:
            self._queue.extendleft(reversed([write for write, _ in (*rejected, *sent)]))

    async def _fill(self, socket: Wire, path: str, sent: deque[tuple[_Write, Post]]) -> None:
        while self._queue and len(sent) < IN_FLIGHT_MAX:
            write, previous = self._queue[0], sent[-1][1] if sent else None
            if write.answer.done():
                self._queue.popleft()
                continue
            if write.post is None or write.post.path != path:
                return
            if previous and not _can_follow(write.post, previous, len(sent)):
                return
            sent.append((self._queue.popleft(), write.post))
            write.post.unanswered_attempts += 1
            frame = write.post.fields | {"type": "send", "nonce": write.post.key}
            await socket.send(dumps(frame | ({"follows": previous.key} if previous else {})))

    def _settle(
        self,
        answer: Json,
        sent: deque[tuple[_Write, Post]],
        rejected: list[tuple[_Write, AccordError]],
    ) -> None:
        write, post = sent[0]
        if answer.get("nonce") != post.key:
            raise AccordError(f"an answer is out of order: {answer.get('detail')}")
        if answer["type"] == "error":
            rejected.append((write, error := from_frame(answer)))
            post.unanswered_attempts -= not is_outcome_unknown(error)
        elif not write.answer.done():
            write.answer.set_result(answer)
            self._pause_s = _PAUSE_S_FIRST if len(sent) > _WAITING_MIN else self._pause_s
        sent.popleft()

    async def _wait_for_write(self) -> bool:
        self._arrived.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(_IDLE_S_MAX):
                await self._arrived.wait()
        return bool(self._queue)


def _can_follow(post: Post, previous: Post, in_flight: int) -> bool:
    if "follows" in post.fields:
        return bool(post.fields["follows"] == previous.key)
    # A repeat counts as stored even if its predecessor fails, which would break the chain.
    return not previous.may_be_repeat or in_flight == 1
