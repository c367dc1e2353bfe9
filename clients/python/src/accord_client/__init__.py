"""Client for Accord: each message once and in order, whichever node fails."""

from ._async import AsyncAccord
from ._changes import Appended, Change, Deleted, Edited, Gap, Position, Reacted, Trimmed
from ._channel import AsyncChannel
from ._errors import (
    AccordError,
    ClosedError,
    ConflictError,
    EraChangedError,
    ForbiddenError,
    GoneError,
    HeadMismatchError,
    NotFoundError,
    StreamEndedError,
    UnauthenticatedError,
    UnavailableError,
)
from ._models import (
    AgentDelta,
    ChannelInfo,
    Connection,
    Event,
    Message,
    Presence,
    Reaction,
    Replies,
    Retention,
    ServerInfo,
    Typing,
    WatchEvent,
)
from ._stream import AsyncStream
from ._subscription import AsyncSubscription
from ._sync import Accord
from ._sync_channel import Channel
from ._sync_handles import Stream, Subscription, Watch
from ._tokens import Token
from ._watch import AsyncWatch

__all__ = [
    "Accord",
    "AccordError",
    "AgentDelta",
    "Appended",
    "AsyncAccord",
    "AsyncChannel",
    "AsyncStream",
    "AsyncSubscription",
    "AsyncWatch",
    "Change",
    "Channel",
    "ChannelInfo",
    "ClosedError",
    "ConflictError",
    "Connection",
    "Deleted",
    "Edited",
    "EraChangedError",
    "Event",
    "ForbiddenError",
    "Gap",
    "GoneError",
    "HeadMismatchError",
    "Message",
    "NotFoundError",
    "Position",
    "Presence",
    "Reacted",
    "Reaction",
    "Replies",
    "Retention",
    "ServerInfo",
    "Stream",
    "StreamEndedError",
    "Subscription",
    "Token",
    "Trimmed",
    "Typing",
    "UnauthenticatedError",
    "UnavailableError",
    "Watch",
    "WatchEvent",
]
