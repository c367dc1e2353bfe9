"""The iterators that `messages` returns.

They have the methods of generators. A real generator would end with the first exception that
interrupts its wait, and its reader would miss all later messages.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, NoReturn

from ._errors import ClosedError
from ._models import Message
from ._reader import AsyncReader, Reader
from ._subscription import AsyncSubscription

_Context = AbstractAsyncContextManager[AsyncSubscription]


class AsyncMessages(AsyncReader[Message], AsyncGenerator[Message, None]):
    """Subscribes at the first call, and again at its cursor if another event loop continues."""

    def __init__(self, subscribe: Callable[..., _Context], after: int | None, era: str | None):
        self._subscribe = subscribe
        self._start = after, era
        self._is_closed = False
        # If this object is dropped, the loop ends the generator inside the context.
        self._context: _Context | None = None
        # A task of its own, so that a caller who polls with a short timeout still makes progress.
        self._opening: asyncio.Task[AsyncSubscription] | None = None
        self._subscription: AsyncSubscription | None = None

    async def get(self, timeout: float | None = None) -> Message:
        if self._is_closed:
            raise ClosedError("the iterator is closed")
        async with asyncio.timeout(timeout):
            try:
                subscription = await self._open()
                while not isinstance(event := await subscription.get(), Message):
                    pass
            except Exception:
                await self.aclose()
                raise
        return event

    async def __anext__(self) -> Message:
        was_closed = self._is_closed
        try:
            return await self.get()
        except ClosedError:
            # A client that was closed before the first call is the caller's mistake.
            if not (was_closed or self._subscription):
                raise
            raise StopAsyncIteration from None

    async def asend(self, value: None) -> Message:
        return await anext(self)

    async def athrow(self, typ: Any, val: Any = None, tb: Any = None) -> NoReturn:
        await self.aclose()
        raise val or typ

    async def aclose(self) -> None:
        self._is_closed = True
        context, opening, self._context = self._context, self._opening, None
        if context and opening and opening.get_loop() is asyncio.get_running_loop():
            opening.cancel()
            if opening.done() and not opening.cancelled() and not opening.exception():
                await context.__aexit__(None, None, None)

    async def _open(self) -> AsyncSubscription:
        if self._opening is None or self._opening.get_loop() is not asyncio.get_running_loop():
            if self._subscription:
                self._start = self._subscription._cursor()
            self._context = self._subscribe(after=self._start[0], era=self._start[1])
            self._opening = asyncio.create_task(self._context.__aenter__())
            # The caller may be gone, and asyncio logs an exception that is never retrieved.
            self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())
        if not self._opening.done():
            await asyncio.wait([self._opening])
        if self._opening.cancelled():
            raise ClosedError("the iterator is closed")
        self._subscription = self._opening.result()
        return self._subscription


class Messages(Reader[Message], Generator[Message, None, None]):
    _source: AsyncMessages

    def __next__(self) -> Message:
        was_closed = self._source._is_closed
        try:
            return self.get()
        except ClosedError:
            if not (was_closed or self._source._subscription):
                raise
            raise StopIteration from None

    def send(self, value: None) -> Message:
        return next(self)

    def throw(self, typ: Any, val: Any = None, tb: Any = None) -> NoReturn:
        self.close()
        raise val or typ

    def close(self) -> None:
        self._taken.clear()
        self._source._is_closed = True
        with suppress(ClosedError):
            self._loop.run(self._source.aclose())
