"""What the cluster sends, as immutable values."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Literal, Self, TypeAlias

from ._changes import Appended, Change, Deleted, Edited, Gap, Position, Reacted, Trimmed
from ._json import Json, Model, without_none
from ._parts import with_part
from ._state import StateChanged


@dataclass(frozen=True, slots=True)
class Retention(Model):
    """Limits on the age and number of stored messages. `Retention()` keeps them forever."""

    max_age_ms: int | None = None
    max_messages: int | None = None

    def to_json(self) -> Json:
        return without_none(max_age_ms=self.max_age_ms, max_messages=self.max_messages)


@dataclass(frozen=True, slots=True)
class Quota(Model):
    """The limits of a server. `Quota()` limits nothing."""

    stored_bytes: int | None = None
    channels: int | None = None
    write_bytes_per_second: int | None = None

    def to_json(self) -> Json:
        return without_none(**asdict(self))


@dataclass(frozen=True, slots=True)
class Usage(Model):
    """The approximate size of a server."""

    stored_bytes: int
    channels: int
    messages: int


@dataclass(frozen=True, slots=True)
class _Info(Model):
    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name in ("users", "former_users", "allow", "nodes_down"):
            return tuple(value)
        if name == "unreadable_channels":
            return tuple(map(ChannelInfo.from_json, value))
        if name == "quota":
            return Quota.from_json(value)
        return Retention.from_json(value) if name.endswith("retention") else value


@dataclass(frozen=True, slots=True)
class ServerInfo(_Info):
    id: str
    name: str
    topic: str | None = None
    data: Json | None = field(default=None, hash=False)
    retention: Retention | None = None
    quota: Quota | None = None
    members_only: bool = False
    external_id: str | None = None


@dataclass(frozen=True, slots=True)
class ChannelInfo(_Info):
    """`effective_retention` is the channel's own `retention`, or else its server's.

    Only a `direct` conversation has `users` and `display_names`, and may have an `agent`.
    Its `former_users` were removed from the server.
    """

    id: str
    name: str
    server_id: str
    topic: str | None = None
    data: Json | None = field(default=None, hash=False)
    retention: Retention | None = None
    effective_retention: Retention | None = None
    private: bool = False
    direct: bool = False
    users: tuple[str, ...] = ()
    display_names: Mapping[str, str] = field(default_factory=dict, hash=False)
    agent: str | None = None
    former_users: tuple[str, ...] = ()
    external_id: str | None = None


@dataclass(frozen=True, slots=True)
class UserInfo(Model):
    username: str
    display_name: str | None = None


@dataclass(frozen=True, slots=True)
class UserDeletion(_Info):
    """The progress of a user's last deletion, with the numbers of removed items.

    It waits for the `unreadable_channels`, which have only their ids and names.
    """

    state: Literal["queued", "deleting", "erasing", "done"]
    requested_at: int
    messages: int
    reactions: int
    scheduled: int
    jobs: int
    deleted_at: int | None = None
    ahead: int | None = None
    channels_scanned: int | None = None
    channels: int | None = None
    channel: str | None = None
    nodes_down: tuple[int, ...] = ()
    unreadable_channels: tuple[ChannelInfo, ...] = ()


@dataclass(frozen=True, slots=True)
class Invite(Model):
    """An invitation to a server. Only the result of `create_invite` has its secret `code`."""

    id: str
    created_at: int
    uses: int
    created_by: str | None = None
    expires_at: int | None = None
    uses_max: int | None = None
    code: str | None = field(default=None, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Member(_Info):
    """`allow` is the member's grant in the channel or server. `banned` includes a block."""

    username: str
    display_name: str | None = None
    allow: tuple[str, ...] = ()
    banned: bool = False


