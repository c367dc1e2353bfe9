"""The client for code without asyncio: the async one, run on a thread."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from os import PathLike
from types import EllipsisType
from typing import Any, Literal, Self

from ._agents import AgentInfo, ReplyMode, Trigger
from ._async import TIMEOUT_S_DEFAULT, AsyncAccord
from ._batches import EventType, Start, SubscriptionInfo
from ._consumer import LEASE_MS_DEFAULT
from ._errors import ClosedError
from ._json import Json
from ._loop import LoopThread
from ._models import (
    ChannelInfo,
    InboxItem,
    Invite,
    Member,
    Membership,
    Quota,
    Retention,
    SearchResult,
    ServerInfo,
    Usage,
    UserDeletion,
    UserInfo,
)
from ._sync_channel import Channel
from ._sync_handles import Consumer, MyChannels
from ._sync_worker import Handler, Worker, on_thread
from ._tokens import Token
from ._worker import CONCURRENCY_DEFAULT, DRAIN_S_DEFAULT


class Accord:
    """A client of one cluster, which threads may share. The arguments are `AsyncAccord`'s."""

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
        self._client = AsyncAccord(
            urls, username=username, token=token, ca_file=ca_file, timeout=timeout, shuffle=shuffle
        )
        self._loop = LoopThread(self._client._core.registry)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends all subscriptions and connections, also those that other threads wait on."""
        self._loop.close()

    @contextmanager
    def worker(
        self,
        agent: str,
        handler: Handler,
        *,
        server: str | None = None,
        concurrency: int = CONCURRENCY_DEFAULT,
        lease_ms: int | None = None,
        drain: float | None = DRAIN_S_DEFAULT,
        allow_edits: bool = False,
    ) -> Iterator[Worker]:
        """Runs the handler for the jobs of a server's agent, or of the cluster's without `server`.

        When the block ends, running jobs get `drain` seconds to finish, and are then released.
        Without `allow_edits`, a job fails if its command is edited after a step or a wait.
        """
        run = on_thread(self._loop, handler)
        starting = self._client._start_worker(
            agent, run, server, concurrency, lease_ms, drain, allow_edits
        )
        worker = self._loop.run(starting)
        try:
            yield Worker(self._loop, worker)
        finally:
            with suppress(ClosedError):
                self._loop.run(worker._exit())

    def run_job(
        self,
        body: bytes | str | Mapping[str, Any],
        headers: Mapping[str, str],
        handler: Handler,
        *,
        allow_edits: bool = False,
    ) -> None:
        """Runs the handler for a webhook's request. Verify its signature and respond 202 first."""
        run = on_thread(self._loop, handler)
        self._loop.run(self._client.run_job(body, headers, run, allow_edits=allow_edits))

    @contextmanager
    def consume(
        self,
        name: str,
        *,
        server: str | None = None,
        lease_ms: int = LEASE_MS_DEFAULT,
        events_max: int | None = None,
    ) -> Iterator[Consumer]:
        """Yields a subscription's batches. Asking for the next one acknowledges the previous.

        When the block ends, a batch that is not acknowledged is given back.
        """
        consumer = self._loop.run(self._client._open_consumer(name, server, lease_ms, events_max))
        try:
            yield Consumer(self._loop, consumer)
        finally:
            with suppress(ClosedError):
                self._loop.run(consumer._close())

    # generate_sync.py writes the rest of this class. Do not edit it.

    def set_nodes(self, urls: str | Sequence[str]) -> None:
        """Replaces the nodes for later requests and connections."""
        self._client.set_nodes(urls)

    def retry_now(self) -> None:
        """Makes disconnected subscriptions and watches reconnect without their backoff."""
        self._client.retry_now()

    def request(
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
        return self._loop.run(
            self._client.request(path, method=method, body=body, headers=headers, key=key)
        )

    def create_server(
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
        return self._loop.run(
            self._client.create_server(
                name, members_only=members_only, external_id=external_id, key=key
            )
        )

    def servers(self, *, external_id: str | None = None) -> list[ServerInfo]:
        """All servers that the caller may see, or only the one with `external_id`."""
        return self._loop.run(self._client.servers(external_id=external_id))

    def channels(self, server: str, *, external_id: str | None = None) -> list[ChannelInfo]:
        """The channels of a server, given by name or id, or only the one with `external_id`."""
        return self._loop.run(self._client.channels(server, external_id=external_id))

    def channel(self, server: str, channel: str, *, create: bool = False) -> Channel:
        """A channel, by names or ids. With `create`, names that do not exist are created."""
        return Channel(
            self._loop, self._loop.run(self._client.channel(server, channel, create=create))
        )

    def create_channel(
        self,
        server: str,
        name: str,
        *,
        private: bool = False,
        members: str | Iterable[str] = (),
        external_id: str | None = None,
        key: str | None = None,
    ) -> Channel:
        """Creates a channel with up to 200 members. The creator of a private one is a member.

        Names need not be unique. A repeat with its `external_id` or `key` returns the same one.
        """
        return Channel(
            self._loop,
            self._loop.run(
                self._client.create_channel(
                    server, name, private=private, members=members, external_id=external_id, key=key
                )
            ),
        )

    def direct(
        self,
        server: str,
        users: str | Iterable[str] = (),
        *,
        agent: str | None = None,
        username: str | None = None,
    ) -> Channel:
        """The user's direct conversation with up to nine others or an agent. It may be created."""
        return Channel(
            self._loop,
            self._loop.run(self._client.direct(server, users, agent=agent, username=username)),
        )

    def my_channels(self, *, username: str | None = None) -> list[Membership]:
        """The user's channels in all servers, with their unread counts."""
        return self._loop.run(self._client.my_channels(username=username))

    @contextmanager
    def watch_my_channels(self) -> Iterator[MyChannels]:
        """Like `my_channels`, and keeps the list current. It is loaded when the block begins."""
        with self._loop.enter(self._client.watch_my_channels()) as handle:
            yield MyChannels(self._loop, handle)

    def inbox(self, *, limit: int = 100, username: str | None = None) -> list[InboxItem]:
        """The user's most recently active channels, with their last messages and mentions."""
        return self._loop.run(self._client.inbox(limit=limit, username=username))

    def search(
        self,
        server: str,
        words: str = "",
        *,
        author: str | None = None,
        limit: int = 50,
        username: str | None = None,
    ) -> list[SearchResult]:
        """The messages with all the words in the server's visible channels, newest first."""
        return self._loop.run(
            self._client.search(server, words, author=author, limit=limit, username=username)
        )

    def server_members(self, server: str) -> list[Member]:
        """The users with a grant in the server, sorted by name."""
        return self._loop.run(self._client.server_members(server))

    def add_server_member(self, server: str, username: str) -> None:
        """Gives a new member `read` and `write`. An existing member keeps their rights."""
        self._loop.run(self._client.add_server_member(server, username))

    def remove_server_member(self, server: str, username: str) -> None:
        """Ends all of a user's stored access to the server and its channels."""
        self._loop.run(self._client.remove_server_member(server, username))

    def leave_server(self, server: str) -> None:
        """Removes the client's own user from the server."""
        self._loop.run(self._client.leave_server(server))

    def create_invite(
        self, server: str, *, expires_at: datetime | int | None = None, uses_max: int | None = None
    ) -> Invite:
        """Creates an invitation. `expires_at` is a datetime or Unix milliseconds."""
        return self._loop.run(
            self._client.create_invite(server, expires_at=expires_at, uses_max=uses_max)
        )

    def invites(self, server: str) -> list[Invite]:
        """The server's invitations, oldest first and without their codes."""
        return self._loop.run(self._client.invites(server))

    def delete_invite(self, server: str, id: str) -> None:
        """Deletes an invitation. The users who have accepted it stay members."""
        self._loop.run(self._client.delete_invite(server, id))

    def accept_invite(self, code: str, *, username: str | None = None) -> ServerInfo:
        """Makes the user a member of the invitation's server, and returns that server."""
        return self._loop.run(self._client.accept_invite(code, username=username))

    def block_user(self, user: str, *, username: str | None = None) -> None:
        """Keeps `user` from contacting the client's user, or `username`, in all servers."""
        self._loop.run(self._client.block_user(user, username=username))

    def unblock_user(self, user: str, *, username: str | None = None) -> None:
        """Undoes `block_user`, and a block in a conversation of the two."""
        self._loop.run(self._client.unblock_user(user, username=username))

    def blocked_users(self, *, username: str | None = None) -> list[UserInfo]:
        """The users whom the user has blocked, sorted by name."""
        return self._loop.run(self._client.blocked_users(username=username))

    def export_user(self, user: str) -> list[Json]:
        """The user's data in all servers. Each item has a `type`."""
        return self._loop.run(self._client.export_user(user))

    def delete_user(self, user: str) -> UserDeletion:
        """Starts the deletion of the user's data in all servers. The cluster finishes it."""
        return self._loop.run(self._client.delete_user(user))

    def get_user_deletion(self, user: str) -> UserDeletion:
        """The progress of the user's last deletion."""
        return self._loop.run(self._client.get_user_deletion(user))

    def get_server(self, server: str) -> ServerInfo:
        """Reads a server's settings."""
        return self._loop.run(self._client.get_server(server))

    def get_channel(self, server: str, channel: str) -> ChannelInfo:
        """Reads a channel's settings."""
        return self._loop.run(self._client.get_channel(server, channel))

    def update_server(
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
        return self._loop.run(
            self._client.update_server(
                server,
                name=name,
                topic=topic,
                data=data,
                retention=retention,
                quota=quota,
                members_only=members_only,
            )
        )

    def get_usage(self, server: str) -> Usage:
        """Reads the approximate size of a server."""
        return self._loop.run(self._client.get_usage(server))

    def update_channel(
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
        return self._loop.run(
            self._client.update_channel(
                server, channel, name=name, topic=topic, data=data, retention=retention
            )
        )

    def preview_retention(
        self, server: str, channel: str | None = None, *, retention: Retention | None
    ) -> int:
        """Counts the messages that a server's or channel's new retention would delete now."""
        return self._loop.run(self._client.preview_retention(server, channel, retention=retention))

    def delete_server(self, server: str) -> None:
        """Deletes a server with all its channels."""
        self._loop.run(self._client.delete_server(server))

    def delete_channel(self, server: str, channel: str) -> None:
        """Deletes a channel with all its messages."""
        self._loop.run(self._client.delete_channel(server, channel))

    def agents(self, server: str | None = None) -> list[AgentInfo]:
        """The cluster's agents, followed by those of the server."""
        return self._loop.run(self._client.agents(server))

    def get_agent(self, server: str, name: str) -> AgentInfo:
        """Reads the whole definition of a server's agent."""
        return self._loop.run(self._client.get_agent(server, name))

    def set_agent(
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
        return self._loop.run(
            self._client.set_agent(
                server,
                name,
                kind=kind,
                reply=reply,
                description=description,
                triggers=triggers,
                callers=callers,
                calls_per_user_per_day=calls_per_user_per_day,
                provider=provider,
                system_prompt=system_prompt,
                state=state,
                attempts_max=attempts_max,
                backoff_max_ms=backoff_max_ms,
                serial=serial,
                parts=parts,
            )
        )

    def delete_agent(self, server: str, name: str) -> None:
        """Deletes a server's agent, and cancels its unfinished jobs."""
        self._loop.run(self._client.delete_agent(server, name))

    def set_subscription(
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
        return self._loop.run(
            self._client.set_subscription(
                name, server=server, from_=from_, types=types, direct=direct, endpoint=endpoint
            )
        )

    def get_subscription(self, name: str, *, server: str | None = None) -> SubscriptionInfo:
        """Reads a subscription and its lag."""
        return self._loop.run(self._client.get_subscription(name, server=server))

    def subscriptions(self, server: str | None = None) -> list[SubscriptionInfo]:
        """Lists the subscriptions of a server, or of the cluster, with their lag."""
        return self._loop.run(self._client.subscriptions(server))

    def delete_subscription(self, name: str, *, server: str | None = None) -> None:
        """Deletes a subscription and its progress, if it exists."""
        self._loop.run(self._client.delete_subscription(name, server=server))

    def isolate_batch(self, name: str, receipt: str, *, server: str | None = None) -> None:
        """Halves a pushed batch of the subscription's `failing`, until one event fails alone."""
        self._loop.run(self._client.isolate_batch(name, receipt, server=server))

    def skip_batch(self, name: str, receipt: str, *, server: str | None = None) -> None:
        """Drops a batch of the subscription's `failing`, so that its channel continues."""
        self._loop.run(self._client.skip_batch(name, receipt, server=server))
