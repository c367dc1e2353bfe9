"""The client for asyncio."""

import re
import ssl
import unicodedata
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import datetime
from hashlib import sha256
from os import PathLike
from types import EllipsisType
from typing import Any, Literal, Self
from weakref import WeakValueDictionary

from ._agents import AgentInfo, ReplyMode, Trigger
from ._batches import EventType, Start, SubscriptionInfo
from ._channel import AsyncChannel
from ._consumer import LEASE_MS_DEFAULT, AsyncConsumer
from ._core import Core
from ._errors import AccordError, NotFoundError
from ._http import PAGE_ITEMS, Http, needs_route, parse_json, path_segment, with_query
from ._job import AsyncHandler
from ._json import Json, unix_ms, without_ellipsis, without_none
from ._models import (
    ChannelInfo,
    InboxItem,
    Invite,
    Member,
    Membership,
    Message,
    Quota,
    Retention,
    SearchResult,
    ServerInfo,
    Usage,
    UserDeletion,
    UserInfo,
)
from ._my_channels import AsyncMyChannels
from ._retry import Nodes
from ._run import run_job, webhook_request
from ._tokens import Token
from ._user import User, name_list, needs_members
from ._worker import CONCURRENCY_DEFAULT, DRAIN_S_DEFAULT, AsyncWorker

TIMEOUT_S_DEFAULT = 30.0
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


