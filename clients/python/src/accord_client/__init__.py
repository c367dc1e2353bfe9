"""Client for Accord: each message once and in order, whichever node fails."""

from ._async import AsyncAccord, AsyncChannel
from ._errors import (
    AccordError,
    ClosedError,
    EraChangedError,
    ForbiddenError,
    GoneError,
    NotFoundError,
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
    ServerInfo,
    Typing,
)
from ._subscription import AsyncSubscription
from ._sync import Accord, Channel, Subscription
from ._tokens import Token

__all__ = [
    "Accord",
    "AccordError",
    "AgentDelta",
    "AsyncAccord",
    "AsyncChannel",
    "AsyncSubscription",
    "Channel",
    "ChannelInfo",
    "ClosedError",
    "Connection",
    "EraChangedError",
    "Event",
    "ForbiddenError",
    "GoneError",
    "Message",
    "NotFoundError",
    "Presence",
    "ServerInfo",
    "Subscription",
    "Token",
    "Typing",
    "UnauthenticatedError",
    "UnavailableError",
]
