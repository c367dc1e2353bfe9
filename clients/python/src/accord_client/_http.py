"""Requests that are repeated, on one node after another, until one of them answers."""

import asyncio
import ssl
from typing import Any

import httpx

from ._errors import AccordError, ClosedError, UnavailableError, from_response
from ._models import Json
from ._retry import Nodes, Retry
from ._tokens import Tokens, authorization

# The most that a node gives.
PAGE_ITEMS = 1000
# Longer than a node waits for a leader, so that its explanation arrives.
ANSWER_S_MAX = 8.0
_CONNECT_S_MAX = 4.0
# More requests wait outside httpx, whose pool slows down with the square of its queue.
_REQUESTS_MAX = 16


class Http:
    def __init__(
        self, nodes: Nodes, tokens: Tokens, tls: ssl.SSLContext, timeout: float | None
    ) -> None:
        self.nodes = nodes
        self.tokens = tokens
        self.tls = tls
        self.timeout = timeout
        self._slots = asyncio.Semaphore(_REQUESTS_MAX)
        self._client = httpx.AsyncClient(
            verify=tls, timeout=httpx.Timeout(ANSWER_S_MAX, connect=_CONNECT_S_MAX)
        )

    async def close(self) -> None:
        await self._client.aclose()

    async def get_messages(self, path: str) -> tuple[list[Json], str | None]:
        """A page of messages and its era, which a node of an older version does not give."""
        response = await self._request(path)
        return _json(response), response.headers.get("Accord-Era")

    async def get_all_pages(self, path: str) -> list[Json]:
        items: list[Json] = []
        query = f"limit={PAGE_ITEMS}"
        while query:
            response = await self._request(f"{path}?{query}")
            items += _json(response)
            # The link's own path lacks the prefix of a proxy.
            query = response.links.get("next", {}).get("url", "").partition("?")[2]
        return items

    async def post(self, path: str, body: Json, key: str) -> Json:
        if not key or not key.isprintable() or key != key.strip():
            raise ValueError("a key must be printable text without spaces around it")
        created: Json = _json(await self._request(path, body, key))
        return created

    async def check_ready(self, url: str) -> None:
        """Raises UnavailableError if this node cannot serve."""
        try:
            await self._attempt(f"{url}/readyz", None, {})
        except AccordError as error:
            # Other refusals say nothing of the node; a proxy may keep this path to itself.
            if isinstance(error, UnavailableError) and error.status != 429:
                raise

    async def _request(
        self, path: str, body: Json | None = None, key: str | None = None
    ) -> httpx.Response:
        retry = Retry(self.nodes, self.tokens)
        headers = {"Idempotency-Key": key} if key else {}
        last = AccordError("no answer")
        may_be_written = False
        try:
            async with asyncio.timeout(self.timeout):
                while True:
                    url, token = self.nodes.current, None
                    try:
                        token = await self.tokens.get()
                        return await self._attempt(url + path, body, headers | authorization(token))
                    except AccordError as error:
                        last = error
                    if isinstance(last, UnavailableError) and last.status not in (429, 507):
                        may_be_written = True
                    # The refusal of a later attempt says nothing about an earlier one.
                    if key and may_be_written:
                        last.key = key
                        last.add_note(f"It may have been written; repeat it with key={key!r}.")
                    await asyncio.sleep(retry.delay(last, url, token))
        except TimeoutError:
            detail = f"gave up after {self.timeout} s: {last}"
            timed_out = UnavailableError(detail, last.status, last.problem)
            timed_out.key = key
            raise timed_out from last

    async def _attempt(
        self, url: str, body: Json | None, headers: dict[str, str]
    ) -> httpx.Response:
        method = "GET" if body is None else "POST"
        encoded = httpx.Headers(headers, encoding="utf-8")
        async with self._slots:
            if self._client.is_closed:
                raise ClosedError("the client is closed")
            try:
                response = await self._client.request(method, url, json=body, headers=encoded)
            except (httpx.RequestError, OSError) as error:
                raise UnavailableError(f"{error!r} for {url}") from error
        if response.is_success:
            return response
        retry_after = response.headers.get("Retry-After")
        raise from_response(response.status_code, response.content, retry_after)


def _json(response: httpx.Response) -> Any:
    try:
        return response.json()
    except ValueError as error:
        raise AccordError(f"{response.url} does not answer as an Accord node") from error