class AsyncAccord:
    """A client of one cluster. It connects when it is first used, from any event loop.

    Args:
        urls: The nodes, as a list or with commas. When one fails, the next takes over.
        username: The user's name; may be left out with a token.
        token: A JWT or API key, or a function (plain or async) that returns a fresh one.
        ca_file: A certificate authority (PEM) to trust besides the machine's.
        timeout: For how many seconds a failing request is tried again; None is forever.
        shuffle: Whether to try the nodes in a random order, which spreads many clients over them.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        username: str | None = None,
        token: Token | None = None,
        ca_file: str | PathLike[str] | None = None,
        timeout: float | None = TIMEOUT_S_DEFAULT,
        shuffle: bool = False,
    ) -> None:
        if timeout is not None and timeout <= 0:
            raise ValueError("timeout must be above 0, or None")
        tls = ssl.create_default_context()
        if ca_file:
            tls.load_verify_locations(ca_file)
        self._core = Core(Nodes(urls, shuffle=shuffle), username, token, tls, timeout)
        # One object for each channel, because it holds the order of that channel's sends.
        self._channels = WeakValueDictionary[tuple[str, str], AsyncChannel]()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends all subscriptions and connections. It waits up to 2 s for unsent read marks."""
        await self._core.registry.close()

    def set_nodes(self, urls: str | Sequence[str]) -> None:
        """Replaces the nodes for later requests and connections."""
        self._core.nodes.replace(urls)

    def retry_now(self) -> None:
        """Makes disconnected subscriptions and watches reconnect without their backoff."""
        self._core.registry.notify(lambda connections: connections.http.wake())

    async def request(
        self,
        path: str,
        *,
        method: str | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Any:
        """Calls any REST route with the token, retries and failover. A write takes effect once.

        The method defaults to GET, or to POST with a `body`, which is sent as JSON. The result is
        the parsed JSON, the text of another content type, or None for an empty response.
        """
        return await self._http.call(path, method, body, headers, key)

    async def create_server(
        self,
        name: str,
        *,
        members_only: bool | None = None,
        external_id: str | None = None,
        key: str | None = None,
    ) -> ServerInfo:
        """Creates a server, even if the name is taken.

        A repeat with the same `external_id` or `key` returns the same one.
        """
        body = without_none(name=name, members_only=members_only, external_id=external_id)
        created = parse_json(await self._http.write_keyed("POST", "/api/servers", body, key))
        _check_applied(created, members_only=members_only, external_id=external_id)
        return ServerInfo.from_json(created)

    async def servers(self, *, external_id: str | None = None) -> list[ServerInfo]:
        """All servers that the caller may see, or only the one with `external_id`."""
        items = await self._list("/api/servers", external_id)
        return [ServerInfo.from_json(item) for item in items]

    async def channels(self, server: str, *, external_id: str | None = None) -> list[ChannelInfo]:
        """The channels of a server, given by name or id, or only the one with `external_id`."""
        path = self._user.path(f"{await self._server_path(server)}/channels")
        return [ChannelInfo.from_json(item) for item in await self._list(path, external_id)]

    async def channel(self, server: str, channel: str, *, create: bool = False) -> AsyncChannel:
        """A channel, by names or ids. With `create`, names that do not exist are created."""
        server = await self._resolve("server", "/api/servers", server, create)
        channel = await self._resolve("channel", f"/api/servers/{server}/channels", channel, create)
        return self._channel(server, channel)

    async def create_channel(
        self,
        server: str,
        name: str,
        *,
        private: bool = False,
        members: str | Iterable[str] = (),
        external_id: str | None = None,
        key: str | None = None,
    ) -> AsyncChannel:
        """Creates a channel with up to 200 members. The creator of a private one is a member.

        Names need not be unique. A repeat with its `external_id` or `key` returns the same one.
        """
        path = self._user.path(f"{await self._server_path(server)}/channels")
        body: Json = {"name": name, "private": private, "members": name_list(members)}
        if private or body["members"]:
            await self._user.check_supported()
        body |= without_none(external_id=external_id)
        fields = parse_json(await self._http.write_keyed("POST", path, body, key))
        _check_applied(fields, external_id=external_id)
        created = ChannelInfo.from_json(fields)
        if private and not created.private:
            detail = f"the node is too old for private channels; {created.id} is public"
            raise AccordError(detail, 501)
        return self._channel(created.server_id, created.id)

    async def direct(
        self,
        server: str,
        users: str | Iterable[str] = (),
        *,
        agent: str | None = None,
        username: str | None = None,
    ) -> AsyncChannel:
        """The user's direct conversation with up to nine others or an agent. It may be created."""
        path = self._user.path(f"{await self._server_path(server)}/direct", username)
        body = without_none(users=name_list(users), agent=agent)
        with needs_members():
            response = await self._http.write("POST", path, body)
        opened = ChannelInfo.from_json(parse_json(response))
        if agent is not None and opened.agent is None:
            raise AccordError("the node is too old for a conversation with an agent", 501)
        return self._channel(opened.server_id, opened.id)

    async def my_channels(self, *, username: str | None = None) -> list[Membership]:
        """The user's channels in all servers, with their unread counts."""
        return await self._user.channels(username)

    @asynccontextmanager
    async def watch_my_channels(self) -> AsyncIterator[AsyncMyChannels]:
        """Like `my_channels`, and keeps the list current. It is loaded when the block begins."""
        channels = AsyncMyChannels(self._http, self._user)
        try:
            await channels._open()
            yield channels
        finally:
            await channels._close()

    async def inbox(self, *, limit: int = 100, username: str | None = None) -> list[InboxItem]:
        """The user's most recently active channels, with their last messages and mentions."""
        return await self._user.inbox(username, limit)

    async def search(
        self,
        server: str,
        words: str = "",
        *,
        author: str | None = None,
        limit: int = 50,
        username: str | None = None,
    ) -> list[SearchResult]:
        """The messages with all the words in the server's visible channels, newest first."""
        path = self._user.path(f"{await self._server_path(server)}/search", username)
        query = {"q": words.strip() or None, "author": author, "limit": min(limit, PAGE_ITEMS)}
        with needs_route("the search of a server"):
            items = await self._http.get_pages(with_query(path, **query), limit)
        return [SearchResult(item["channel"], Message.from_json(item)) for item in items]

    async def server_members(self, server: str) -> list[Member]:
        """The users with a grant in the server, sorted by name."""
        with needs_route("a server's members"):
            items = await self._http.get_all_pages(f"{await self._server_path(server)}/members")
        return [Member.from_json(item) for item in items]

    async def add_server_member(self, server: str, username: str) -> None:
        """Gives a new member `read` and `write`. An existing member keeps their rights."""
        await self._http.write("PUT", await self._member_path(server, username))

    async def remove_server_member(self, server: str, username: str) -> None:
        """Ends all of a user's stored access to the server and its channels."""
        await self._http.write("DELETE", self._user.path(await self._member_path(server, username)))

    async def leave_server(self, server: str) -> None:
        """Removes the client's own user from the server."""
        await self.remove_server_member(server, await self._user.name())

    async def create_invite(
        self, server: str, *, expires_at: datetime | int | None = None, uses_max: int | None = None
    ) -> Invite:
        """Creates an invitation. `expires_at` is a datetime or Unix milliseconds."""
        expires_ms = None if expires_at is None else unix_ms("expires_at", expires_at)
        body = without_none(expires_at=expires_ms, uses_max=uses_max)
        path = f"{await self._server_path(server)}/invites"
        with needs_route("invitations"):
            return Invite.from_json(parse_json(await self._http.write("POST", path, body)))

    async def invites(self, server: str) -> list[Invite]:
        """The server's invitations, oldest first and without their codes."""
        with needs_route("invitations"):
            response = await self._http.get(f"{await self._server_path(server)}/invites")
        return [Invite.from_json(item) for item in parse_json(response)]

    async def delete_invite(self, server: str, id: str) -> None:
        """Deletes an invitation. The users who have accepted it stay members."""
        segment = path_segment("the id of an invitation", id)
        await self._http.write("DELETE", f"{await self._server_path(server)}/invites/{segment}")

    async def accept_invite(self, code: str, *, username: str | None = None) -> ServerInfo:
        """Makes the user a member of the invitation's server, and returns that server."""
        path = self._user.path("/api/invites/accept", username)
        with needs_route("invitations"):
            response = await self._http.write("POST", path, {"code": code})
        return ServerInfo.from_json(parse_json(response))

    async def block_user(self, user: str, *, username: str | None = None) -> None:
        """Keeps `user` from contacting the client's user, or `username`, in all servers."""
        await self._http.write("PUT", self._block_path(user, username))

    async def unblock_user(self, user: str, *, username: str | None = None) -> None:
        """Undoes `block_user`, and a block in a conversation of the two."""
        await self._http.write("DELETE", self._block_path(user, username))

    async def blocked_users(self, *, username: str | None = None) -> list[UserInfo]:
        """The users whom the user has blocked, sorted by name."""
        with needs_route("a user's blocks"):
            items = await self._http.get_all_pages(self._user.path("/api/me/blocks", username))
        return [UserInfo.from_json(item) for item in items]

    async def export_user(self, user: str) -> list[Json]:
        """The user's data in all servers. Each item has a `type`."""
        with needs_route("the export of a user"):
            return await self._http.get_all_pages(f"{_user_path(user)}/export")

    async def delete_user(self, user: str) -> UserDeletion:
        """Starts the deletion of the user's data in all servers. The cluster finishes it."""
        with needs_route("the deletion of a user"):
            response = await self._http.write("DELETE", _user_path(user))
        return UserDeletion.from_json(parse_json(response))

    async def get_user_deletion(self, user: str) -> UserDeletion:
        """The progress of the user's last deletion."""
        with needs_route("the deletion of a user"):
            response = await self._http.get(f"{_user_path(user)}/deletion")
        return UserDeletion.from_json(parse_json(response))

    async def get_server(self, server: str) -> ServerInfo:
        """Reads a server's settings."""
        response = await self._http.get(await self._server_path(server))
        return ServerInfo.from_json(parse_json(response))

    async def get_channel(self, server: str, channel: str) -> ChannelInfo:
        """Reads a channel's settings."""
        response = await self._http.get(self._user.path(await self._channel_path(server, channel)))
        return ChannelInfo.from_json(parse_json(response))

    async def update_server(
        self,
        server: str,
        *,
        name: str | EllipsisType = ...,
        topic: str | EllipsisType | None = ...,
        data: Json | EllipsisType | None = ...,
        retention: Retention | EllipsisType | None = ...,
        quota: Quota | EllipsisType | None = ...,
        members_only: bool | EllipsisType = ...,
    ) -> ServerInfo:
        """Replaces the given settings. None clears one. `quota` needs `manage` in the cluster."""
        path = await self._server_path(server)
        limits = quota.to_json() if isinstance(quota, Quota) else quota
        updated = await self._update(
            path,
            retention,
            name=name,
            topic=topic,
            data=data,
            quota=limits,
            members_only=members_only,
        )
        _check_applied(updated, members_only=members_only is True)
        if isinstance(limits, dict) and limits and "quota" not in updated:
            raise AccordError("the node is too old for a quota, and has ignored it", 501)
        return ServerInfo.from_json(updated)

    async def get_usage(self, server: str) -> Usage:
        """Reads the approximate size of a server."""
        response = await self._http.get(f"{await self._server_path(server)}/usage")
        return Usage.from_json(parse_json(response))

    async def update_channel(
        self,
        server: str,
        channel: str,
        *,
        name: str | EllipsisType = ...,
        topic: str | EllipsisType | None = ...,
        data: Json | EllipsisType | None = ...,
        retention: Retention | EllipsisType | None = ...,
    ) -> ChannelInfo:
        """Replaces the given settings. None clears one; the server's retention then applies."""
        path = await self._channel_path(server, channel)
        return ChannelInfo.from_json(
            await self._update(path, retention, name=name, topic=topic, data=data)
        )

    async def preview_retention(
        self, server: str, channel: str | None = None, *, retention: Retention | None
    ) -> int:
        """Counts the messages that a server's or channel's new retention would delete now."""
        finding = (
            self._server_path(server) if channel is None else self._channel_path(server, channel)
        )
        path = f"{await finding}?dry_run=true"
        # An earlier version ignores `dry_run`, so the first request must be harmless.
        if "dry_run" not in await self._update(path, ...):
            raise AccordError("the node is too old for a preview", 501)
        return int((await self._update(path, retention))["messages_removed"])

    async def delete_server(self, server: str) -> None:
        """Deletes a server with all its channels."""
        await self._http.write("DELETE", await self._server_path(server))

    async def delete_channel(self, server: str, channel: str) -> None:
        """Deletes a channel with all its messages."""
        await self._http.write("DELETE", await self._channel_path(server, channel))

    async def agents(self, server: str | None = None) -> list[AgentInfo]:
        """The cluster's agents, followed by those of the server."""
        scope = await self._scope_path(server)
        with needs_route("a server's agents"):
            items = parse_json(await self._http.get(f"{scope}/agents"))
        return [AgentInfo.from_json(item) for item in items]

    async def get_agent(self, server: str, name: str) -> AgentInfo:
        """Reads the whole definition of a server's agent."""
        with needs_route("a server's agents"):
            response = await self._http.get(await self._agent_path(server, name))
        return AgentInfo.from_json(parse_json(response))

    async def set_agent(
        self,
        server: str,
        name: str,
        *,
        kind: Literal["worker", "model"] = "worker",
        reply: ReplyMode | None = None,
        description: str | None = None,
        triggers: Trigger | Iterable[Trigger] | None = None,
        callers: str | Iterable[str] | None = None,
        calls_per_user_per_day: int | None = None,
        provider: str | None = None,
        system_prompt: str | None = None,
        state: bool | None = None,
        attempts_max: int | None = None,
        backoff_max_ms: int | None = None,
        serial: bool | None = None,
        parts: bool | None = None,
    ) -> AgentInfo:
        """Adds an agent to a server, or replaces its whole definition."""
        body = without_none(
            kind=kind,
            reply=reply,
            description=description,
            triggers=None if triggers is None else name_list(triggers),
            callers=None if callers is None else name_list(callers),
            calls_per_user_per_day=calls_per_user_per_day,
            provider=provider,
            system_prompt=system_prompt,
            state=state,
            attempts_max=attempts_max,
            backoff_max_ms=backoff_max_ms,
            serial=serial,
            parts=parts,
        )
        response = await self._http.write("PUT", await self._agent_path(server, name), body)
        return AgentInfo.from_json(parse_json(response))

    async def delete_agent(self, server: str, name: str) -> None:
        """Deletes a server's agent, and cancels its unfinished jobs."""
        await self._http.write("DELETE", await self._agent_path(server, name))

    @asynccontextmanager
    async def worker(
        self,
        agent: str,
        handler: AsyncHandler,
        *,
        server: str | None = None,
        concurrency: int = CONCURRENCY_DEFAULT,
        lease_ms: int | None = None,
        drain: float | None = DRAIN_S_DEFAULT,
        allow_edits: bool = False,
    ) -> AsyncIterator[AsyncWorker]:
        """Runs the handler for the jobs of a server's agent, or of the cluster's without `server`.

        When the block ends, running jobs get `drain` seconds to finish, and are then released.
        Without `allow_edits`, a job fails if its command is edited after a step or a wait.
        """
        worker = await self._start_worker(
            agent, handler, server, concurrency, lease_ms, drain, allow_edits
        )
        try:
            yield worker
        finally:
            await worker._exit()

    async def run_job(
        self,
        body: bytes | str | Mapping[str, Any],
        headers: Mapping[str, str],
        handler: AsyncHandler,
        *,
        allow_edits: bool = False,
    ) -> None:
        """Runs the handler for a webhook's request. Verify its signature and respond 202 first."""
        await run_job(self._http, webhook_request(body, headers), handler, allow_edits=allow_edits)

    async def set_subscription(
        self,
        name: str,
        *,
        server: str | None = None,
        from_: Start | None = None,
        types: EventType | Iterable[EventType] | None = None,
        direct: bool = False,
        endpoint: str | None = None,
    ) -> SubscriptionInfo:
        """Creates a durable subscription on a server, or on the cluster without `server`.

        An existing one keeps its progress, and gets the new `types`, `direct` and `endpoint`.
        """
        names = None if types is None else name_list(types)
        body = without_none(**{"from": from_}, types=names, direct=direct, endpoint=endpoint)
        response = await self._http.write("PUT", await self._subscription_path(server, name), body)
        return SubscriptionInfo.from_json(parse_json(response))

    async def get_subscription(self, name: str, *, server: str | None = None) -> SubscriptionInfo:
        """Reads a subscription and its lag."""
        with needs_route("subscriptions"):
            response = await self._http.get(await self._subscription_path(server, name))
        return SubscriptionInfo.from_json(parse_json(response))

    async def subscriptions(self, server: str | None = None) -> list[SubscriptionInfo]:
        """Lists the subscriptions of a server, or of the cluster, with their lag."""
        with needs_route("subscriptions"):
            response = await self._http.get(f"{await self._scope_path(server)}/subscriptions")
        return [SubscriptionInfo.from_json(item) for item in parse_json(response)]

    async def delete_subscription(self, name: str, *, server: str | None = None) -> None:
        """Deletes a subscription and its progress, if it exists."""
        await self._http.write("DELETE", await self._subscription_path(server, name))

    async def isolate_batch(self, name: str, receipt: str, *, server: str | None = None) -> None:
        """Halves a pushed batch of the subscription's `failing`, until one event fails alone."""
        path = f"{await self._subscription_path(server, name)}/isolate"
        with needs_route("isolate_batch"):
            await self._http.write("POST", path, {"receipts": [receipt]})

    async def skip_batch(self, name: str, receipt: str, *, server: str | None = None) -> None:
        """Drops a batch of the subscription's `failing`, so that its channel continues."""
        path = f"{await self._subscription_path(server, name)}/skip"
        with needs_route("skip_batch"):
            await self._http.write("POST", path, {"receipts": [receipt]})

    @asynccontextmanager
    async def consume(
        self,
        name: str,
        *,
        server: str | None = None,
        lease_ms: int = LEASE_MS_DEFAULT,
        events_max: int | None = None,
    ) -> AsyncIterator[AsyncConsumer]:
        """Yields a subscription's batches. Asking for the next one acknowledges the previous.

        When the block ends, a batch that is not acknowledged is given back.
        """
        consumer = await self._open_consumer(name, server, lease_ms, events_max)
        try:
            yield consumer
        finally:
            await consumer._close()

    @property
    def _http(self) -> Http:
        return self._core.registry.current().http

    @property
    def _user(self) -> User:
        return self._core.registry.current().user

    def _channel(self, server: str, channel: str) -> AsyncChannel:
        new = AsyncChannel(self._core, server, channel)
        return self._channels.setdefault((server, channel), new)

    async def _start_worker(
        self,
        agent: str,
        handler: AsyncHandler,
        server: str | None,
        concurrency: int,
        lease_ms: int | None,
        drain: float | None,
        allow_edits: bool,
    ) -> AsyncWorker:
        path = f"{await self._agent_path(server, agent)}/claim"
        return AsyncWorker(self._http, path, handler, concurrency, lease_ms, drain, allow_edits)

    async def _open_consumer(
        self, name: str, server: str | None, lease_ms: int, events_max: int | None
    ) -> AsyncConsumer:
        path = await self._subscription_path(server, name)
        return AsyncConsumer(self._http, path, lease_ms, events_max)

    async def _scope_path(self, server: str | None) -> str:
        return "/api" if server is None else await self._server_path(server)

    async def _subscription_path(self, server: str | None, name: str) -> str:
        scope = await self._scope_path(server)
        return f"{scope}/subscriptions/{path_segment('the name of a subscription', name)}"

    async def _agent_path(self, server: str | None, name: str) -> str:
        scope = await self._scope_path(server)
        return f"{scope}/agents/{path_segment('the name of an agent', name)}"

    async def _list(self, path: str, external_id: str | None) -> list[Json]:
        items = await self._http.get_all_pages(with_query(path, external_id=external_id))
        # An earlier version ignores the parameter.
        return [item for item in items if external_id in (None, item.get("external_id"))]

    async def _member_path(self, server: str, username: str) -> str:
        return f"{await self._server_path(server)}/members/{path_segment('a user name', username)}"

    def _block_path(self, user: str, username: str | None) -> str:
        return self._user.path(f"/api/me/blocks/{path_segment('a user name', user)}", username)

    async def _update(self, path: str, retention: object, **others: object) -> Json:
        policy = retention.to_json() if isinstance(retention, Retention) else retention
        body = without_ellipsis(retention=policy, **others)
        updated: Json = parse_json(await self._http.write("PATCH", path, body))
        return updated

    async def _server_path(self, server: str) -> str:
        return f"/api/servers/{await self._resolve('server', '/api/servers', server, create=False)}"

    async def _channel_path(self, server: str, channel: str) -> str:
        path = f"{await self._server_path(server)}/channels"
        return f"{path}/{await self._resolve('channel', path, channel, create=False)}"

    async def _resolve(self, noun: str, path: str, name_or_id: str, create: bool) -> str:
        # An id is not looked up: a caller may have the right to write without that to list.
        if _ID.fullmatch(name_or_id):
            return name_or_id.lower()
        name = unicodedata.normalize("NFC", name_or_id.strip())
        items = await self._http.get_all_pages(self._user.path(path) if noun == "channel" else path)
        # A direct conversation is named after its users, so its name does not identify it.
        ids: list[str] = [it["id"] for it in items if it["name"] == name and not it.get("direct")]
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
        created = await self._http.write_keyed("POST", path, {"name": name}, key)
        return str(parse_json(created)["id"])


def _check_applied(response: Json, **fields: object) -> None:
    """Raises an error if a node of an earlier version has ignored a field that was set."""
    for name, value in fields.items():
        if value and name not in response:
            detail = f"the node is too old for {name}, and has ignored it for {response['id']}"
            raise AccordError(detail, 501)


def _user_path(user: str) -> str:
    return f"/api/users/{path_segment('a user name', user)}"
