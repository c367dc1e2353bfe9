"""Subscriptions, watches, consumers, streams and the user's channels for code without asyncio."""

import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Self

from ._batches import Batch
from ._consumer import AsyncConsumer
from ._errors import AccordError, ClosedError
from ._loop import LoopThread
from ._models import Answer, Event, Membership, Message, MyChannelsEvent, Presence, WatchEvent
from ._my_channels import AsyncMyChannels
from ._reader import Reader
from ._stream import AsyncStream
from ._subscription import AsyncSubscription
from ._watch import AsyncWatch


class Subscription(Reader[Event]):
    """A channel's events, from `Channel.subscribe`. Iteration ends when the client closes."""

    def __init__(self, loop: LoopThread, subscription: AsyncSubscription) -> None:
        super().__init__(loop, subscription)
        self._subscription = subscription

    @property
    def seq(self) -> int:
        """The seq of the last message returned: the `after` with which to continue later."""
        return int(self._cursor[0])

    @property
    def era(self) -> str | None:
        """The era that `seq` belongs to. Store the two together."""
        return self._cursor[1]

    @property
    def is_caught_up(self) -> bool:
        """True if it is connected, and has returned all messages from before that connection."""
        return not self._taken and self._subscription.is_caught_up

    # generate_sync.py writes the rest of this class. Do not edit it.

    @property
    def presence(self) -> Presence:
        """Who is in the channel, as last reported."""
        return self._subscription.presence


class Watch(Reader[WatchEvent]):
    """A channel's events and changes, from `Channel.watch` or `Channel.thread`."""

    def __init__(self, loop: LoopThread, watch: AsyncWatch) -> None:
        super().__init__(loop, watch)
        self._watch = watch

    @property
    def pos(self) -> str:
        """The position of the last event returned: the `after` with which to continue later."""
        return str(self._cursor[0])

    @property
    def era(self) -> str | None:
        """The era that `pos` belongs to. Store the two together."""
        return self._cursor[1]

    @property
    def is_caught_up(self) -> bool:
        """True if the watch is connected, and has returned all that preceded that connection."""
        return not self._taken and self._watch.is_caught_up

    # generate_sync.py writes the rest of this class. Do not edit it.

    @property
    def messages(self) -> list[Message]:
        """The newest messages, oldest first, with every returned event applied."""
        return self._watch.messages

    def message(self, seq: int) -> Message | None:
        """Returns one of `messages`."""
        return self._watch.message(seq)

    @property
    def values(self) -> dict[str, Any]:
        """The channel's state, with every returned event applied. It needs `state=True`."""
        return self._watch.values

    @property
    def versions(self) -> dict[str, str]:
        """The version of each key in `values`."""
        return self._watch.versions

    @property
    def has_older(self) -> bool:
        """False once `messages` is known to begin with the oldest stored message."""
        return self._watch.has_older

    @property
    def presence(self) -> Presence:
        """The users in the channel, as last reported."""
        return self._watch.presence

    @property
    def typing(self) -> list[str]:
        """The other users whose `Typing` was returned in the last five seconds."""
        return self._watch.typing

    @property
    def answers(self) -> list[Answer]:
        """The unfinished answers of agents, with every returned `AgentDelta` applied."""
        return self._watch.answers

    def load_older(self, limit: int = 50) -> list[Message]:
        """Adds up to 1,000 older messages to `messages`, and returns them. `keep` grows to fit."""
        return self._loop.run(self._watch.load_older(limit))


class MyChannels(Reader[MyChannelsEvent]):
    """The user's channels and their changes, from `Accord.watch_my_channels`."""

    def __init__(self, loop: LoopThread, channels: AsyncMyChannels) -> None:
        super().__init__(loop, channels)
        self._channels = channels

    # generate_sync.py writes the rest of this class. Do not edit it.

    @property
    def channels(self) -> list[Membership]:
        """The current list, in no specified order. It stays current even if no event is read."""
        return self._channels.channels

    def channel(self, id: str) -> Membership | None:
        """Returns one of `channels`."""
        return self._channels.channel(id)


class Consumer(Reader[Batch]):
    """The batches of a subscription, from `Accord.consume`. Only one thread may read it."""

    def __init__(self, loop: LoopThread, consumer: AsyncConsumer) -> None:
        super().__init__(loop, consumer)
        self._consumer = consumer
        self._reader: threading.Thread | None = None

    def __iter__(self) -> Self:
        """Gives back the batch at which an earlier loop was left, as by a caught exception."""
        self._check_reader()
        with suppress(ClosedError):
            self._loop.run(self._begin_loop())
        return self

    def get(self, timeout: float | None = None) -> Batch:
        """Acknowledges the previous batch, and returns the next one.

        Raises TimeoutError if none comes in time, and ClosedError after `stop`.
        """
        self._check_reader()
        return super().get(timeout)

    def stop(self) -> None:
        """Ends the iteration after the current batch. A signal handler may call it."""
        self._consumer.stop()

    async def _begin_loop(self) -> None:
        self._taken.clear()
        aiter(self._consumer)

    def _check_reader(self) -> None:
        # A second thread would acknowledge the batch that the first is still handling.
        self._reader = self._reader or threading.current_thread()
        if self._reader is not threading.current_thread():
            raise AccordError("a consumer has one reader; open one for each thread")

    # generate_sync.py writes the rest of this class. Do not edit it.

    def ack(self, batch: Batch) -> None:
        """Acknowledges a batch now. Raises ConflictError if its era has ended."""
        self._loop.run(self._consumer.ack(batch))

    def nack(self, batch: Batch, delay_ms: int | None = None) -> None:
        """Gives a batch back. It is sent again after `delay_ms`, or after a growing delay."""
        self._loop.run(self._consumer.nack(batch, delay_ms))


class Stream:
    """An open streamed message, from `Channel.stream`."""

    def __init__(self, loop: LoopThread, stream: AsyncStream) -> None:
        self.id = stream.id
        self.seq = stream.seq
        self._loop = loop
        self._stream = stream

    @property
    def interrupted(self) -> bool:
        """True once the message is known to have been stopped or deleted."""
        return self._stream.interrupted

    # generate_sync.py writes the rest of this class. Do not edit it.

    def write(self, text: str) -> None:
        """Queues text. It waits only while the queue is full.

        Raises StreamEndedError once the message was stopped or deleted. While there is no text,
        write "" to detect that and to keep the message open.
        """
        self._loop.run(self._stream.write(text))

    def part(self, part: Mapping[str, Any]) -> None:
        """Queues a part after the text so far, or in the place of an earlier one with its `id`."""
        self._loop.run(self._stream.part(part))

    def flush(self) -> None:
        """Waits until all written text is durable."""
        self._loop.run(self._stream.flush())

    def end(self) -> None:
        """Completes the message, and waits until it is durable. The end of the block does this."""
        self._loop.run(self._stream.end())

    def stop(self) -> Message:
        """Ends the message as interrupted, with the text written so far."""
        return self._loop.run(self._stream.stop())