@dataclass(frozen=True, slots=True)
class Membership(_Info):
    """One of a user's channels. `unread` counts the stored messages after the mark `read_seq`."""

    id: str
    server_id: str
    name: str
    private: bool
    head: int
    read_seq: int
    unread: int
    direct: bool = False
    users: tuple[str, ...] = ()
    display_names: Mapping[str, str] = field(default_factory=dict, hash=False)
    agent: str | None = None
    muted: bool = False
    marked_unread: bool = False

    def _advance(self, head: int, read_seq: int) -> Self:
        """Keeps the higher of the heads, and of the marks."""
        head, read_seq = max(head, self.head), max(read_seq, self.read_seq)
        # This is above the mark if retention has removed unread messages.
        counted_after = max(read_seq, self.head - self.unread)
        return replace(self, head=head, read_seq=read_seq, unread=max(head - counted_after, 0))


@dataclass(frozen=True, slots=True)
class ChannelAdded:
    """The channel is now on the user's list."""

    channel: Membership


@dataclass(frozen=True, slots=True)
class ChannelUpdated:
    """The channel has changed, usually in its head, its read mark or both."""

    channel: Membership


@dataclass(frozen=True, slots=True)
class ChannelRemoved:
    """The channel is no longer on the user's list."""

    channel: Membership


@dataclass(frozen=True, slots=True)
class Reaction(Model):
    """The users who reacted with `key`. `me` is true if the reader is one of them."""

    key: str
    count: int
    me: bool = False


@dataclass(frozen=True, slots=True)
class Replies(Model):
    """`visible` omits the deleted replies. It is None from nodes of older versions."""

    count: int
    last_seq: int
    visible: int | None = field(default=None, compare=False)

    def including(self, seq: int, deleted: int) -> Self:
        """Returns the thread with the reply `seq`, and with at least `deleted` deleted replies."""
        known = 0 if self.visible is None else self.count - self.visible
        if seq <= self.last_seq and deleted <= known:
            return self
        count = self.count + (seq > self.last_seq)
        return type(self)(count, max(seq, self.last_seq), count - max(deleted, known))


@dataclass(frozen=True, slots=True)
class Message(Model):
    """A committed message. `seq` counts from 1 without gaps; `timestamp` is Unix milliseconds.

    `updated` is the position of the last change that this value includes. `display_name` is the
    author's name at the time of the read, so comparisons ignore it.
    """

    id: str
    seq: int
    timestamp: int
    username: str
    message: str
    reply_to: str | None = None
    agent: str | None = None
    data: Json | None = field(default=None, hash=False)
    thread: int | None = None
    replies: Replies | None = None
    reactions: tuple[Reaction, ...] = ()
    edited_at: int | None = None
    deleted: bool = False
    streaming: bool = False
    interrupted: bool = False
    updated: str | None = None
    display_name: str | None = field(default=None, compare=False)
    # Set only in a job's `history` and in an inbox, if part of the text was left out.
    shortened: bool = False
    mentions: tuple[str, ...] = ()
    # These mark an agent's failure notice, and an answer that was cut.
    failed: bool = False
    truncated: bool = False
    # Each has an `id`, a `type`, and a `text_offset` in UTF-16 code units.
    parts: tuple[Json, ...] = field(default=(), hash=False)
    supersedes: int | None = None
    # For an agent's question: its job, and the length of that job's answer when it was asked.
    job: str | None = None
    answer_offset: int = 0
    answer_parts: int = 0

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.timestamp / 1000, UTC)

    def apply(self, event: "Change | Message") -> Self:
        """Returns this message after a change, or after a reply in its thread.

        Returns the same object if the event concerns another message or is already included.
        """
        if isinstance(event, Message | Deleted) and event.thread == self.seq:
            deleted = event.deleted_replies if isinstance(event, Deleted) else 0
            replies = (self.replies or Replies(0, 0)).including(event.seq, deleted)
            return self if replies is self.replies else replace(self, replies=replies)
        if isinstance(event, Message | Trimmed) or event.seq != self.seq:
            return self
        if Position.parse(event.pos) <= Position.parse(self.updated or 0):
            return self
        return replace(self, updated=event.pos, **self._changed_fields(event))

    def _changed_fields(self, change: Edited | Deleted | Reacted | Appended) -> Json:
        match change:
            case Edited(message=text, data=data, edited_at=at, streaming=streaming):
                edit: Json = {
                    "message": text,
                    "data": data,
                    "edited_at": at,
                    "streaming": streaming,
                }
                edit["parts"] = change.parts
                return edit | {it: True for it in ("failed", "truncated") if getattr(change, it)}
            case Deleted():
                content: Json = {"message": "", "data": None, "reactions": (), "edited_at": None}
                flags = {"deleted": True, "streaming": False, "interrupted": False}
                content["parts"] = ()
                return content | flags | {"mentions": (), "failed": False, "truncated": False}
            case Appended(text=text, end=end, interrupted=interrupted):
                content = {"message": self.message + text}
                content["parts"] = with_part(self.parts, change.part)
                flags = {"failed": change.failed, "truncated": change.truncated}
                return content | flags | {"streaming": not end, "interrupted": interrupted}
            case Reacted(key=key):
                by_key = {reaction.key: reaction for reaction in self.reactions}
                is_mine = change.on if change.me else key in by_key and by_key[key].me
                by_key[key] = Reaction(key, change.count, is_mine)
                return {"reactions": tuple(each for each in by_key.values() if each.count)}

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name == "reactions":
            return tuple(map(Reaction.from_json, value))
        if name in ("mentions", "parts"):
            return tuple(value)
        return Replies.from_json(value) if name == "replies" else value


