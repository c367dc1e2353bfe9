"""The current token, fetched anew only when a node refuses it or announces its end."""

import asyncio
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import TypeAlias

from ._errors import AccordError, UnauthenticatedError, UnavailableError

Token: TypeAlias = str | Callable[[], str | Awaitable[str]]

# A function that hangs must not hold up reconnecting for ever.
_FETCH_S_MAX = 30.0


class Tokens:
    def __init__(self, source: Token | None) -> None:
        self._function = source if callable(source) else None
        self._current = _checked(source) if source and not callable(source) else None
        # Requests that are refused together share one fresh token.
        self._lock = asyncio.Lock()

    @property
    def can_renew(self) -> bool:
        return self._function is not None

    async def get(self) -> str | None:
        async with self._lock:
            if self._current is None and self._function:
                self._current = await _fetch(self._function)
            return self._current

    def discard(self, token: str | None) -> None:
        if self.can_renew and self._current == token:
            self._current = None


def authorization(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


async def _fetch(function: Callable[[], str | Awaitable[str]]) -> str:
    try:
        async with asyncio.timeout(_FETCH_S_MAX):
            # A plain function may block.
            token = await asyncio.to_thread(function)
            return _checked(await token if isawaitable(token) else token)
    except AccordError:
        raise
    except Exception as error:
        raise UnavailableError(f"the token function failed: {error!r}") from error


def _checked(token: object) -> str:
    """The HTTP libraries would refuse a bad token too, but quote it in their error."""
    text = token.strip() if isinstance(token, str) else ""
    if not (text and text.isascii() and text.isprintable()):
        raise UnauthenticatedError("a token must be a string of ASCII characters on one line")
    return text
