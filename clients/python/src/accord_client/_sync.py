"""The client for code without asyncio: the async one, run on a thread."""

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from os import PathLike
from typing import Self

from ._async import TIMEOUT_S_DEFAULT, AsyncAccord, AsyncChannel
from ._errors import ClosedError
from ._loop import LoopThread
from ._models import ChannelInfo, Event, Message, Presence, ServerInfo
from ._subscription import AsyncSubscription
from ._tokens import Token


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
    ) -> None:
        self._client = AsyncAccord(
            urls, username=username, token=token, ca_file=ca_file, timeout=timeout
        )
        self._loop = LoopThread(cleanup=self._client.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends all subscriptions and connections, also those that other threads wait on."""
        self._loop.close()

    def servers(self) -> list[ServerInfo]:
        """All servers that the caller may see."""
        return self._loop.run(self._client.servers())

    def channels(self, server: str) -> list[ChannelInfo]:
        """The channels of a server, given by name or id."""
        return self._loop.run(self._client.channels(server))

    def channel(self, server: str, channel: str, *, create: bool = False) -> "Channel":
        """A channel, by names or ids. With `create`, names that do not exist are created."""
        found = self._loop.run(self._client.channel(server, channel, create=create))
        return Channel(self._loop, found)


class Channel:
    """A channel, from `Accord.channel`."""

    def __init__(self, loop: LoopThread, channel: AsyncChannel) -> None:
        self.server_id = channel.server_id
        self.id = channel.id
        self._loop = loop
        self._channel = channel

    def send(
        self,
        message: str,
        *,
        reply_to: str | None = None,
        username: str | None = None,
        key: str | None = None,
    ) -> Message:
        """Posts a message once, however often it has to be sent, and returns it when it is durable.

        A second call with the same `key` returns the first one's message, also in another process.
        """
        return self._loop.run(
            self._channel.send(message, reply_to=reply_to, username=username, key=key)
        )

    def history(
        self,
        *,
        before: int | None = None,
        after: int | None = None,
        limit: int = 50,
        era: str | None = None,
    ) -> list[Message]:
        """Up to 1,000 messages, oldest first: the newest ones, or those before or after a seq."""
        reading = self._channel.history(before=before, after=after, limit=limit, era=era)
        return self._loop.run(reading)

    def messages(
        self, *, after: int | None = None, era: str | None = None
    ) -> Generator[Message, None, None]:
        """Every message after a seq (default: from the start of the loop), once and in order.

        Raises EraChangedError if the channel is recovered meanwhile, or is no longer in `era`.
        """
        with self.subscribe(after=after, era=era) as events:
            yield from (event for event in events if isinstance(event, Message))

    @contextmanager
    def subscribe(
        self, *, after: int | None = None, era: str | None = None
    ) -> Iterator["Subscription"]:
        """Like `messages`, with all other events. The channel is joined when the block begins."""
        context = self._channel.subscribe(after=after, era=era)
        subscription = self._loop.run(context.__aenter__())
        try:
            yield Subscription(self._loop, subscription)
        finally:
            # Not waited for: the garbage collector may end a generator on the loop's own thread.
            with suppress(ClosedError):
                self._loop.submit(context.__aexit__(None, None, None))

    def typing(self) -> None:
        """Shows the user as typing. Does nothing without a connected subscription."""
        self._loop.run(self._channel.typing())


class Subscription:
    """A channel's events, from `Channel.subscribe`. Iteration ends when the client closes."""

    def __init__(self, loop: LoopThread, subscription: AsyncSubscription) -> None:
        self._loop = loop
        self._subscription = subscription

    @property
    def seq(self) -> int:
        """The seq of the last message returned: the `after` with which to continue later."""
        return self._subscription.seq

    @property
    def era(self) -> str | None:
        """The era that `seq` belongs to. Store the two together."""
        return self._subscription.era

    @property
    def presence(self) -> Presence:
        """Who is in the channel, as last reported."""
        return self._subscription.presence

    def get(self, timeout: float | None = None) -> Event:
        """The next event. Raises TimeoutError if none comes in time."""
        return self._loop.run(self._subscription.get(timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        try:
            return self.get()
        except ClosedError:
            raise StopIteration from None
