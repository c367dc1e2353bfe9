"""Which node is asked, and what follows a failure. Requests and the socket share this policy."""

import logging
import random
from collections.abc import Sequence
from urllib.parse import urlsplit

from ._errors import AccordError, UnauthenticatedError, UnavailableError
from ._tokens import Tokens

log = logging.getLogger("accord_client")

# About the length of an election after a node's death.
_BACKOFF_S_FIRST = 0.1
_BACKOFF_S_MAX = 10.0


class Nodes:
    def __init__(self, urls: str | Sequence[str]) -> None:
        self._urls = [_checked(url) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not self._urls:
            raise ValueError("at least one node's URL is needed")
        self._index = 0

    @property
    def current(self) -> str:
        return self._urls[self._index]

    def fail_over(self, failed: str) -> None:
        # Requests that fail together move on by one node, not by one each.
        if failed == self.current:
            self._index = (self._index + 1) % len(self._urls)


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
    """A series of failures with no success between them."""

    def __init__(self, nodes: Nodes, tokens: Tokens) -> None:
        self._nodes = nodes
        self._tokens = tokens
        self._backoff = Backoff()
        self._has_fresh_token = False

    def delay(self, error: AccordError, url: str, token: str | None) -> float:
        """The seconds until the next attempt. Raises the error if there is to be none."""
        if isinstance(error, UnauthenticatedError) and token and self._tokens.can_renew:
            self._tokens.discard(token)
            if not self._has_fresh_token:
                self._has_fresh_token = True
                return 0
        if not isinstance(error, UnavailableError):
            raise error
        log.info("%s: %s; trying again", url, error)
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
