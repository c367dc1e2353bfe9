"""A channel of the client for asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from datetime import datetime
from types import EllipsisType
from typing import Any

import httpx

from ._agents import JobInfo, JobState
from ._changes import Position
from ._core import Core
from ._errors import AccordError, GoneError, NotFoundError, UnavailableError
from ._feed import Inbox
from ._history import History, Page
from ._http import PAGE_ITEMS, Http, needs_route, parse_json, path_segment, with_query, write_key
from ._json import Json, dumps, unix_ms, without_ellipsis, without_none
from ._messages import AsyncMessages
from ._models import Member, Message, Receipt, Scheduled, UserInfo
from ._outbox import POST_BYTES_MAX, Post
from ._socket import Socket, Sockets
from ._state import State, transaction_body
from ._stream import AsyncStream
from ._subscription import AsyncSubscription, head_of
from ._timeline import ThreadTimeline, Timeline
from ._user import User, name_list, needs_members
from ._watch import AsyncWatch

KEEP_DEFAULT = 1000
_SIGNAL_BYTES_MAX = 2048
# More than a socket receives in pongs and presence while its join makes no progress.
_PROGRESS_BYTES_MIN = 16 << 10
# Selects few keys or none, to learn cheaply whether the node has state.
_PROBE_PREFIX = "\U0010ffff"


class AsyncChannel:
    """A channel, from `AsyncAccord.channel`."""

    def __init__(self, core: Core, server_id: str, channel_id: str) -> None:
        self.server_id = server_id
        self.id = channel_id
        self._core = core
        self._path = f"/api/servers/{server_id}/channels/{channel_id}"

    async def send(
        self,
        message: str = "",
        *,
        reply_to: str | None = None,
        username: str | None = None,
        key: str | None = None,
        data: Json | None = None,
        thread: int | None = None,
        if_match: int | None = None,
        era: str | None = None,
        follows: str | None = None,
        timestamp: int | None = None,
        mentions: str | Iterable[str] = (),
        supersedes: int | None = None,
    ) -> Message:
        """Posts a message once, however often it has to be sent, and returns it when it is durable.

        A second call with the same `key` returns the first one's message, also in another process.
        With `if_match`, the channel's last seq must be that number (in `era`). With `follows`, the
        send with that key must be stored. Otherwise this raises a ConflictError. In a conversation
        with an agent, the message replaces the user's turns from the seq `supersedes` on.
        """
        body: Json = {"username": self._author(username), "message": message, "reply_to": reply_to}
        body |= without_none(data=data, thread=thread, follows=follows, timestamp=timestamp)
        body |= without_none(mentions=name_list(mentions) or None, supersedes=supersedes)
        headers = None if if_match is None else {"If-Match": f'"{if_match:d}"'}
        # The name in the query admits a backend to that user's private channels.
        path = with_query(self._user.path(f"{self._path}/messages", username), era=era)
        own_key, post = write_key(key), None
        is_conditional = if_match is not None or era is not None or supersedes is not None
        if not is_conditional and len(dumps(body).encode()) <= POST_BYTES_MAX:
            # With `changes`, the `hello` shows whether the node is new enough for `follows`.
            socket = with_query(self._publish_path(username), changes="true")
            fields = without_none(**body | {"username": None})
            post = Post(socket, own_key, fields, may_be_repeat=key is not None)
        async with self._turn(post) as ack:
            if ack:
                posted = Message.from_json(ack)
            else:
                if supersedes is not None:
                    await self._user.check_supersedes(username)
                response = await self._http.write_keyed("POST", path, body, own_key, headers)
                posted = _posted(response, body)
        self._mark_posted(posted, username)
        return posted

    async def send_many(self, messages: Iterable[str | Mapping[str, Any]]) -> list[Message]:
        """Posts messages in order, many per round trip. Each is a text, or has `send`'s arguments.

        It stops at the first that fails. The `index` of an AccordError says which one that was.
        """

        async def send(index: int, arguments: Mapping[str, Any]) -> Message:
            try:
                return await self.send(**arguments)
            except Exception as error:
                # Cancelled here, before the next send gets its turn.
                for task in tasks[index + 1 :]:
                    task.cancel()
                if isinstance(error, AccordError):
                    error.index = index
                raise

        items = [{"message": it} if isinstance(it, str) else it for it in message_list(messages)]
        tasks = [asyncio.create_task(send(*item)) for item in enumerate(items)]
        await asyncio.gather(*tasks, return_exceptions=True)
        return [task.result() for task in tasks]

    async def schedule(
        self,
        message: str,
        at: datetime | int,
        *,
        reply_to: str | None = None,
        username: str | None = None,
        key: str | None = None,
        data: Json | None = None,
        thread: int | None = None,
    ) -> Scheduled:
        """Has the cluster post a message later. `at` is a datetime or Unix milliseconds."""
        deliver_at = unix_ms("at", at)
        body: Json = {"username": self._author(username), "message": message}
        body |= without_none(deliver_at=deliver_at, reply_to=reply_to, data=data, thread=thread)
        path = self._user.path(f"{self._path}/messages", username)
        return Scheduled.from_json(parse_json(await self._write("POST", path, body, key)))

    async def transact(
        self,
        *,
        if_: Mapping[str, str | None] | None = None,
        set: Mapping[str, Any] | None = None,
        add: Mapping[str, int] | None = None,
        delete: str | Iterable[str] = (),
        message: str | Mapping[str, Any] | None = None,
        username: str | None = None,
        key: str | None = None,
        era: str | None = None,
    ) -> Receipt:
        """Changes the state and posts a message in one atomic step, exactly once.

        Raises VersionMismatchError unless each key in `if_` has that version. None means that the
        key must not exist. `message` is a text, or has `message`, `data`, `reply_to` and `thread`.
        """
        body = transaction_body(if_, set, add, delete, message)
        path = with_query(self._user.path(f"{self._path}/state", username), era=era)
        with needs_route("state"):
            async with self._turn():
                if body.get("message", {}).get("supersedes") is not None:
                    await self._user.check_supersedes(username)
                response = await self._http.write_keyed("POST", path, body, key)
        receipt = Receipt.from_json(parse_json(response))
        if receipt.message:
            _check_superseded(receipt.message, body["message"])
            self._mark_posted(receipt.message, username)
        return receipt

    async def read_state(self, *, prefix: str | None = None, era: str | None = None) -> State:
        """Reads the current state, or its keys that begin with `prefix`."""
        path = with_query(self._user.path(f"{self._path}/state"), prefix=prefix or None, era=era)
        with needs_route("state"):
            return State.from_json(parse_json(await self._http.get(path)))

    async def signal(self, data: object) -> None:
        """Sends up to 2 KiB of JSON to the channel's watchers. It is not stored and may be lost."""
        if len(dumps(data).encode()) > _SIGNAL_BYTES_MAX:
            raise ValueError(f"a signal holds at most {_SIGNAL_BYTES_MAX} bytes of JSON")
        if not await self._sockets.signal(self.id, data):
            with needs_route("signals"):
                await self._http.post_once(self._user.path(f"{self._path}/signal"), {"data": data})

    async def request(
        self,
        path: str,
        *,
        method: str | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Any:
        """Like `AsyncAccord.request`, for a route below this channel, such as "/scheduled"."""
        if path[:1] not in ("", "/", "?"):
            raise ValueError(f'a path must begin with "/", unlike {path!r}')
        return await self._http.call(self._path + path, method, body, headers, key)

    async def edit(
        self,
        seq: int,
        message: str | EllipsisType = ...,
        *,
        data: Json | EllipsisType | None = ...,
        username: str | None = None,
        key: str | None = None,
        era: str | None = None,
    ) -> Message:
        """Replaces the text, the data or both, and returns the message. None removes the data."""
        body = without_ellipsis(message=message, data=data)
        edited = await self._write("PATCH", self._message_path(seq, "", username, era), body, key)
        return Message.from_json(parse_json(edited))

    async def delete(
        self,
        seq: int,
        *,
        username: str | None = None,
        key: str | None = None,
        era: str | None = None,
    ) -> None:
        """Deletes a message's content. The message keeps its place, with `deleted` set."""
        await self._write("DELETE", self._message_path(seq, "", username, era), None, key)

    async def react(
        self,
        seq: int,
        reaction: str,
        on: bool = True,
        *,
        username: str | None = None,
        key: str | None = None,
        era: str | None = None,
    ) -> None:
        """Adds the user's reaction to a message, or removes it."""
        segment = path_segment("a reaction", reaction)
        path = self._message_path(seq, f"/reactions/{segment}", username, era)
        await self._write("PUT" if on else "DELETE", path, None, key)

    async def reactors(self, seq: int, reaction: str) -> list[UserInfo]:
        """The users who have this reaction on a message, sorted by name."""
        rest = f"/reactions/{path_segment('a reaction', reaction)}"
        items = await self._http.get_all_pages(self._message_path(seq, rest, None, None))
        return [UserInfo.from_json(item) for item in items]

    @asynccontextmanager
    async def stream(
        self,
        *,
        reply_to: str | None = None,
        username: str | None = None,
        data: Json | None = None,
        thread: int | None = None,
    ) -> AsyncIterator[AsyncStream]:
        """Opens a message that grows with each `write`, and completes it when the block ends.

        An exception marks the message as interrupted. If someone stops or deletes the message,
        the block ends early without an error, and `interrupted` is set.
        """
        stream = await self._open_stream(reply_to, username, data, thread)
        try:
            yield stream
        except BaseException as error:
            if not await stream._exit(error):
                raise
        else:
            await stream._exit(None)

    async def stop(
        self, seq: int, *, username: str | None = None, era: str | None = None
    ) -> Message:
        """Ends a streamed message as interrupted, unless it has ended already."""
        stopped = await self._http.write("POST", self._message_path(seq, "/stop", username, era))
        return Message.from_json(parse_json(stopped))

    async def era(self) -> str | None:
        """Reads the current era. Call it before you read the messages that you will change.

        With this `era`, a write that names a seq raises EraChangedError after a recovery.
        """
        return (await self._history.read(limit=1)).era

    async def get(self, seq: int) -> Message:
        """Reads one message in its current form."""
        return await self._history.message(seq)

    async def replies(
        self, seq: int, *, after: int | None = None, limit: int = 50
    ) -> list[Message]:
        """Up to 1,000 messages of the thread with this root, oldest first."""
        return await self._history.replies(seq, after, limit)

    async def search(
        self, words: str, *, before: int | None = None, limit: int = 50
    ) -> list[Message]:
        """Up to 1,000 messages that contain all the words, in any letter case, newest first."""
        return await self._history.search(words, before, limit)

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

    async def top_level(self, *, before: int | None = None, limit: int = 50) -> list[Message]:
        """Up to 1,000 of the newest messages that are not replies in a thread, oldest first."""
        return await self._history.top_level(before, limit)

    def messages(
        self, *, after: int | None = None, era: str | None = None
    ) -> AsyncGenerator[Message, None]:
        """Every message after a seq (default: from the start of the loop), once and in order.

        Raises EraChangedError if the channel is recovered meanwhile, or is no longer in `era`.
        """
        return AsyncMessages(self.subscribe, after, era)

    @asynccontextmanager
    async def subscribe(
        self, *, after: int | None = None, era: str | None = None, caught_up: bool = False
    ) -> AsyncIterator[AsyncSubscription]:
        """Like `messages`, with live events too. The channel is joined when the block begins.

        With `caught_up`, a `CaughtUp` event follows the replay of each connection.
        """
        newest = await self._history.read(limit=1, era=era)
        if after is not None and not 0 <= after <= (head := head_of(newest)):
            raise ValueError(f"after={after} is not between 0 and the channel's last seq, {head}")
        inbox, sockets = Inbox(), self._sockets
        feed = sockets.attach(self.server_id, self.id, inbox)
        subscription = AsyncSubscription(
            feed, inbox, self._history, after, newest, caught_up=caught_up
        )
        try:
            await self._wait_joined(inbox.changed, inbox.changed.is_set, sockets.shared)
            if inbox.error:
                raise inbox.error
            yield subscription
        finally:
            subscription._close()
            sockets.detach(feed, inbox)

    @asynccontextmanager
    async def watch(
        self,
        *,
        history: int = 0,
        after: str | int | None = None,
        era: str | None = None,
        keep: int = KEEP_DEFAULT,
        state: bool = False,
        caught_up: bool = False,
    ) -> AsyncIterator[AsyncWatch]:
        """Like `subscribe`, with edits, deletions, reactions, appends, trims and signals too.

        The watch keeps up to `keep` messages current. It starts with the last `history` messages,
        or continues `after` a position. With `state`, it keeps `values` and `versions` current too.
        """
        if not 0 <= history <= min(keep, PAGE_ITEMS):
            raise ValueError(f"history must be from 0 to {PAGE_ITEMS}, and at most keep")
        if after is None:
            start = await self._history.read_newest(history)
        elif history:
            raise ValueError("pass either history or after")
        else:
            start = Page([], era, Position.parse(after))
        if state:
            await self._check_state_supported()
        async with self._watch(start, Timeline(start.messages, keep), state, caught_up) as watch:
            yield watch

    @asynccontextmanager
    async def thread(
        self, seq: int, *, keep: int = KEEP_DEFAULT, caught_up: bool = False
    ) -> AsyncIterator[AsyncWatch]:
        """Watches one thread. Its `messages` are the root and the newest `keep` replies.

        The watch raises GoneError once all are trimmed, or where another would report a `Gap`.
        """
        start = await self._history.read_thread(seq, keep)
        timeline = ThreadTimeline(seq, start.messages, keep)
        async with self._watch(start, timeline, False, caught_up) as watch:
            yield watch

    async def typing(self) -> None:
        """Shows the user as typing. Does nothing without a connected subscription or watch."""
        await self._sockets.typing(self.id)

    async def jobs(self, *, state: JobState | None = None) -> list[JobInfo]:
        """The unfinished and the recently finished jobs of agents."""
        items = await self._http.get_all_pages(with_query(f"{self._path}/jobs", state=state))
        return [JobInfo.from_json(item) for item in items]

    async def cancel_job(self, id: str) -> None:
        """Cancels an unfinished job. A streamed reply keeps its text."""
        await self._http.write("DELETE", f"{self._path}/jobs/{path_segment('an id', id)}")

    async def members(self) -> list[Member]:
        """The members, sorted by user name."""
        return [Member.from_json(item) for item in await self._list_users("members")]

    async def add_member(self, username: str) -> None:
        """Adds a member. Adding another user needs `manage` in the channel."""
        await self._set_user("PUT", "members", username)

    async def remove_member(self, username: str) -> None:
        """Removes a member. Removing another user needs `manage` in the channel."""
        await self._set_user("DELETE", "members", username)

    async def join(self) -> None:
        """Puts a public channel on the user's list, with all its messages marked as read."""
        await self.add_member(await self._user.name())

    async def leave(self) -> None:
        """Ends the user's membership. A direct conversation is hidden until its next message."""
        name = await self._user.name()
        # A private channel is hidden from a retry whose first attempt has succeeded.
        with suppress(NotFoundError):
            await self.remove_member(name)

    async def block(self, username: str) -> None:
        """Blocks the other user of a direct conversation. In another channel, this is a ban."""
        await self._set_user("PUT", "bans", username)

    async def unblock(self, username: str) -> None:
        """Undoes `block`."""
        await self._set_user("DELETE", "bans", username)

    async def blocked(self) -> list[Member]:
        """The users who are blocked in this conversation, or banned from this channel."""
        return [Member.from_json(it | {"banned": True}) for it in await self._list_users("bans")]

    async def update_membership(
        self,
        *,
        muted: bool | None = None,
        marked_unread: bool | None = None,
        username: str | None = None,
    ) -> None:
        """Mutes the channel for the user or marks it as unread, or undoes that."""
        body = without_none(muted=muted, marked_unread=marked_unread)
        await self._user.set_preferences(self.id, body, username)

    async def mark_read(self, seq: int | None = None, *, username: str | None = None) -> None:
        """Advances the user's read mark, by default to the head. Only a member has a mark."""
        if seq is None:
            history = History(self._http, self.server_id, self.id, self._author(username))
            seq = head_of(await history.read(limit=1))
        await self._http.write("PUT", self._user.path(f"{self._path}/read", username), {"seq": seq})
        if username in (None, self._user.username):
            self._core.registry.current().marks.marked(self._path, seq)

    @property
    def _http(self) -> Http:
        return self._core.registry.current().http

    @property
    def _sockets(self) -> Sockets:
        return self._core.registry.current().sockets

    @property
    def _user(self) -> User:
        return self._core.registry.current().user

    @property
    def _history(self) -> History:
        return History(self._http, self.server_id, self.id, self._core.username)

    def _turn(self, post: Post | None = None) -> AbstractAsyncContextManager[Json | None]:
        return self._core.registry.current().outbox(self).turn(post)

    def _publish_path(self, username: str | None) -> str:
        return with_query(f"{self._path}/connect", receive="false", username=self._author(username))

    async def _list_users(self, kind: str) -> list[Json]:
        with needs_members():
            return await self._http.get_all_pages(self._user.path(f"{self._path}/{kind}"))

    async def _set_user(self, method: str, kind: str, username: str) -> None:
        path = f"{self._path}/{kind}/{path_segment('a user name', username)}"
        await self._http.write(method, self._user.path(path))

    def _mark_posted(self, message: Message, username: str | None) -> None:
        # A bridge or an importer posts for users who have not read the channel.
        if username in (None, self._user.username):
            self._core.registry.current().marks.posted(self._path, message.seq)

    def _author(self, username: str | None) -> str | None:
        return self._user.username if username is None else username

    def _message_path(self, seq: int, rest: str, username: str | None, era: str | None) -> str:
        path = f"{self._path}/messages/{seq:d}{rest}"
        return with_query(path, username=self._author(username), era=era)

    async def _write(
        self, method: str, path: str, body: Json | None, key: str | None
    ) -> httpx.Response:
        async with self._turn():
            return await self._http.write_keyed(method, path, body, key)

    async def _open_stream(
        self, reply_to: str | None, username: str | None, data: Json | None, thread: int | None
    ) -> AsyncStream:
        author = self._author(username)
        body = without_none(
            username=author, message="", streaming=True, reply_to=reply_to, data=data, thread=thread
        )
        path = self._user.path(f"{self._path}/messages", username)
        async with self._turn():
            response = await self._http.write("POST", path, body)
        message = _posted(response, body)
        self._mark_posted(message, username)
        path = self._publish_path(username)
        era = response.headers.get("Accord-Era")
        return AsyncStream(
            self._http, path, message, era, lambda: self.stop(message.seq, username=author, era=era)
        )

    @asynccontextmanager
    async def _watch(
        self, start: Page, timeline: Timeline, state: bool, caught_up: bool
    ) -> AsyncIterator[AsyncWatch]:
        watch = AsyncWatch(
            self._sockets, self._history, start, timeline, state=state, caught_up=caught_up
        )
        try:
            feed = watch._feed
            await self._wait_joined(
                feed.changed,
                lambda: feed.error or (feed.joins and not feed.needs_snapshot),
                watch._socket,
                lambda: feed.node is not None,
            )
            # The watch reports a GoneError as its first event.
            has_begun = feed.joins and not feed.needs_snapshot
            if feed.error and not has_begun and not isinstance(feed.error, GoneError):
                raise feed.error
            watch._load_snapshot()
            yield watch
        finally:
            watch._close()

    async def _check_state_supported(self) -> None:
        """Raises an error for an older node, which would ignore `state` in a join."""
        try:
            await self.read_state(prefix=_PROBE_PREFIX)
        except AccordError as error:
            # Until an upgrade is finalized, a join gets an empty snapshot.
            if error.problem != "/problems/not-finalized":
                raise

    async def _wait_joined(
        self,
        changed: asyncio.Event,
        is_joined: Callable[[], object],
        socket: Socket,
        awaits_snapshot: Callable[[], bool] = lambda: False,
    ) -> None:
        """Waits beyond the timeout while a snapshot is arriving over a slow link."""
        while not is_joined():
            before = socket.received_bytes
            try:
                async with asyncio.timeout(self._http.timeout):
                    while not is_joined():
                        changed.clear()
                        await changed.wait()
            except TimeoutError:
                is_loading = (
                    awaits_snapshot() and socket.received_bytes - before >= _PROGRESS_BYTES_MIN
                )
                if not is_loading:
                    cause = socket.last_error
                    detail = f"the channel was not joined in time: {cause or 'no answer'}"
                    raise UnavailableError(detail) from cause


def message_list(
    messages: Iterable[str | Mapping[str, Any]],
) -> list[str | Mapping[str, Any]]:
    if isinstance(messages, str | Mapping):
        raise TypeError("send_many takes a list of messages")
    return list(messages)


def _posted(response: httpx.Response, body: Json) -> Message:
    """Raises an error if a node of an older version has ignored part of the post."""
    message = Message.from_json(parse_json(response))
    asked = body.keys() & {"data", "thread", "follows", "timestamp"}
    if asked and "Accord-Pos" not in response.headers:
        detail = f"the node is too old for {', '.join(sorted(asked))}"
        raise AccordError(f"{detail}; it stored only the text, as message {message.seq}", 501)
    _check_superseded(message, body)
    return message


def _check_superseded(message: Message, post: Json) -> None:
    """Catches a post that has reached an older node than the one that listed its features."""
    if post.get("supersedes") and not message.supersedes:
        raise AccordError(
            f"the node is too old for supersedes; message {message.seq} lacks it", 501
        )
