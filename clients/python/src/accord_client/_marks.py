"""Advances the user's read marks after their posts, in the background. A send never fails here.

A post advances a mark only if all messages before it are read, because a mark cannot move back.
"""

import asyncio
import logging
import time
from contextlib import suppress
from dataclasses import dataclass

from ._errors import AccordError, UnavailableError
from ._http import Http
from ._logging import log
from ._user import User

# The time between two marks of a channel. Posts in between share the next mark.
_INTERVAL_S = 1.0
# The time between two lookups of the user's marks, and the number of channels that one reads.
_LOOKUP_INTERVAL_S = 10.0
_LOOKUP_CHANNELS_MAX = 1_000
# The time without marks after a refusal. Nodes write most refusals to the audit log.
_PAUSE_S = 60.0
# Applies even if the client retries other requests forever.
_RETRY_S_MAX = 30.0
FLUSH_S_MAX = 2.0
# Leaves most of the client's connections to other requests.
_REQUESTS_MAX = 4
_CHANNELS_MAX = 10_000
# These refusals concern one channel. Others concern the cluster, or the caller's credentials.
_CHANNEL_STATUSES = (403, 404)


@dataclass(frozen=True, slots=True)
class _Posts:
    """The user has posted all messages that follow `after`, up to `seq`."""

    after: int
    seq: int


class Marks:
    def __init__(self, http: Http, user: User) -> None:
        self._http = http
        self._user = user
        # These four are keyed by the path of the channel.
        self._known: dict[str, int] = {}
        self._undecided: dict[str, _Posts] = {}
        self._unsent: dict[str, int] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._slots = asyncio.Semaphore(_REQUESTS_MAX)
        self._looking_up = asyncio.Lock()
        self._next_lookup = 0.0
        self._paused_until = 0.0
        self._closing = asyncio.Event()
        http.on_close.add(self.close)

    def posted(self, path: str, seq: int) -> None:
        if self._closing.is_set() or self._is_paused():
            return
        if path not in self._tasks:
            if len(self._tasks) >= _CHANNELS_MAX:
                return
            self._tasks[path] = asyncio.create_task(self._run(path))
        last = self._undecided.get(path)
        self._undecided[path] = _Posts(last.after if last and last.seq == seq - 1 else seq - 1, seq)
        self._decide(path)

    def marked(self, path: str, seq: int) -> None:
        """Notes that the application has set the mark."""
        self._remember(path, max(seq, self._known.get(path, 0)))
        self._decide(path)

    async def close(self) -> None:
        self._closing.set()
        if tasks := list(self._tasks.values()):
            try:
                await asyncio.wait(tasks, timeout=FLUSH_S_MAX)
            finally:
                for task in tasks:
                    task.cancel()
            await asyncio.wait(tasks)

    async def _run(self, path: str) -> None:
        try:
            while self._has_work(path):
                await self._step(path, is_last=self._closing.is_set())
                await self._sleep(_INTERVAL_S)
        except asyncio.CancelledError:
            # `asyncio.run` is ending, so `close` would come too late.
            if self._has_work(path) and not self._closing.is_set():
                with suppress(AccordError, TimeoutError):
                    async with asyncio.timeout(FLUSH_S_MAX):
                        await self._step(path, is_last=True)
            raise
        except AccordError as error:
            log(logging.INFO, f"read marks are paused: {error}")
            if error.status in _CHANNEL_STATUSES:
                await self._sleep(_PAUSE_S)
            else:
                self._paused_until = time.monotonic() + _PAUSE_S
        finally:
            del self._tasks[path]
            self._undecided.pop(path, None)
            self._unsent.pop(path, None)

    def _has_work(self, path: str) -> bool:
        return (path in self._unsent or path in self._undecided) and not self._is_paused()

    async def _step(self, path: str, is_last: bool) -> None:
        if path in self._undecided:
            async with self._looking_up:
                if path in self._undecided and (is_last or time.monotonic() >= self._next_lookup):
                    await self._look_up()
        if path in self._unsent:
            await self._send(path)

    def _decide(self, path: str) -> None:
        """Queues the mark for the channel's latest posts, if they follow the known mark."""
        posts = self._undecided.get(path)
        if posts and posts.after <= self._known.get(path, 0) < posts.seq:
            del self._undecided[path]
            self._unsent[path] = posts.seq
            self._remember(path, posts.seq)

    def _remember(self, path: str, seq: int) -> None:
        self._known.pop(path, None)
        self._known[path] = seq
        if len(self._known) > _CHANNELS_MAX:
            del self._known[next(iter(self._known))]

    async def _look_up(self) -> None:
        """Reads the user's marks, and gives up the earlier posts that follow unread messages."""
        earlier = self._undecided.copy()
        self._next_lookup = time.monotonic() + _LOOKUP_INTERVAL_S
        try:
            async with asyncio.timeout(_RETRY_S_MAX):
                channels = await self._user.channels(limit=_LOOKUP_CHANNELS_MAX)
        except (UnavailableError, TimeoutError) as error:
            log(logging.INFO, f"read marks were dropped: {error!r}")
            channels = []
        for each in channels:
            path = f"/api/servers/{each.server_id}/channels/{each.id}"
            # Messages that retention has removed count as read.
            self._remember(path, max(each.read_seq, each.head - each.unread))
            self._decide(path)
        for path, posts in earlier.items():
            if self._undecided.get(path) is posts:
                del self._undecided[path]

    async def _send(self, path: str) -> None:
        async with self._slots:
            seq = self._unsent.pop(path)
            if self._is_paused():
                return
            try:
                async with asyncio.timeout(_RETRY_S_MAX):
                    await self._http.write("PUT", self._user.path(f"{path}/read"), {"seq": seq})
            except (UnavailableError, TimeoutError) as error:
                log(logging.INFO, f"a read mark was dropped: {error!r}")
            except asyncio.CancelledError:
                self._unsent.setdefault(path, seq)
                raise

    async def _sleep(self, seconds: float) -> None:
        """Ends early when the client closes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closing.wait()

    def _is_paused(self) -> bool:
        return time.monotonic() < self._paused_until
