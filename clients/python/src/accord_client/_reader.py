"""The interface that all sources of events share, with and without asyncio."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from ._errors import AccordError, ClosedError

if TYPE_CHECKING:
    from ._loop import LoopThread

E = TypeVar("E")


class LoopBound:
    """An object that works only in the event loop that has opened it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def _check_loop(self) -> None:
        if asyncio.get_running_loop() is not self._loop:
            raise AccordError("this was opened in another event loop or process; open it again")


class AsyncReader(ABC, Generic[E]):
    @abstractmethod
    async def get(self, timeout: float | None = None) -> E: ...

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        try:
            return await self.get()
        except ClosedError:
            raise StopAsyncIteration from None

    def _cursor(self) -> tuple[Any, str | None]:
        """The position after the last event returned, and its era."""
        return None, None


class Reader(Generic[E]):
    """Hands events from the loop's thread to the caller's.

    An event stays in `_taken` until `get` returns it, so an interrupted call does not lose it.
    """

    def __init__(self, loop: "LoopThread", source: AsyncReader[E]) -> None:
        self._loop = loop
        self._source = source
        self._cursor = source._cursor()
        self._taken = deque[tuple[tuple[Any, str | None], Any, AccordError | None]]()

    def get(self, timeout: float | None = None) -> E:
        """The next event. Raises TimeoutError if none comes in time; an interruption loses none."""
        event: E
        while not self._taken:
            self._loop.run(self._take(timeout))
        # No call follows, because CPython runs signal handlers only at calls and in loops.
        self._cursor, event, error = self._taken[0]
        del self._taken[0]
        if error is not None:
            raise error
        return event

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        try:
            return self.get()
        except ClosedError:
            raise StopIteration from None

    async def _take(self, timeout: float | None) -> None:
        if self._taken:
            return
        try:
            event = await self._source.get(timeout)
        except TimeoutError:
            # A watch passes some changes without an event.
            if not self._taken:
                self._cursor = self._source._cursor()
            raise
        except AccordError as error:
            # Some errors, such as EraChangedError, are raised only once.
            self._taken.append((self._source._cursor(), None, error))
        else:
            self._taken.append((self._source._cursor(), event, None))