@dataclass(frozen=True, slots=True)
class InboxItem(Membership):
    """`mentions` counts the unread ones, up to 100.

    It is None while the channel has no majority, and so is `last_message`.
    """

    mentions: int | None = None
    last_message: Message | None = None

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name == "last_message":
            return Message.from_json(value)
        return Membership._parse_field(name, value)


@dataclass(frozen=True, slots=True)
class SearchResult:
    """A message, and the id of its channel."""

    channel: str
    message: Message


@dataclass(frozen=True, slots=True)
class Scheduled(Model):
    """A message that the cluster posts at `deliver_at`, in Unix milliseconds."""

    id: str
    deliver_at: int
    username: str
    message: str
    reply_to: str | None = None
    data: Json | None = field(default=None, hash=False)
    thread: int | None = None


@dataclass(frozen=True, slots=True)
class Receipt(Model):
    """A committed transaction. `pos` is the written keys' version, and `sums` the added totals."""

    pos: str
    sums: dict[str, int] = field(hash=False)
    message: Message | None = None

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return Message.from_json(value) if name == "message" and value else value


@dataclass(frozen=True, slots=True)
class Typing(Model):
    username: str


@dataclass(frozen=True, slots=True)
class Signal(Model):
    """An unstored event. `session` identifies the sender's socket, and is None for a request."""

    username: str
    data: Any = field(default=None, hash=False)
    session: str | None = None


@dataclass(frozen=True, slots=True)
class AgentDelta(Model):
    """A piece of an agent's unfinished answer. `offset` counts UTF-16 code units."""

    job: str
    agent: str
    attempt: int
    offset: int
    text: str
    ended: Literal["done", "retry", "stopped"] | None = None


@dataclass(frozen=True, slots=True)
class Answer:
    """An agent's answer so far. `job` is the id of the command."""

    job: str
    agent: str
    attempt: int
    text: str
    ended: Literal["done", "retry", "stopped"] | None = None


@dataclass(frozen=True, slots=True)
class Presence:
    """Who is in the channel now. `users` is None above 100 people.

    `display_names` has the names of those `users` who have one. Comparisons ignore it.
    """

    count: int
    users: frozenset[str] | None
    display_names: Mapping[str, str] = field(default_factory=dict, compare=False)


@dataclass(frozen=True, slots=True)
class Connection:
    """The subscription is now served by this node, or by none while it reconnects.

    `reason` says why the connection has ended. Comparisons ignore it.
    """

    node: int | None
    reason: str | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class CaughtUp:
    """Everything from before the latest connection was returned. Later events are live."""


Event: TypeAlias = Message | Typing | AgentDelta | Presence | Connection | CaughtUp
WatchEvent: TypeAlias = Event | Change | Gap | StateChanged | Signal
MyChannelsEvent: TypeAlias = ChannelAdded | ChannelUpdated | ChannelRemoved | Connection
