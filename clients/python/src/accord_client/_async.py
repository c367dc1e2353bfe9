"""The client for asyncio."""

import asyncio
import re
import ssl
import unicodedata
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from hashlib import sha256
from os import PathLike
from typing import Self
from uuid import uuid4
from weakref import WeakValueDictionary

from ._errors import AccordError, NotFoundError, UnavailableError
from ._feed import Inbox
from ._history import History
from ._http import Http
from ._models import ChannelInfo, Message, ServerInfo
from ._retry import Nodes
from ._socket import Socket
from ._subscription import AsyncSubscription
from ._tokens import Token, Tokens

TIMEOUT_S_DEFAULT = 30.0
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


class AsyncAccord:
    """A client of one cluster. It connects when it is first used.

    Args:
        urls: The nodes, as a list or with commas. When one fails, the next takes over.
        username: The user's name; may be left out with a token.
        token: A JWT or API key, or a function (plain or async) that returns a fresh one.
        ca_file: A certificate authority (PEM) to trust besides the machine's.
        timeout: For how many seconds a failing request is tried again; None is for ever.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        username: str | None = None,
        token: Token | None = None,
        ca_file: str | PathLike[str] | None = None,
        timeout: float | None = TIMEOUT_S_DEFAULT,
    ) -> None:
        if timeout is not None and timeout <= 0:
            raise ValueError("timeout must be above 0, or None")
        tls = ssl.create_default_context()
        if ca_file:
            tls.load_verify_locations(ca_file)
        self._username = username
        self._http = Http(Nodes(urls), Tokens(token), tls, timeout)
        self._socket = Socket(self._http, username)
        # One object for each channel, because it holds the order of that channel's sends.
        self._channels = WeakValueDictionary[tuple[str, str], AsyncChannel]()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends all subscriptions and connections."""
        await self._socket.close()
        await self._http.close()

    async def servers(self) -> list[ServerInfo]:
        """All servers that the caller may see."""
        items = await self._http.get_all_pages("/api/servers")
        return [ServerInfo.from_json(item) for item in items]

    async def channels(self, server: str) -> list[ChannelInfo]:
        """The channels of a server, given by name or id."""
        server = await self._resolve("server", "/api/servers", server, create=False)
        items = await self._http.get_all_pages(f"/api/servers/{server}/channels")
        return [ChannelInfo.from_json(item) for item in items]

    async def channel(self, server: str, channel: str, *, create: bool = False) -> "AsyncChannel":
        """A channel, by names or ids. With `create`, names that do not exist are created."""
        server = await self._resolve("server", "/api/servers", server, create)
        channel = await self._resolve("channel", f"/api/servers/{server}/channels", channel, create)
        new = AsyncChannel(self._http, self._socket, self._username, server, channel)
        return self._channels.setdefault((server, channel), new)

    async def _resolve(self, noun: str, path: str, name_or_id: str, create: bool) -> str:
        # An id is not looked up: a caller may have the right to write without that to list.
        if _ID.fullmatch(name_or_id):
            return name_or_id.lower()
        name = unicodedata.normalize("NFC", name_or_id.strip())
        items = await self._http.get_all_pages(path)
        ids: list[str] = [item["id"] for item in items if item["name"] == name]
        if len(ids) > 1:
            raise AccordError(
                f"{len(ids)} {noun}s are called {name!r}; use an id, such as {ids[0]}"
            )
        if ids:
            return ids[0]
        if not create:
            raise NotFoundError(f"there is no {noun} {name!r}", 404)
        # The key is the same for all clients, so that bots which start together create one.
        key = sha256(f"{path}/{name}".encode()).hexdigest()
        return str((await self._http.post(path, {"name": name}, key))["id"])


class AsyncChannel:
    """A channel, from `AsyncAccord.channel`."""

    def __init__(
        self, http: Http, socket: Socket, username: str | None, server_id: str, channel_id: str
    ) -> None:
        self.server_id = server_id
        self.id = channel_id
        self._http = http
        self._socket = socket
        self._username = username
        self._path = f"/api/servers/{server_id}/channels/{channel_id}/messages"
        self._history = History(http, self._path)
        self._sending = asyncio.Lock()

    async def send(
        self,
        message: str,
        *,
        reply_to: str | None = None,
        username: str | None = None,
        key: str | None = None,
    ) -> Message:
        """Posts a message once, however often it has to be sent, and returns it when it is durable.

        A second call with the same `key` returns the first one's message, also in another process.
        """
        author = self._username if username is None else username
        body = {"username": author, "message": message, "reply_to": reply_to}
        # One at a time, in the order of the calls: a retry must not land behind a later message.
        async with self._sending:
            posted = await self._http.post(self._path, body, str(uuid4()) if key is None else key)
        return Message.from_json(posted)

    async def history(
        self,
        *,
        before: int | None = None,
        after: int | None = None,
        limit: int = 50,
        era: str | None = None,
    ) -> list[Message]:
        """Up to 1,000 messages, oldest first: the newest ones, or those before or after a seq."""
        page = await self._history.read(before=before, after=after, limit=limit, era=era)
        return page.messages

    async def messages(
        self, *, after: int | None = None, era: str | None = None
    ) -> AsyncGenerator[Message, None]:
        """Every message after a seq (default: from the start of the loop), once and in order.

        Raises EraChangedError if the channel is recovered meanwhile, or is no longer in `era`.
        """
        async with self.subscribe(after=after, era=era) as events:
            async for event in events:
                if isinstance(event, Message):
                    yield event

    @asynccontextmanager
    async def subscribe(
        self, *, after: int | None = None, era: str | None = None
    ) -> AsyncIterator[AsyncSubscription]:
        """Like `messages`, with all other events. The channel is joined when the block begins."""
        newest = await self._history.read(limit=1, era=era)
        head = newest.messages[0].seq if newest.messages else 0
        if after is None:
            after = head
        elif not 0 <= after <= head:
            raise ValueError(f"after={after} is not between 0 and the channel's last seq, {head}")
        inbox = Inbox()
        feed = self._socket.attach(self.server_id, self.id, inbox)
        subscription = AsyncSubscription(feed, inbox, self._history, after, newest)
        try:
            await self._wait_joined(inbox)
            yield subscription
        finally:
            subscription._close()
            self._socket.detach(feed, inbox)

    async def typing(self) -> None:
        """Shows the user as typing. Does nothing without a connected subscription."""
        await self._socket.typing(self.id)

    async def _wait_joined(self, inbox: Inbox) -> None:
        try:
            async with asyncio.timeout(self._http.timeout):
                await inbox.changed.wait()
        except TimeoutError:
            raise UnavailableError(
                "the channel was not joined in time"
            ) from self._socket.last_error
        if inbox.error:
            raise inbox.error
