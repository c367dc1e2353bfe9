"""The life of one WebSocket connection: joining, reading, renewing the token, watching the node."""

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections import Counter
from contextlib import suppress

from websockets import ConnectionClosed

from ._errors import (
    EraChangedError,
    UnauthenticatedError,
    UnavailableError,
    from_frame,
    is_right_missing,
)
from ._feed import ChangeFeed, Feed, FeedOverflowError, MessageFeed
from ._http import Http
from ._json import Json, dumps, loads
from ._logging import log
from ._wire import Wire

# A silent node is pinged, and then has this long to send anything. The sum leaves time to join on
# another node before the user's presence ends, 10 s after the node's failure.
_PING_S = 3.0
_PONG_S_MAX = 4.0
# A node that is cut off from the others still answers pings, so its readiness is checked when no
# message has come for this long.
_READY_CHECK_S = 5.0
# Keeps a function that returns nearly expired tokens from being called in a tight loop.
_RENEW_S_MIN = 1.0
# Tells the refusal of a join from that of `typing`, which must not end a subscription.
_JOIN_NONCE = "join"
_LEAVE_NONCE = "leave"
# One failure may be an election, and moving to another node interrupts every subscription.
_JOIN_FAILURES_MAX = 3
# How long a full watch may delay the socket. Dropping it at once would repeat much of a replay.
_ROOM_S_MAX = 0.5
# A socket without channels is closed after this time.
_IDLE_S_MAX = 30.0


class _IdleError(Exception):
    pass


class Session(ABC):
    """Reads frames, renews the token, and checks that the node is ready."""

    def __init__(self, socket: Wire, url: str, token: str | None, http: Http) -> None:
        self.token = token
        self._socket = socket
        self._url = url
        self._http = http
        self._is_quiet = True
        self._has_readiness = False
        self._awaits_readiness = False
        self._tasks = asyncio.TaskGroup()

    @property
    def received_bytes(self) -> int:
        return self._socket.received_bytes

    async def run(self) -> None:
        """Returns when the socket is idle, or raises what ended the connection."""
        try:
            async with self._tasks:
                self._tasks.create_task(self._read())
                self._tasks.create_task(self._watch_connection())
                self._tasks.create_task(self._watch_node())
        except ExceptionGroup as group:
            if not isinstance(group.exceptions[0], _IdleError):
                raise group.exceptions[0] from None

    async def send(self, **frame: object) -> None:
        await self._socket.send(dumps(frame))

    @abstractmethod
    async def _handle(self, frame: Json) -> None: ...

    async def _read(self) -> None:
        while True:
            try:
                frame: Json = loads(await self._socket.recv())
            except RecursionError:
                # Only a signal's data can nest this deep, and signals may be dropped.
                continue
            if frame["type"] == "hello":
                self._has_readiness = "readiness" in frame.get("features", ())
            if frame["type"] == "pong":
                self._awaits_readiness = False
                if frame.get("ready") is False:
                    raise UnavailableError("the node cannot serve requests")
            elif frame["type"] == "expiring" and self._http.tokens.can_renew:
                self._tasks.create_task(self._renew_token(frame["in_ms"] / 1000))
            else:
                await self._handle(frame)

    async def _renew_token(self, remaining_s: float) -> None:
        """Offers one token. The node repeats `expiring` if that gains no time."""
        # This ends at the latest when the node closes the socket of the expired token.
        while True:
            remaining_s /= 2
            await asyncio.sleep(max(remaining_s, _RENEW_S_MIN))
            self._http.tokens.discard(self.token)
            with suppress(UnavailableError):
                self.token = await self._http.tokens.get()
                await self.send(type="auth", token=self.token)
                return

    async def _watch_connection(self) -> None:
        socket = self._socket
        # The reader reports a closed socket, after the frames that are still queued.
        with suppress(ConnectionClosed):
            while True:
                before = socket.received_at
                await asyncio.sleep(before + _PING_S - time.monotonic())
                if socket.received_at != before:
                    continue
                # A socket whose queue is full reads nothing, whatever the node sends.
                was_reading = socket.transport.is_reading()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_PONG_S_MAX):
                        await (await socket.ping())
                if socket.received_at == before and was_reading:
                    # A frozen node would not answer the closing handshake either.
                    socket.transport.abort()
                    raise UnavailableError("the node does not answer")

    async def _watch_node(self) -> None:
        while True:
            self._is_quiet = True
            await asyncio.sleep(_READY_CHECK_S)
            if self._is_quiet:
                await self._check_ready()

    async def _check_ready(self) -> None:
        if not self._has_readiness:
            await self._http.check_ready(self._url)
        elif not self._awaits_readiness:
            self._awaits_readiness = True
            with suppress(ConnectionClosed):
                await self.send(type="ping", readiness=True)


