"""The multiplexed sockets of a client. Each opens for its first feed, and reopens if it fails."""

import asyncio
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Generic, TypeVar

from websockets import ConnectionClosed

from ._errors import AccordError, ClosedError
from ._feed import ChangeFeed, Feed, Inbox, MessageFeed
from ._http import Http, with_query
from ._retry import Retry
from ._session import ChannelSession, Session
from ._wire import Wire, connect

# Only a connection that lasted this long resets the back-off.
_STABLE_S = 5.0
# A node drops more frequent `typing` frames, and closes a socket that floods it with them.
_TYPING_INTERVAL_S = 0.1

S = TypeVar("S", bound=Session)


class Sockets:
    """Subscriptions share one socket, and watches another.

    A socket joins a channel only once, so each further watch of one channel needs one more.
    """

    def __init__(self, http: Http, username: str | None) -> None:
        self._http = http
        self._username = username
        self._is_closed = False
        self.shared = Socket(http, username)
        self._watching: list[Socket] = []

    def attach(self, server: str, channel: str, inbox: Inbox) -> MessageFeed:
        self._check_open()
        feed = self.shared.feeds.get(channel)
        if not isinstance(feed, MessageFeed):
            feed = MessageFeed(server, channel)
            self.shared.add(feed)
        feed.add(inbox)
        return feed

    def detach(self, feed: MessageFeed, inbox: Inbox) -> None:
        feed.inboxes.discard(inbox)
        if not feed.inboxes:
            self.shared.remove(feed)

    def add(self, feed: ChangeFeed) -> "Socket":
        self._check_open()
        socket = next((each for each in self._watching if feed.channel not in each.feeds), None)
        if socket is None:
            socket = Socket(self._http, self._username)
            self._watching.append(socket)
        socket.add(feed)
        return socket

    async def typing(self, channel: str) -> None:
        for socket in (self.shared, *self._watching):
            if await socket.typing(channel):
                return

    async def signal(self, channel: str, data: object) -> bool:
        """Uses a watch's socket, which then gets no echo. Returns False if there is no watch."""
        sockets = [socket for socket in self._watching if channel in socket.feeds]
        for socket in sockets:
            if await socket.send(channel, type="signal", data=data):
                break
        return bool(sockets)

    async def close(self) -> None:
        self._is_closed = True
        await asyncio.gather(*(socket.close() for socket in (self.shared, *self._watching)))

    def _check_open(self) -> None:
        if self._is_closed:
            raise ClosedError("the client is closed")


class ReconnectingSocket(ABC, Generic[S]):
    """Runs one session after another, on one node after another, while it is needed."""

    def __init__(self, http: Http, path: str) -> None:
        self.last_error: AccordError | None = None
        self._http = http
        self._path = path
        self._session: S | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())

    async def close(self) -> None:
        self._fail(ClosedError("the client is closed"))
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            await self._stay_connected()
        except Exception as error:
            # Also an unexpected one: the subscriptions must not wait for a task that has ended.
            self._fail(error)

    async def _stay_connected(self) -> None:
        nodes, tokens = self._http.nodes, self._http.tokens
        retry, has_connected = Retry(nodes, tokens), False
        while self._is_needed():
            url, token, began = nodes.current, None, time.monotonic()
            try:
                token = await tokens.get()
                async with connect(self._http, url, self._path, token) as socket:
                    self._session = self._new_session(socket, url, token)
                    await self._session.run()
                self._session, retry = None, Retry(nodes, tokens)
            except AccordError as error:
                self.last_error = error
                session, self._session = self._session, None
                if session and time.monotonic() - began > _STABLE_S:
                    retry = Retry(nodes, tokens)
                has_connected |= session is not None
                retry.was_connected = has_connected
                self._disconnected(str(error))
                await self._http.pause(retry.delay(error, url, session.token if session else token))

    @abstractmethod
    def _is_needed(self) -> bool: ...

    @abstractmethod
    def _new_session(self, socket: Wire, url: str, token: str | None) -> S: ...

    @abstractmethod
    def _disconnected(self, reason: str) -> None: ...

    @abstractmethod
    def _fail(self, error: Exception) -> None: ...


class Socket(ReconnectingSocket[ChannelSession]):
    def __init__(self, http: Http, username: str | None) -> None:
        super().__init__(http, with_query("/api/connect", username=username))
        self.feeds: dict[str, Feed] = {}

    @property
    def received_bytes(self) -> int:
        """Counts from the start of the current connection."""
        return self._session.received_bytes if self._session else 0

    def add(self, feed: Feed) -> None:
        self.feeds[feed.channel] = feed
        if self._session:
            self._session.feeds_changed.set()
        self.start()

    def remove(self, feed: Feed) -> None:
        if self.feeds.get(feed.channel) is feed:
            del self.feeds[feed.channel]
            if self._session:
                self._session.feeds_changed.set()

    async def typing(self, channel: str) -> bool:
        feed = self.feeds.get(channel)
        if not feed or feed.node is None:
            return False
        if time.monotonic() - feed.typed_at >= _TYPING_INTERVAL_S:
            feed.typed_at = time.monotonic()
            await self.send(channel, type="typing")
        return True

    async def send(self, channel: str, **frame: object) -> bool:
        """Returns False if this socket has not joined the channel."""
        feed = self.feeds.get(channel)
        if not (self._session and feed and feed.node is not None):
            return False
        with suppress(ConnectionClosed):
            await self._session.send(channel=channel, **frame)
        return True

    def _is_needed(self) -> bool:
        return bool(self.feeds)

    def _new_session(self, socket: Wire, url: str, token: str | None) -> ChannelSession:
        return ChannelSession(socket, url, token, self._http, self.feeds)

    def _disconnected(self, reason: str) -> None:
        for feed in self.feeds.values():
            feed.set_node(None, reason)

    def _fail(self, error: Exception) -> None:
        for feed in self.feeds.values():
            feed.fail(error)
        self.feeds.clear()
