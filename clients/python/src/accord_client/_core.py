"""The lifetime of a client's connections.

Sockets, locks and tasks belong to one event loop, so a client has separate ones for each loop that
uses it. They are closed when that loop shuts down, or when the client is closed or dropped.
"""

import asyncio
import os
import ssl
import threading
import weakref
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from functools import partial

from ._errors import ClosedError
from ._http import Http
from ._marks import Marks
from ._outbox import Outbox
from ._retry import Nodes
from ._socket import Sockets
from ._threads import resolve_without_pool
from ._tokens import Token, TokenCache, Tokens
from ._user import User

# A program may abandon loops without closing them. Beyond this number, the oldest is released.
_STOPPED_LOOPS_MAX = 8


class Core:
    """Shared by a client and its channels. No background task refers to it."""

    def __init__(
        self,
        nodes: Nodes,
        username: str | None,
        token: Token | None,
        tls: ssl.SSLContext,
        timeout: float | None,
    ) -> None:
        self.nodes = nodes
        self.username = username
        # The function may refer to the client, so the cache has only a weak reference to this.
        self._token = partial(token) if callable(token) else token
        self.registry = Registry(nodes, username, TokenCache(self._token), tls, timeout)
        weakref.finalize(self, self.registry.release).atexit = False


class Connections:
    """The part of a client that belongs to the running event loop."""

    def __init__(self, http: Http, username: str | None) -> None:
        self.http = http
        self.sockets = Sockets(http, username)
        self.user = User(http, username)
        self.marks = Marks(http, self.user)
        self.is_closed = False
        self._outboxes = weakref.WeakKeyDictionary[object, Outbox]()
        self._closing: asyncio.Task[None] | None = None
        # A loop closes its started generators when it shuts down. Unlike a task, a suspended
        # generator does not delay a program that waits for all tasks.
        self._guard = self._close_at_shutdown()
        with suppress(StopIteration):
            self._guard.asend(None).send(None)

    def outbox(self, channel: object) -> Outbox:
        if channel not in self._outboxes:
            self._outboxes[channel] = Outbox(self.http)
        return self._outboxes[channel]

    async def close(self) -> None:
        await self._close()
        with suppress(RuntimeError):  # The loop's shutdown is already running the generator.
            await self._guard.aclose()

    def start_closing(self) -> None:
        self._closing = self._closing or asyncio.create_task(self.close())

    async def _close_at_shutdown(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            await self._close()

    async def _close(self) -> None:
        if not self.is_closed:
            await self.sockets.close()
            await self.http.close()
            self.is_closed = True


class Registry:
    """A client's settings, and its connections by event loop. Any thread may use it."""

    def __init__(
        self,
        nodes: Nodes,
        username: str | None,
        tokens: TokenCache,
        tls: ssl.SSLContext,
        timeout: float | None,
    ) -> None:
        self.timeout = timeout
        self._nodes = nodes
        self._username = username
        self._tokens = tokens
        self._tls = tls
        self._is_closed = False
        # A forked child must leave its parent's connections alone, so they are kept by process.
        self._by_process: dict[int, dict[asyncio.AbstractEventLoop, Connections]] = {}

    def current(self) -> Connections:
        loop = asyncio.get_running_loop()
        found = self._by_loop.get(loop)
        if found and (self._is_closed or not found.is_closed):
            return found
        if self._is_closed:
            raise ClosedError("the client is closed")
        self._release_stopped_loops()
        if not threading.main_thread().is_alive():
            # The interpreter is exiting, and has shut down all thread pools.
            resolve_without_pool(loop)
        http = Http(self._nodes, Tokens(self._tokens), self._tls, self.timeout)
        new = self._by_loop[loop] = Connections(http, self._username)
        return new

    async def close(self) -> None:
        """Closes the connections of this loop, and tells the other loops to close theirs."""
        self._is_closed = True
        own = self._by_loop.get(asyncio.get_running_loop())
        self.notify(lambda each: None if each is own else each.start_closing())
        if own:
            await own.close()

    async def flush(self) -> None:
        if own := self._by_loop.get(asyncio.get_running_loop()):
            await own.marks.close()

    def release(self) -> None:
        """Closes all connections without waiting."""
        self.notify(Connections.start_closing)

    def notify(self, action: Callable[[Connections], None]) -> None:
        """Runs the action on each loop."""
        for loop, connections in self._by_loop.copy().items():
            _call_soon(loop, action, connections)

    @property
    def _by_loop(self) -> dict[asyncio.AbstractEventLoop, Connections]:
        return self._by_process.setdefault(os.getpid(), {})

    def _release_stopped_loops(self) -> None:
        stopped = [loop for loop in self._by_loop.copy() if not loop.is_running()]
        for age, loop in enumerate(reversed(stopped)):
            is_due = loop.is_closed() or age >= _STOPPED_LOOPS_MAX
            if is_due and (connections := self._by_loop.pop(loop, None)):
                _call_soon(loop, Connections.start_closing, connections)


def _call_soon(
    loop: asyncio.AbstractEventLoop, action: Callable[[Connections], None], on: Connections
) -> None:
    # A closed loop runs nothing. The garbage collector closes its remaining sockets.
    with suppress(RuntimeError):
        if not on.is_closed:
            loop.call_soon_threadsafe(action, on)
