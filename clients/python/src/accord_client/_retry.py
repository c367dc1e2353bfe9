"""Chooses the node, and decides how to retry. Requests and sockets share this policy."""

import logging
import random
from collections.abc import Sequence
from urllib.parse import urlsplit

from ._errors import AccordError, TlsError, UnauthenticatedError, UnavailableError, is_right_missing
from ._logging import log
from ._tokens import Tokens

# About the length of an election after a node's death.
_BACKOFF_S_FIRST = 0.1
_BACKOFF_S_MAX = 10.0


class Nodes:
    """The URLs, with the current one first. Threads may share it."""

    def __init__(self, urls: str | Sequence[str], *, shuffle: bool) -> None:
        self._shuffle = shuffle
        self.replace(urls)

    @property
    def current(self) -> str:
        return self.urls[0]

    def replace(self, urls: str | Sequence[str]) -> None:
        checked = [_checked(url) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not checked:
            raise ValueError("at least one node's URL is needed")
        if self._shuffle:
            random.shuffle(checked)
        self.urls = tuple(checked)

    def fail_over(self, failed: str) -> None:
        # Requests that fail together move on by one node, not by one each.
        if failed == (urls := self.urls)[0]:
            self.urls = (*urls[1:], failed)


class Backoff:
    """Exponential with full jitter, so that the clients of a dead node do not return together."""

    def __init__(self) -> None:
        self._limit = _BACKOFF_S_FIRST

    def delay(self, error: AccordError) -> float:
        jitter = random.uniform(0, self._limit)
        self._limit = min(self._limit * 2, _BACKOFF_S_MAX)
        if isinstance(error, UnavailableError) and error.status == 429:
            return jitter + error.retry_after
        return jitter


class Retry:
    """A series of failures with no success between them.

    A TlsError on every node ends it, unless it `was_connected`: a certificate can be renewed.
    """

    def __init__(self, nodes: Nodes, tokens: Tokens) -> None:
        self._nodes = nodes
        self._tokens = tokens
        self.was_connected = False
        self._backoff = Backoff()
        self._has_fresh_token = False
        self._tls_failures: set[str] = set()

    def delay(self, error: AccordError, url: str, token: str | None) -> float:
        """The seconds until the next attempt. Raises the error if there is to be none."""
        is_valid = is_right_missing(error) and not self._has_fresh_token
        if (is_valid or isinstance(error, UnauthenticatedError)) and token:
            self._tokens.discard(token, is_valid=is_valid)
            if self._tokens.can_renew and not self._has_fresh_token:
                self._has_fresh_token = True
                return 0
        if not isinstance(error, UnavailableError):
            raise error
        if isinstance(error, TlsError):
            self._tls_failures.add(url)
            if not self.was_connected and self._tls_failures.issuperset(self._nodes.urls):
                raise error
        level = logging.WARNING if isinstance(error, TlsError) else logging.INFO
        log(level, f"{url}: {error}; trying again")
        # An outage may outlast the fresh token.
        self._has_fresh_token = False
        # Each node counts rates by itself: turning to the next one would evade the limit.
        if error.status != 429:
            self._nodes.fail_over(url)
        return self._backoff.delay(error)


def _checked(url: str) -> str:
    parts = urlsplit(url.strip())
    has_extras = parts.username or parts.query or parts.fragment
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or has_extras:
        raise ValueError("a node's URL looks like https://chat.example.org, without user or query")
    return parts.geturl().rstrip("/")
