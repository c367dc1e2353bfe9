"""Requests that are repeated, on one node after another, until one of them answers."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from typing import Any
from urllib.parse import quote, urlencode
from uuid import uuid4

import httpx

from ._errors import (
    UNKNOWN_PATH,
    AccordError,
    ClosedError,
    UnavailableError,
    from_response,
    from_transport,
    is_outcome_unknown,
    is_right_missing,
)
from ._json import Json, dumps, loads, without_none
from ._logging import muted
from ._retry import Nodes, Retry
from ._tokens import Tokens, authorization

# The largest page that a node returns.
PAGE_ITEMS = 1000
# Longer than a node waits for a leader, so that its explanation arrives.
ANSWER_S_MAX = 8.0
_CONNECT_S_MAX = 4.0
# More requests wait outside httpx, whose pool slows down with the square of its queue.
_REQUESTS_MAX = 16
# Below the idle timeouts of proxies. A frozen node delays work by this plus a request's timeout.
_POLL_WAIT_MS = 15_000
_KEY_HEADER = "Idempotency-Key"
# A repeated transaction returns its first result, so these prove that no attempt was applied.
_REMEMBERED_PROBLEMS = {
    f"/problems/{name}" for name in ("version-mismatch", "not-an-integer", "overflow", "state-full")
}


class Http:
    def __init__(
        self, nodes: Nodes, tokens: Tokens, tls: ssl.SSLContext, timeout: float | None
    ) -> None:
        self.nodes = nodes
        self.tokens = tokens
        self.tls = tls
        self.timeout = timeout
        # Ends the work that still needs requests or sockets, such as open streams.
        self.on_close: set[Callable[[], Awaitable[None]]] = set()
        self._slots = asyncio.Semaphore(_REQUESTS_MAX)
        self._woken = asyncio.Event()
        self._client = httpx.AsyncClient(verify=tls)

    async def close(self) -> None:
        await asyncio.gather(*(close() for close in list(self.on_close)))
        with muted():
            await self._client.aclose()

    def check_open(self) -> None:
        if self._client.is_closed:
            raise ClosedError("the client is closed")

    async def get(self, path: str) -> httpx.Response:
        return await self._request("GET", path, None, {}, None)

    async def get_all_pages(self, path: str, limit: int | None = None) -> list[Json]:
        return await self.get_pages(
            with_query(path, limit=min(limit or PAGE_ITEMS, PAGE_ITEMS)), limit
        )

    async def get_pages(self, first: str, limit: int | None) -> list[Json]:
        """Follows the links from the first page until there are `limit` items."""
        items: list[Json] = []
        path, _, query = first.partition("?")
        while query and (limit is None or len(items) < limit):
            response = await self.get(f"{path}?{query}")
            items += parse_json(response)
            # The link's own path lacks the prefix of a proxy.
            query = response.links.get("next", {}).get("url", "").partition("?")[2]
        return items[:limit]

    async def write(self, method: str, path: str, body: Json | None = None) -> httpx.Response:
        """Applies a write once. Its errors name no key, since the caller cannot pass one again."""
        return await self._write(method, path, body, {_KEY_HEADER: write_key(None)}, None)

    async def write_keyed(
        self,
        method: str,
        path: str,
        body: Json | None,
        key: str | None,
        headers: dict[str, str] | None = None,
    ) -> httpx.Response:
        """Applies a write once. An error has the key if the write may have happened."""
        key = write_key(key)
        return await self._write(method, path, body, {_KEY_HEADER: key} | (headers or {}), key)

    async def check_ready(self, url: str) -> None:
        """Raises UnavailableError if this node reports that it cannot serve."""
        try:
            await self.attempt("GET", f"{url}/readyz", None, {})
        except AccordError as error:
            # A proxy may block this path, and a large frame on a slow link can delay the answer.
            if isinstance(error, UnavailableError) and error.status not in (None, 429):
                raise

    async def call(
        self,
        path: str,
        method: str | None,
        body: object,
        headers: Mapping[str, str] | None,
        key: str | None,
    ) -> Any:
        """Serves the public `request` methods."""
        # Anything else could extend the host's name, and send the token there.
        if not path.startswith("/"):
            raise ValueError(f'a path must begin with "/", unlike {path!r}')
        method = (method or ("GET" if body is None else "POST")).upper()
        given = {name.title(): value for name, value in (headers or {}).items()}
        if method not in ("GET", "HEAD"):
            key = given[_KEY_HEADER] = write_key(given.get(_KEY_HEADER, key))
        elif body is not None or key is not None:
            raise ValueError(f"a {method} request has no body and no key")
        response = await self._request(method, path, body, given, key)
        if response.content and "json" in response.headers.get("Content-Type", ""):
            return parse_json(response)
        return response.text or None

    async def post_once(self, path: str, body: Json) -> None:
        """Drops the request if the node is unavailable, because a late one would be useless."""
        with suppress(UnavailableError):
            await self._request("POST", path, body, {}, None, retries=False)

    async def attempt(
        self,
        method: str,
        url: str,
        content: bytes | None,
        headers: dict[str, str],
        *,
        wait_s: float = 0,
    ) -> httpx.Response:
        """Sends one request. `wait_s` is the time for which the node may hold a long poll."""
        encoded = httpx.Headers(headers, encoding="utf-8")
        timeout = httpx.Timeout(ANSWER_S_MAX + wait_s, connect=_CONNECT_S_MAX)
        # A long poll takes no slot, so that idle workers delay no other request.
        async with nullcontext() if wait_s else self._slots:
            self.check_open()
            try:
                with muted():
                    response = await self._client.request(
                        method, url, content=content, headers=encoded, timeout=timeout
                    )
            except (httpx.LocalProtocolError, httpx.InvalidURL) as error:
                raise ValueError(f"the request is invalid: {error}") from error
            except (httpx.RequestError, OSError) as error:
                raise from_transport(error, f"{error!r} for {url}") from error
        if response.is_success:
            return response
        retry_after = response.headers.get("Retry-After")
        raise from_response(response.status_code, response.content, retry_after)

    async def pause(self, seconds: float) -> None:
        """Sleeps until the time is over or `wake` is called."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._woken.wait()

    def wake(self) -> None:
        self._woken.set()
        self._woken.clear()

    async def _write(
        self, method: str, path: str, body: Json | None, headers: dict[str, str], key: str | None
    ) -> httpx.Response:
        try:
            return await self._request(method, path, body, headers, key)
        except AccordError as error:
            if error.problem == UNKNOWN_PATH and method != "POST":
                # A NotFoundError would tell the caller that the object no longer exists.
                raise AccordError(f"the node is too old for this {method} request", 501) from error
            raise

    async def _request(
        self,
        method: str,
        path: str,
        body: object,
        headers: dict[str, str],
        key: str | None,
        *,
        retries: bool = True,
    ) -> httpx.Response:
        # Encoded once, so that a retry has the same content even if the caller changes its objects.
        content = None if body is None else dumps(body).encode()
        if content:
            headers = {"Content-Type": "application/json"} | headers
        retry = Retry(self.nodes, self.tokens)
        last = AccordError("no answer")
        may_be_written = False
        token: str | None = None
        try:
            async with asyncio.timeout(self.timeout):
                while True:
                    url, previous_token, token = self.nodes.current, token, None
                    try:
                        token = await self.tokens.get()
                        if token == previous_token and is_right_missing(last):
                            break
                        all_headers = headers | authorization(token)
                        response = await self.attempt(method, url + path, content, all_headers)
                        return _unless_page(response, path, key)
                    except AccordError as error:
                        last = error
                    may_be_written |= is_outcome_unknown(last)
                    # The refusal of a later attempt says nothing about an earlier one.
                    if key and may_be_written and last.problem not in _REMEMBERED_PROBLEMS:
                        last._set_key(key)
                    delay = retry.delay(last, url, token)
                    if not retries and isinstance(last, UnavailableError):
                        raise last
                    await asyncio.sleep(delay)
        except TimeoutError:
            detail = f"gave up after {self.timeout} s: {last}"
            timed_out = UnavailableError(detail, last.status, last.problem)
            timed_out.key = key
            raise timed_out from last
        raise last


