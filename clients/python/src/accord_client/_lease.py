"""The actions of one lease, and its heartbeats.

Only one action is in flight at a time, because the cluster recognizes a repeat only of the last.
An action is retried until the lease has certainly expired, whatever the client's timeout is.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from email.utils import parsedate_to_datetime

from ._checkpoint import has_level_12
from ._errors import AccordError, ClosedError, LeaseLostError
from ._holds import NextClaim, end_hold
from ._http import Http, parse_json, path_segment
from ._json import Json, dumps
from ._retry import Retry

# Two heartbeats in a row can be late without losing the lease.
_HEARTBEATS_PER_LEASE = 3
# A heartbeat also detects that the job was cancelled.
_HEARTBEAT_S_MAX = 5.0
# A webhook's request has no `lease_ms`. Its lease lasts this long by default.
_WEBHOOK_LEASE_S = 300.0
# Bounds the rate of heartbeats if the length is estimated with a clock that is ahead.
_ESTIMATED_HEARTBEAT_S_MIN = 0.2
_FINAL_ACTIONS = ("wait", "complete", "fail", "release")
# The header Date has whole seconds, so it cannot correct a smaller error of the local clock.
_CLOCK_ERROR_S_MIN = 2.0
# No action of this size is valid. A node may close the connection instead of responding 413.
_BODY_BYTES_MAX = 2 << 20


class Lease:
    def __init__(self, http: Http, request: Json) -> None:
        secret, length_ms = request["lease"], request.get("lease_ms")
        ids = (path_segment("an id", request[it]) for it in ("server", "channel", "job"))
        self.has_level_12 = has_level_12(request)
        self.ended = asyncio.Event()
        # Set once the lease has expired or was refused.
        self.lost: LeaseLostError | None = None
        # The error of the latest action that the cluster has refused.
        self.refusal: AccordError | None = None
        # True once a final action has succeeded.
        self.is_released = False
        self.on_lost: Callable[[], object] = lambda: None
        self._http = http
        self._now = asyncio.get_running_loop().time
        self._path = "/api/servers/{}/channels/{}/jobs/{}".format(*ids)
        self._headers = {"Accord-Lease": secret, "Content-Type": "application/json"}
        self._is_length_known = length_ms is not None
        self._length_s = _WEBHOOK_LEASE_S if length_ms is None else length_ms / 1000
        # Without a length, the first heartbeat is sent at once to learn it.
        self._interval_s = self._length_s / _HEARTBEATS_PER_LEASE if length_ms else 0
        self._renewed_at = self._now()
        self._next_claim: NextClaim | None = None
        self._revision = 0
        self._clock_error_s = 0.0
        self._turn = asyncio.Lock()

    @property
    def is_held(self) -> bool:
        return not (self.lost or self.is_released)

    def check(self) -> None:
        if not self.is_held:
            raise self.lost or LeaseLostError("the job has ended")

    async def act(self, action: str, body: Json, next_claim: NextClaim | None = None) -> None:
        """With `next_claim`, a wait delays all other actions, and continues with that lease."""
        self._next_claim = next_claim or self._next_claim
        content = dumps(body).encode()
        if len(content) > _BODY_BYTES_MAX:
            raise AccordError(f"an action cannot have {len(content)} bytes", 413)
        async with self._turn:
            self.check()
            try:
                async with asyncio.timeout(self._renewed_at + self._length_s - self._now()):
                    response = await self._send(action, content)
            except TimeoutError:
                raise self.lose("the lease has expired, because no node renewed it") from None
            except (LeaseLostError, ClosedError) as error:
                raise self.lose(str(error), error.status, error.problem) from None
            except AccordError as error:
                self.refusal = error
                raise
            claim = None
            try:
                if next_claim and (claim := await next_claim):
                    self._headers["Accord-Lease"] = claim["lease"]
            finally:
                self._renewed_at = self._now()
                self.is_released = action in _FINAL_ACTIONS and not claim
                if self.is_released:
                    self.ended.set()
            if not self._is_length_known and "expires_at" in response:
                remaining_s = response["expires_at"] / 1000 - self._node_time()
                self._length_s = max(remaining_s, _WEBHOOK_LEASE_S)
                interval_s = remaining_s / _HEARTBEATS_PER_LEASE
                self._interval_s = max(interval_s, _ESTIMATED_HEARTBEAT_S_MIN)

    def end_hold(self) -> None:
        end_hold(self._next_claim)

    async def save(self, body: Json) -> None:
        # With the revision, a request that a slow node has delayed cannot replace a newer one.
        self._revision += 1
        await self.act("heartbeat", body | {"revision": self._revision})

    async def deadline(self, delay_ms: int) -> Json:
        """Returns the field that ends a wait after this time, even if the local clock is wrong."""
        if self.has_level_12:
            return {"for_ms": delay_ms}
        await self.act("heartbeat", {})
        return {"until": round(self._node_time() * 1000) + delay_ms}

    async def keep(self) -> None:
        """Sends a heartbeat whenever no other action has renewed the lease."""
        try:
            while self.is_held:
                due = self._renewed_at + min(self._interval_s, _HEARTBEAT_S_MAX)
                if due > self._now():
                    await asyncio.sleep(due - self._now())
                else:
                    await self.act("heartbeat", {})
        except AccordError as error:
            self.lose(f"a heartbeat was refused: {error}", error.status, error.problem)

    async def abandon(self, body: Json) -> None:
        """Releases the job, or else fails the attempt. It refuses all further actions."""
        if not self.is_held:
            return
        reason = "the worker has stopped"
        self.lose(reason)
        # The steps of several unfinished uploads may not fit one action.
        releases: list[Json] = [body, body | {"steps": {}}]
        for release in releases if self.has_level_12 else ():
            with suppress(AccordError):
                await self._send("release", dumps(release).encode())
                return
        await self._send("fail", dumps({"error": reason}).encode())

    def lose(
        self, detail: str, status: int | None = None, problem: str | None = None
    ) -> LeaseLostError:
        error = self.lost or LeaseLostError(detail, status, problem)
        if self.is_held:
            self.lost = error
            self.ended.set()
            self.on_lost()
        return error

    def _node_time(self) -> float:
        return time.time() - self._clock_error_s

    async def _send(self, action: str, content: bytes) -> Json:
        retry = Retry(self._http.nodes, self._http.tokens)
        while True:
            url = self._http.nodes.current
            try:
                response = await self._http.attempt(
                    "POST", f"{url}{self._path}/{action}", content, self._headers
                )
                with suppress(KeyError, ValueError):
                    date = parsedate_to_datetime(response.headers["Date"])
                    error_s = time.time() - date.timestamp()
                    self._clock_error_s = error_s if abs(error_s) > _CLOCK_ERROR_S_MIN else 0
                parsed: Json = parse_json(response)
                return parsed
            except AccordError as error:
                await self._http.pause(retry.delay(error, url, None))
