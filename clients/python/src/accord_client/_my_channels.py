"""The user's channels, kept current by a socket with `me=true`.

Each connection lists the channels after `hello`, and only then reads the next frame. So the frames
that arrive meanwhile are applied on top of the list. Events are the differences between the list
and what the reader has seen, so a slow reader skips states and no queue grows.
"""

import asyncio
from collections import OrderedDict

from ._errors import ClosedError, UnavailableError
from ._http import Http, with_query
from ._json import Json
from ._models import (
    ChannelAdded,
    ChannelRemoved,
    ChannelUpdated,
    Connection,
    Membership,
    MyChannelsEvent,
)
from ._reader import AsyncReader, LoopBound
from ._session import Session
from ._socket import ReconnectingSocket
from ._user import User
from ._wire import Wire


class MembershipFeed:
    """The list, and the changes that its reader has not seen. No I/O."""

    def __init__(self) -> None:
        self.channels: dict[str, Membership] = {}
        self.error: Exception | None = None
        self.changed = asyncio.Event()
        self.is_loaded = False
        self._node: int | None = None
        self._reason: str | None = None
        self._seen_node: int | None = None
        # Each changed channel as the reader last saw it, or None if it was not on the list.
        self._seen = OrderedDict[str, Membership | None]()

    def load(self, listed: list[Membership], node: int) -> None:
        """Replaces the list. Heads may fall here, because the cluster may have been restored."""
        channels = {channel.id: channel for channel in listed}
        if self.is_loaded:
            for id in self.channels | channels:
                self._remember(id)
        self.channels, self.is_loaded = channels, True
        self.set_node(node)

    def set_node(self, node: int | None, reason: str | None = None) -> None:
        self._node, self._reason = node, reason
        if self.is_loaded:
            self.changed.set()

    def handle(self, frame: Json) -> None:
        old = self.channels.get(frame.get("channel") or frame.get("id", ""))
        match frame["type"]:
            case "channel_added":
                new = Membership.from_json(frame)
                self._put(new._advance(old.head, old.read_seq) if old else new)
            case "head" if old:
                self._put(old._advance(frame["seq"], 0))
            case "read" if old:
                self._put(old._advance(0, frame["seq"]))
            case "channel_removed" if old:
                self._remember(old.id)
                del self.channels[old.id]
                if self._seen[old.id] is None:
                    del self._seen[old.id]

    def fail(self, error: Exception) -> None:
        self.error = self.error or error
        self.changed.set()

    def take(self) -> MyChannelsEvent | None:
        if self._node != self._seen_node:
            self._seen_node = self._node
            return Connection(self._node, self._reason)
        while self._seen:
            id, old = self._seen.popitem(last=False)
            new = self.channels.get(id)
            if new and new != old:
                return ChannelUpdated(new) if old else ChannelAdded(new)
            if old and not new:
                return ChannelRemoved(old)
        return None

    def _put(self, channel: Membership) -> None:
        self._remember(channel.id)
        self.channels[channel.id] = channel

    def _remember(self, id: str) -> None:
        self._seen.setdefault(id, self.channels.get(id))
        self.changed.set()


class _MembershipSession(Session):
    def __init__(
        self,
        socket: Wire,
        url: str,
        token: str | None,
        http: Http,
        user: User,
        feed: MembershipFeed,
    ) -> None:
        super().__init__(socket, url, token, http)
        self._user = user
        self._feed = feed

    async def _handle(self, frame: Json) -> None:
        if frame["type"] == "hello":
            self._feed.load(await self._user.channels(), frame["node"])
        else:
            self._feed.handle(frame)


class _MembershipSocket(ReconnectingSocket[_MembershipSession]):
    def __init__(self, http: Http, user: User, feed: MembershipFeed) -> None:
        super().__init__(http, with_query(user.path("/api/connect"), me="true"))
        self._user = user
        self._feed = feed

    def _is_needed(self) -> bool:
        return self._feed.error is None

    def _new_session(self, socket: Wire, url: str, token: str | None) -> _MembershipSession:
        return _MembershipSession(socket, url, token, self._http, self._user, self._feed)

    def _disconnected(self, reason: str) -> None:
        self._feed.set_node(None, reason)

    def _fail(self, error: Exception) -> None:
        self._feed.fail(error)


class AsyncMyChannels(LoopBound, AsyncReader[MyChannelsEvent]):
    """The user's channels and their changes, from `AsyncAccord.watch_my_channels`."""

    def __init__(self, http: Http, user: User) -> None:
        super().__init__()
        self._http = http
        self._feed = MembershipFeed()
        self._socket = _MembershipSocket(http, user, self._feed)

    @property
    def channels(self) -> list[Membership]:
        """The current list, in no specified order. It stays current even if no event is read."""
        return list(self._feed.channels.values())

    def channel(self, id: str) -> Membership | None:
        """Returns one of `channels`."""
        return self._feed.channels.get(id)

    async def get(self, timeout: float | None = None) -> MyChannelsEvent:
        """The next event. Raises TimeoutError if none comes in time; cancelling loses none."""
        self._check_loop()
        async with asyncio.timeout(timeout):
            while (event := self._feed.take()) is None:
                if self._feed.error:
                    raise self._feed.error
                self._feed.changed.clear()
                await self._feed.changed.wait()
        return event

    async def _open(self) -> None:
        self._http.check_open()
        self._http.on_close.add(self._close)
        self._socket.start()
        try:
            async with asyncio.timeout(self._http.timeout):
                await self._feed.changed.wait()
        except TimeoutError:
            cause = self._socket.last_error
            detail = f"the user's channels were not listed in time: {cause or 'no answer'}"
            raise UnavailableError(detail) from cause
        if self._feed.error:
            raise self._feed.error

    async def _close(self) -> None:
        self._feed.fail(ClosedError("the list of channels is closed"))
        await self._socket.close()
        self._http.on_close.discard(self._close)