class ChannelSession(Session):
    """Joins the channels of its feeds, and passes their frames on."""

    def __init__(
        self,
        socket: Wire,
        url: str,
        token: str | None,
        http: Http,
        feeds: dict[str, Feed],
    ) -> None:
        super().__init__(socket, url, token, http)
        self.feeds_changed = asyncio.Event()
        self._feeds = feeds
        self._requested: dict[str, Feed] = {}
        # Unanswered leaves by channel. Frames before the answer belong to the earlier feed.
        self._leaving = Counter[str]()
        self._hello: Json = {}

    async def _handle(self, frame: Json) -> None:
        channel = frame.get("channel", "")
        feed = self._requested.get(channel)
        match frame:
            case _ if channel in self._leaving:
                self._await_left(channel, frame)
            case {"type": "hello"}:
                self._hello = frame
                self._tasks.create_task(self._join_and_leave())
            case {"type": "left", "status": 503} if feed:
                # This is no brief election. For example, a node ends its private channels only
                # after five seconds without the directory's leader. Move to the next node.
                raise from_frame(frame)
            case {"type": "left", "status": _} if feed:
                self._refused(feed, frame)
            case {"type": "error"} if feed and frame.get("nonce") == _JOIN_NONCE:
                self._refused(feed, frame)
            case {"type": "error"}:
                log(logging.WARNING, f"a frame was refused: {frame['detail']}")
            case _ if feed:
                self._is_quiet &= frame["type"] != "message" and "pos" not in frame
                feed.handle(frame, self._hello)
                if isinstance(feed, ChangeFeed) and not feed.has_room.is_set():
                    await self._wait_for_room(feed)

    def _await_left(self, channel: str, frame: Json) -> None:
        is_refused = frame["type"] == "error" and frame.get("nonce") == _LEAVE_NONCE
        if is_refused and frame.get("problem") != "/problems/not-joined":
            raise UnavailableError(f"a channel could not be left: {frame['detail']}")
        if is_refused or (frame["type"] == "left" and "status" not in frame):
            self._leaving[channel] -= 1
            if not self._leaving[channel]:
                del self._leaving[channel]

    async def _wait_for_room(self, feed: ChangeFeed) -> None:
        try:
            await asyncio.wait_for(feed.has_room.wait(), _ROOM_S_MAX)
        except TimeoutError:
            self._end(feed, FeedOverflowError())

    async def _join_and_leave(self) -> None:
        """Keeps the channels of this connection equal to those that have a subscription."""
        while True:
            self.feeds_changed.clear()
            for channel, feed in list(self._requested.items()):
                if self._feeds.get(channel) is not feed:
                    self._requested.pop(channel, None)
                    self._leaving[channel] += 1
                    await self.send(type="leave", channel=channel, nonce=_LEAVE_NONCE)
            for channel, feed in list(self._feeds.items()):
                if channel not in self._requested:
                    self._requested[channel] = feed
                    feed.join_failures = 0
                    await self._join(feed)
            try:
                async with asyncio.timeout(None if self._feeds else _IDLE_S_MAX):
                    await self.feeds_changed.wait()
            except TimeoutError:
                raise _IdleError from None

    async def _join(self, feed: Feed) -> None:
        await self.send(type="join", nonce=_JOIN_NONCE, **feed.join_fields())

    async def _join_later(self, feed: Feed, delay: float) -> None:
        await asyncio.sleep(delay)
        if self._requested.get(feed.channel) is feed:
            await self._join(feed)

    async def _join_with_fresh_token(self, feed: Feed) -> None:
        if (token := await self._http.tokens.get()) != self.token:
            self.token = token
            # The node applies the token before it reads the join.
            await self.send(type="auth", token=token)
        await self._join_later(feed, 0)

    def _refused(self, feed: Feed, frame: Json) -> None:
        error = from_frame(frame)
        if error.problem == "/problems/already-joined":
            return
        if isinstance(error, UnauthenticatedError):
            raise error
        feed.set_node(None, str(error))
        if is_right_missing(error) and self._http.tokens.can_renew and not feed.has_fresh_token:
            feed.has_fresh_token = True
            self._http.tokens.discard(self._http.tokens.cached, is_valid=True)
            self._tasks.create_task(self._join_with_fresh_token(feed))
            return
        if isinstance(error, EraChangedError) and isinstance(feed, MessageFeed):
            # The subscriptions learn of it from the era of the next `joined`.
            self._tasks.create_task(self._join_later(feed, feed.join_backoff.delay(error)))
            return
        if isinstance(error, UnavailableError):
            if error.status != 429:
                feed.join_failures += 1
            if feed.join_failures >= _JOIN_FAILURES_MAX:
                raise error
            self._tasks.create_task(self._join_later(feed, feed.join_backoff.delay(error)))
            return
        del self._requested[feed.channel]
        self._end(feed, error)

    def _end(self, feed: Feed, error: Exception) -> None:
        if self._feeds.get(feed.channel) is feed:
            del self._feeds[feed.channel]
        feed.fail(error)
        self.feeds_changed.set()