class LongPoll:
    """A request that waits for work. It is retried through any outage."""

    def __init__(self, http: Http, path: str, body: Json, wait_ms: int = _POLL_WAIT_MS) -> None:
        self._http = http
        self._path = path
        self._content = dumps(body | {"wait_ms": wait_ms}).encode()
        self._wait_s = wait_ms / 1000
        self._has_connected = False

    async def send(self) -> httpx.Response:
        http = self._http
        retry = Retry(http.nodes, http.tokens)
        retry.was_connected = self._has_connected
        while True:
            url, token = http.nodes.current, None
            try:
                token = await http.tokens.get()
                headers = {"Content-Type": "application/json"} | authorization(token)
                response = await http.attempt(
                    "POST", url + self._path, self._content, headers, wait_s=self._wait_s
                )
                self._has_connected = True
                return response
            except AccordError as error:
                await http.pause(retry.delay(error, url, token))


def _unless_page(response: httpx.Response, path: str, key: str | None) -> httpx.Response:
    """Rejects a proxy's or a web server's page, which must not count as a successful write."""
    if path.startswith("/api") and "html" in response.headers.get("Content-Type", ""):
        error = AccordError(f"{response.url} does not answer as an Accord node")
        error.key = key
        raise error
    return response


def with_query(path: str, **parameters: object) -> str:
    query = urlencode(without_none(**parameters), quote_via=quote)
    return f"{path}{'&' if '?' in path else '?'}{query}" if query else path


def path_segment(noun: str, text: str) -> str:
    if not text:
        raise ValueError(f"{noun} must not be empty")
    # Unescaped, "." and ".." would be resolved as path segments and address another resource.
    return quote(text, safe="").replace(".", "%2E")


def parse_json(response: httpx.Response) -> Any:
    try:
        return loads(response.content)
    except ValueError as error:
        raise AccordError(f"{response.url} does not answer as an Accord node") from error


def write_key(key: str | None) -> str:
    """Checks the caller's idempotency key, or returns a random one."""
    if key is not None and (not key or not key.isprintable() or key != key.strip()):
        raise ValueError("a key must be printable text without spaces around it")
    return key or str(uuid4())


@contextmanager
def needs_route(feature: str) -> Iterator[None]:
    """Tells a node that lacks a route from a channel that does not exist."""
    try:
        yield
    except AccordError as error:
        if error.problem == UNKNOWN_PATH:
            raise AccordError(f"the node is too old for {feature}", 501) from error
        raise
