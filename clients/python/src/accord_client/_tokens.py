"""The current token. A new one is fetched only when a node refuses it or announces its expiry."""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import TypeAlias

from ._errors import AccordError, UnauthenticatedError, UnavailableError
from ._threads import run_in_thread

_Function: TypeAlias = Callable[[], str | Awaitable[str]]
Token: TypeAlias = str | _Function

# A function that hangs must not block reconnecting forever.
_FETCH_S_MAX = 30.0


class TokenCache:
    """Shared by all event loops. The caller keeps a token function alive."""

    def __init__(self, source: Token | None) -> None:
        self.function: Callable[[], _Function | None] = lambda: None
        self.current: str | None = None
        # A valid token that lacks a right. It is used again if the function fails.
        self.fallback: str | None = None
        if callable(source):
            self.function = weakref.ref(source)
        elif source:
            self.current = _checked(source)


class Tokens:
    def __init__(self, cache: TokenCache) -> None:
        self._cache = cache
        # Requests that are refused together share one fresh token.
        self._lock = asyncio.Lock()

    @property
    def can_renew(self) -> bool:
        return self._cache.function() is not None

    @property
    def cached(self) -> str | None:
        return self._cache.current

    async def get(self) -> str | None:
        async with self._lock:
            token, fallback = self._cache.current, self._cache.fallback
            if token is None and (function := self._cache.function()):
                try:
                    token = await _fetch(function)
                except UnavailableError:
                    if fallback is None:
                        raise
                    token = fallback
                self._cache.current, self._cache.fallback = token, None
            return token

    def discard(self, token: str | None, *, is_valid: bool = False) -> None:
        if self.can_renew and token and self._cache.current == token:
            self._cache.current, self._cache.fallback = None, token if is_valid else None


def authorization(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


async def _fetch(function: _Function) -> str:
    try:
        async with asyncio.timeout(_FETCH_S_MAX):
            # A plain function may block.
            token = await run_in_thread(function)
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
