"""The client's user, and the requests that concern a user's memberships."""

import asyncio
from collections.abc import Iterable
from contextlib import AbstractContextManager

from ._errors import AccordError, UnavailableError
from ._http import Http, needs_route, with_query
from ._json import Json
from ._models import InboxItem, Membership
from ._retry import Retry
from ._wire import connect, receive

_MY_CHANNELS = "/api/me/channels"


class User:
    def __init__(self, http: Http, username: str | None) -> None:
        # None if the token names the user.
        self.username = username
        self._http = http
        self._name = username
        self._asking = asyncio.Lock()

    def path(self, path: str, username: str | None = None) -> str:
        """Adds the name of the user whose memberships apply to the request."""
        # A client with an empty name can read, but a list of channels would refuse that name.
        return with_query(path, username=(self.username or None) if username is None else username)

    async def name(self) -> str:
        """Asks a node if necessary. Only the nodes know which claim of a token holds the name."""
        try:
            async with asyncio.timeout(self._http.timeout), self._asking:
                if self._name is None:
                    self._name = str((await self._hello("/api/connect"))["username"])
                return self._name
        except TimeoutError:
            raise UnavailableError("no node gave the user's name in time") from None

    async def channels(
        self, username: str | None = None, limit: int | None = None
    ) -> list[Membership]:
        with needs_members():
            items = await self._http.get_all_pages(self.path(_MY_CHANNELS, username), limit)
        return [Membership.from_json(item) for item in items]

    async def inbox(self, username: str | None, limit: int) -> list[InboxItem]:
        path = with_query(self.path(_MY_CHANNELS, username), order="recent")
        with needs_members():
            items = await self._http.get_all_pages(path, limit)
        # An earlier version ignores the order.
        if any("muted" not in item for item in items):
            raise AccordError("the node is too old for an inbox", 501)
        return [InboxItem.from_json(item) for item in items]

    async def set_preferences(self, channel: str, body: Json, username: str | None) -> None:
        await self._http.write("PATCH", self.path(f"{_MY_CHANNELS}/{channel}", username), body)

    async def check_supported(self) -> None:
        """Raises an error if the node has no members. An old one would create a public channel."""
        try:
            with needs_members():
                await self._http.get(with_query(self.path(_MY_CHANNELS), limit=1))
        except AccordError as error:
            # An API key has no memberships, and a backend may lack the right to list them.
            if error.status not in (400, 403):
                raise

    async def check_supersedes(self, username: str | None) -> None:
        """Raises an error for an older node, where the post could answer an open question."""
        try:
            async with asyncio.timeout(self._http.timeout):
                hello = await self._hello(self.path("/api/connect", username))
        except TimeoutError:
            raise UnavailableError("no node listed its features in time") from None
        if "parts" not in hello.get("features", ()):
            raise AccordError("the node is too old for supersedes", 501)

    async def _hello(self, path: str) -> Json:
        nodes, tokens = self._http.nodes, self._http.tokens
        retry = Retry(nodes, tokens)
        while True:
            url, token = nodes.current, None
            try:
                token = await tokens.get()
                async with connect(self._http, url, path, token) as socket:
                    return await receive(socket, "hello")
            except AccordError as error:
                await asyncio.sleep(retry.delay(error, url, token))


def needs_members() -> AbstractContextManager[None]:
    return needs_route("members and read marks")


def name_list(users: str | Iterable[str]) -> list[str]:
    """A string is one name, not a sequence of letters."""
    return [users] if isinstance(users, str) else list(users)
