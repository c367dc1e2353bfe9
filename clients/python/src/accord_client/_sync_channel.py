"""A channel of the client for code without asyncio."""

from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from types import EllipsisType
from typing import Any

from ._agents import JobInfo, JobState
from ._channel import KEEP_DEFAULT, AsyncChannel, message_list
from ._errors import ClosedError
from ._json import Json
from ._loop import LoopThread
from ._messages import AsyncMessages, Messages
from ._models import Member, Message, Receipt, Scheduled, UserInfo
from ._state import State
from ._sync_handles import Stream, Subscription, Watch
from ._user import name_list


class Channel:
    """A channel, from `Accord.channel`."""

    def __init__(self, loop: LoopThread, channel: AsyncChannel) -> None:
        self.server_id = channel.server_id
        self.id = channel.id
        self._loop = loop
        self._channel = channel

    @contextmanager
    def stream(
        self,
        *,
        reply_to: str | None = None,
        username: str | None = None,
        data: Json | None = None,
        thread: int | None = None,
    ) -> Iterator[Stream]:
        """Opens a message that grows with each `write`, and completes it when the block ends.

        An exception marks the message as interrupted. If someone stops or deletes the message,
        the block ends early without an error, and `interrupted` is set.
        """
        stream = self._loop.run(self._channel._open_stream(reply_to, username, data, thread))
        try:
            yield Stream(self._loop, stream)
        except BaseException as error:
            with suppress(ClosedError):
                if self._loop.run(stream._exit(error)):
                    return
            raise
        self._loop.run(stream._exit(None))

    def messages(
        self, *, after: int | None = None, era: str | None = None
    ) -> Generator[Message, None, None]:
        """Every message after a seq (default: from the start of the loop), once and in order.

        Raises EraChangedError if the channel is recovered meanwhile, or is no longer in `era`.
        """
        return Messages(self._loop, AsyncMessages(self._channel.subscribe, after, era))

    # generate_sync.py writes the rest of this class. Do not edit it.

    def send(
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
        return self._loop.run(
            self._channel.send(
                message,
                reply_to=reply_to,
                username=username,
                key=key,
                data=data,
                thread=thread,
                if_match=if_match,
                era=era,
                follows=follows,
                timestamp=timestamp,
                mentions=name_list(mentions),
                supersedes=supersedes,
            )
        )

    def send_many(self, messages: Iterable[str | Mapping[str, Any]]) -> list[Message]:
        """Posts messages in order, many per round trip. Each is a text, or has `send`'s arguments.

        It stops at the first that fails. The `index` of an AccordError says which one that was.
        """
        return self._loop.run(self._channel.send_many(message_list(messages)))

    def schedule(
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
        return self._loop.run(
            self._channel.schedule(
                message, at, reply_to=reply_to, username=username, key=key, data=data, thread=thread
            )
        )

    def transact(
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
        return self._loop.run(
            self._channel.transact(
                if_=if_,
                set=set,
                add=add,
                delete=delete,
                message=message,
                username=username,
                key=key,
                era=era,
            )
        )

    def read_state(self, *, prefix: str | None = None, era: str | None = None) -> State:
        """Reads the current state, or its keys that begin with `prefix`."""
        return self._loop.run(self._channel.read_state(prefix=prefix, era=era))

    def signal(self, data: object) -> None:
        """Sends up to 2 KiB of JSON to the channel's watchers. It is not stored and may be lost."""
        self._loop.run(self._channel.signal(data))

    def request(
        self,
        path: str,
        *,
        method: str | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Any:
        """Like `Accord.request`, for a route below this channel, such as "/scheduled"."""
        return self._loop.run(
            self._channel.request(path, method=method, body=body, headers=headers, key=key)
        )

    def edit(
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
        return self._loop.run(
            self._channel.edit(seq, message, data=data, username=username, key=key, era=era)
        )

    def delete(
        self,
        seq: int,
        *,
        username: str | None = None,
        key: str | None = None,
        era: str | None = None,
    ) -> None:
        """Deletes a message's content. The message keeps its place, with `deleted` set."""
        self._loop.run(self._channel.delete(seq, username=username, key=key, era=era))

    def react(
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
        self._loop.run(self._channel.react(seq, reaction, on, username=username, key=key, era=era))

    def reactors(self, seq: int, reaction: str) -> list[UserInfo]:
        """The users who have this reaction on a message, sorted by name."""
        return self._loop.run(self._channel.reactors(seq, reaction))

    def stop(self, seq: int, *, username: str | None = None, era: str | None = None) -> Message:
        """Ends a streamed message as interrupted, unless it has ended already."""
        return self._loop.run(self._channel.stop(seq, username=username, era=era))

    def era(self) -> str | None:
        """Reads the current era. Call it before you read the messages that you will change.

        With this `era`, a write that names a seq raises EraChangedError after a recovery.
        """
        return self._loop.run(self._channel.era())

    def get(self, seq: int) -> Message:
        """Reads one message in its current form."""
        return self._loop.run(self._channel.get(seq))

    def replies(self, seq: int, *, after: int | None = None, limit: int = 50) -> list[Message]:
        """Up to 1,000 messages of the thread with this root, oldest first."""
        return self._loop.run(self._channel.replies(seq, after=after, limit=limit))

    def search(self, words: str, *, before: int | None = None, limit: int = 50) -> list[Message]:
        """Up to 1,000 messages that contain all the words, in any letter case, newest first."""
        return self._loop.run(self._channel.search(words, before=before, limit=limit))

    def history(
        self,
        *,
        before: int | None = None,
        after: int | None = None,
        limit: int = 50,
        era: str | None = None,
    ) -> list[Message]:
        """Up to 1,000 messages, oldest first: the newest ones, or those before or after a seq."""
        return self._loop.run(
            self._channel.history(before=before, after=after, limit=limit, era=era)
        )

    def top_level(self, *, before: int | None = None, limit: int = 50) -> list[Message]:
        """Up to 1,000 of the newest messages that are not replies in a thread, oldest first."""
        return self._loop.run(self._channel.top_level(before=before, limit=limit))

    @contextmanager
    def subscribe(
        self, *, after: int | None = None, era: str | None = None, caught_up: bool = False
    ) -> Iterator[Subscription]:
        """Like `messages`, with live events too. The channel is joined when the block begins.

        With `caught_up`, a `CaughtUp` event follows the replay of each connection.
        """
        with self._loop.enter(
            self._channel.subscribe(after=after, era=era, caught_up=caught_up)
        ) as handle:
            yield Subscription(self._loop, handle)

    @contextmanager
    def watch(
        self,
        *,
        history: int = 0,
        after: str | int | None = None,
        era: str | None = None,
        keep: int = KEEP_DEFAULT,
        state: bool = False,
        caught_up: bool = False,
    ) -> Iterator[Watch]:
        """Like `subscribe`, with edits, deletions, reactions, appends, trims and signals too.

        The watch keeps up to `keep` messages current. It starts with the last `history` messages,
        or continues `after` a position. With `state`, it keeps `values` and `versions` current too.
        """
        with self._loop.enter(
            self._channel.watch(
                history=history, after=after, era=era, keep=keep, state=state, caught_up=caught_up
            )
        ) as handle:
            yield Watch(self._loop, handle)

    @contextmanager
    def thread(
        self, seq: int, *, keep: int = KEEP_DEFAULT, caught_up: bool = False
    ) -> Iterator[Watch]:
        """Watches one thread. Its `messages` are the root and the newest `keep` replies.

        The watch raises GoneError once all are trimmed, or where another would report a `Gap`.
        """
        with self._loop.enter(self._channel.thread(seq, keep=keep, caught_up=caught_up)) as handle:
            yield Watch(self._loop, handle)

    def typing(self) -> None:
        """Shows the user as typing. Does nothing without a connected subscription or watch."""
        self._loop.run(self._channel.typing())

    def jobs(self, *, state: JobState | None = None) -> list[JobInfo]:
        """The unfinished and the recently finished jobs of agents."""
        return self._loop.run(self._channel.jobs(state=state))

    def cancel_job(self, id: str) -> None:
        """Cancels an unfinished job. A streamed reply keeps its text."""
        self._loop.run(self._channel.cancel_job(id))

    def members(self) -> list[Member]:
        """The members, sorted by user name."""
        return self._loop.run(self._channel.members())

    def add_member(self, username: str) -> None:
        """Adds a member. Adding another user needs `manage` in the channel."""
        self._loop.run(self._channel.add_member(username))

    def remove_member(self, username: str) -> None:
        """Removes a member. Removing another user needs `manage` in the channel."""
        self._loop.run(self._channel.remove_member(username))

    def join(self) -> None:
        """Puts a public channel on the user's list, with all its messages marked as read."""
        self._loop.run(self._channel.join())

    def leave(self) -> None:
        """Ends the user's membership. A direct conversation is hidden until its next message."""
        self._loop.run(self._channel.leave())

    def block(self, username: str) -> None:
        """Blocks the other user of a direct conversation. In another channel, this is a ban."""
        self._loop.run(self._channel.block(username))

    def unblock(self, username: str) -> None:
        """Undoes `block`."""
        self._loop.run(self._channel.unblock(username))

    def blocked(self) -> list[Member]:
        """The users who are blocked in this conversation, or banned from this channel."""
        return self._loop.run(self._channel.blocked())

    def update_membership(
        self,
        *,
        muted: bool | None = None,
        marked_unread: bool | None = None,
        username: str | None = None,
    ) -> None:
        """Mutes the channel for the user or marks it as unread, or undoes that."""
        self._loop.run(
            self._channel.update_membership(
                muted=muted, marked_unread=marked_unread, username=username
            )
        )

    def mark_read(self, seq: int | None = None, *, username: str | None = None) -> None:
        """Advances the user's read mark, by default to the head. Only a member has a mark."""
        self._loop.run(self._channel.mark_read(seq, username=username))
