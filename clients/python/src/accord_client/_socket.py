"""The one WebSocket of a client: opened for the first subscription, and reopened when it ends."""

import asyncio
import logging
import time
from contextlib import suppress
from urllib.parse import quote

from websockets import ConnectionClosed, InvalidStatus, Subprotocol, WebSocketException
from websockets.asyncio.client import connect

from ._errors import AccordError, ClosedError, UnavailableError, from_close, from_response
from ._feed import Feed, Inbox
from ._http import ANSWER_S_MAX, Http
from ._retry import Retry
from ._session import Session
from ._tokens import authorization

# Only a connection that lasted this long resets the back-off.
_STABLE_S = 5.0
# A dead node does not answer the closing handshake.
_CLOSE_S_MAX = 1.0
# Far above a message of the default limit, for clusters that have raised it.
_FRAME_BYTES_MAX = 16 << 20

# At the level DEBUG, websockets would log the token.
_wire_log = logging.getLogger("accord_client.wire")
_wire_log.setLevel(logging.WARNING)


class _ConnectWithoutRedirects(connect):
    """Some versions of websockets would pass the token on to the address in a redirect."""

    def process_redirect(self, exc: Exception) -> Exception:
        return exc


class Socket:
    def __init__(self, http: Http, username: str | None) -> None:
        self.last_error: AccordError | None = None
        self._http = http
        self._query = "" if username is None else f"?username={quote(username, safe='')}"
        self._feeds: dict[str, Feed] = {}
        self._session: Session | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def attach(self, server: str, channel: str, inbox: Inbox) -> Feed:
        if self._is_closed:
            raise ClosedError("the client is closed")
        feed = self._feeds.setdefault(channel, Feed(server, channel))
        feed.add(inbox)
        if self._session:
            self._session.feeds_changed.set()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return feed

    def detach(self, feed: Feed, inbox: Inbox) -> None:
        feed.inboxes.discard(inbox)
        if not feed.inboxes and self._feeds.get(feed.channel) is feed:
            del self._feeds[feed.channel]
            if self._session:
                self._session.feeds_changed.set()

    async def typing(self, channel: str) -> None:
        feed = self._feeds.get(channel)
        if self._session and feed and feed.node is not None:
            with suppress(ConnectionClosed):
                await self._session.send(type="typing", channel=channel)

    async def close(self) -> None:
        self._is_closed = True
        self._fail_all(ClosedError("the client is closed"))
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            await self._stay_connected()
        except Exception as error:
            # Also an unexpected one: the subscriptions must not wait for a task that has ended.
            self._fail_all(error)

    async def _stay_connected(self) -> None:
        nodes, tokens = self._http.nodes, self._http.tokens
        retry = Retry(nodes, tokens)
        while self._feeds:
            url, token, began = nodes.current, None, time.monotonic()
            try:
                token = await tokens.get()
                await self._connect(url, token)
            except AccordError as error:
                self.last_error = error
                session, self._session = self._session, None
                if session and time.monotonic() - began > _STABLE_S:
                    retry = Retry(nodes, tokens)
                for feed in self._feeds.values():
                    feed.set_node(None)
                await asyncio.sleep(retry.delay(error, url, session.token if session else token))

    async def _connect(self, url: str, token: str | None) -> None:
        try:
            socket = await _ConnectWithoutRedirects(
                f"ws{url.removeprefix('http')}/api/connect{self._query}",
                subprotocols=[Subprotocol("accord.v1")],
                additional_headers=authorization(token),
                ssl=self._http.tls if url.startswith("https") else None,
                open_timeout=ANSWER_S_MAX,
                close_timeout=_CLOSE_S_MAX,
                max_size=_FRAME_BYTES_MAX,
                logger=_wire_log,
            )
            try:
                self._session = Session(socket, url, token, self._http, self._feeds)
                await self._session.run()
            finally:
                await socket.close()
        except InvalidStatus as error:
            response = error.response
            retry_after = response.headers.get("Retry-After")
            raise from_response(response.status_code, bytes(response.body), retry_after) from error
        except (WebSocketException, OSError, EOFError) as error:
            if isinstance(error, ConnectionClosed) and error.rcvd:
                raise from_close(error.rcvd.code, error.rcvd.reason) from error
            raise UnavailableError(f"the socket failed: {error}") from error

    def _fail_all(self, error: Exception) -> None:
        for feed in self._feeds.values():
            for inbox in feed.inboxes:
                inbox.fail(error)
        self._feeds.clear()
