"""The life of one WebSocket connection: joining, reading, renewing the token, watching the node."""

import asyncio
import json
from contextlib import suppress

from websockets.asyncio.client import ClientConnection

from ._errors import EraChangedError, UnauthenticatedError, UnavailableError, from_frame
from ._feed import Feed
from ._http import Http
from ._models import Json
from ._retry import log

# A node that is frozen or cut off from the others keeps its sockets open, so its readiness is
# checked when no message has come for this long.
_READY_CHECK_S = 5.0
# Keeps a function that returns nearly expired tokens from being called in a tight loop.
_RENEW_S_MIN = 1.0
# Tells the refusal of a join from that of `typing`, which must not end a subscription.
_JOIN_NONCE = "join"
# One failure may be an election, and moving to another node interrupts every subscription.
_JOIN_FAILURES_MAX = 3


class Session:
    def __init__(
        self,
        socket: ClientConnection,
        url: str,
        token: str | None,
        http: Http,
        feeds: dict[str, Feed],
    ) -> None:
        self.token = token
        self.feeds_changed = asyncio.Event()
        self._socket = socket
        self._url = url
        self._http = http
        self._feeds = feeds
        self._requested: dict[str, Feed] = {}
        self._node: int | None = None
        self._is_quiet = True
        self._tasks = asyncio.TaskGroup()

    async def run(self) -> None:
        """Ends only by raising what ended the connection."""
        try:
            async with self._tasks:
                self._tasks.create_task(self._read())
                self._tasks.create_task(self._watch_node())
        except ExceptionGroup as group:
            raise group.exceptions[0] from None

    async def send(self, **frame: object) -> None:
        await self._socket.send(json.dumps(frame))

    async def _read(self) -> None:
        while True:
            frame: Json = json.loads(await self._socket.recv())
            feed = self._requested.get(frame.get("channel", ""))
            match frame:
                case {"type": "hello"}:
                    self._node = frame["node"]
                    self._tasks.create_task(self._join_and_leave())
                case {"type": "expiring"} if self._http.tokens.can_renew:
                    self._tasks.create_task(self._renew_token(frame["in_ms"] / 1000))
                case {"type": "left", "status": _} if feed:
                    self._refused(feed, frame)
                case {"type": "error"} if feed and frame.get("nonce") == _JOIN_NONCE:
                    self._refused(feed, frame)
                case {"type": "error"}:
                    log.warning("a frame was refused: %s", frame["detail"])
                case _ if feed:
                    self._is_quiet &= frame["type"] != "message"
                    feed.handle(frame, self._node)

    async def _join_and_leave(self) -> None:
        """Keeps the channels of this connection equal to those that have a subscription."""
        while True:
            self.feeds_changed.clear()
            for channel, feed in list(self._requested.items()):
                if self._feeds.get(channel) is not feed:
                    self._requested.pop(channel, None)
                    await self.send(type="leave", channel=channel)
            for channel, feed in list(self._feeds.items()):
                if channel not in self._requested:
                    self._requested[channel] = feed
                    feed.join_failures = 0
                    await self._join(feed)
            await self.feeds_changed.wait()

    async def _join(self, feed: Feed) -> None:
        await self.send(type="join", server=feed.server, channel=feed.channel, nonce=_JOIN_NONCE)

    async def _join_later(self, feed: Feed, delay: float) -> None:
        await asyncio.sleep(delay)
        if self._requested.get(feed.channel) is feed:
            await self._join(feed)

    def _refused(self, feed: Feed, frame: Json) -> None:
        error = from_frame(frame)
        if error.problem == "/problems/already-joined":
            return
        if isinstance(error, UnauthenticatedError):
            raise error
        feed.set_node(None)
        if isinstance(error, EraChangedError):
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
        if self._feeds.get(feed.channel) is feed:
            del self._feeds[feed.channel]
        for inbox in feed.inboxes:
            inbox.fail(error)

    async def _renew_token(self, remaining_s: float) -> None:
        await asyncio.sleep(max(remaining_s / 2, _RENEW_S_MIN))
        self._http.tokens.discard(self.token)
        # After a failure the node closes the socket with 4401, and reconnecting asks again.
        with suppress(UnavailableError):
            self.token = await self._http.tokens.get()
            await self.send(type="auth", token=self.token)

    async def _watch_node(self) -> None:
        while True:
            self._is_quiet = True
            await asyncio.sleep(_READY_CHECK_S)
            if self._is_quiet:
                await self._http.check_ready(self._url)
