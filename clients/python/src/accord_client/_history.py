"""Reads a channel's stored messages."""

from collections import deque
from contextlib import suppress
from typing import NamedTuple

from ._changes import Position
from ._errors import EraChangedError, GoneError
from ._http import PAGE_ITEMS, Http, parse_json, with_query
from ._models import Message


class Page(NamedTuple):
    """Messages, oldest first, the era of their numbers, and the channel's head at the time."""

    messages: list[Message]
    era: str | None
    pos: Position


class History:
    def __init__(self, http: Http, server: str, channel: str, username: str | None) -> None:
        self.server = server
        self.channel = channel
        self._http = http
        self._path = f"/api/servers/{server}/channels/{channel}"
        # Selects the `me` of reactions.
        self._username = username

    async def read(
        self,
        *,
        before: int | None = None,
        after: int | None = None,
        limit: int | None = None,
        era: str | None = None,
    ) -> Page:
        """Reads a full page by default. Raises EraChangedError if `era` is outdated."""
        limit = PAGE_ITEMS if limit is None else limit
        path = self._url("/messages", before=before, after=after, limit=limit, era=era)
        response = await self._http.get(path)
        messages = sorted(map(Message.from_json, parse_json(response)), key=lambda it: it.seq)
        # Nodes of older versions lack the first of these headers, or the first two.
        headers = response.headers
        pos = Position.parse(headers.get("Accord-Pos") or headers.get("Accord-Seq") or 0)
        return Page(messages, headers.get("Accord-Era") or era, pos)

    async def read_newest(self, count: int) -> Page:
        page = await self.read(limit=count or 1)
        return page if count else page._replace(messages=[])

    async def read_before(self, before: int, limit: int, era: str | None) -> list[Message]:
        """Returns nothing if retention has removed those messages."""
        try:
            return (await self.read(before=before, limit=limit, era=era)).messages
        except EraChangedError:
            raise
        except GoneError:
            return []

    async def read_thread(self, seq: int, keep: int) -> Page:
        """Reads a root and its newest replies. They include every change up to the page's `pos`."""
        start = await self.read_newest(0)
        path = f"/messages/{seq:d}"
        root = []
        # A thread outlives its root. If the replies are gone too, their read fails.
        with suppress(GoneError):
            response = await self._http.get(self._url(path, era=start.era))
            root.append(Message.from_json(parse_json(response)))
        replies = deque[Message](maxlen=max(keep, 1))
        after = None
        while page := await self._collect(
            f"{path}/replies", PAGE_ITEMS, after=after, era=start.era
        ):
            replies += page
            after = page[-1].seq
        return start._replace(messages=[*root, *replies])

    async def message(self, seq: int) -> Message:
        return Message.from_json(parse_json(await self._http.get(self._url(f"/messages/{seq:d}"))))

    async def replies(self, seq: int, after: int | None, limit: int) -> list[Message]:
        return await self._collect(f"/messages/{seq:d}/replies", limit, after=after)

    async def search(self, words: str, before: int | None, limit: int) -> list[Message]:
        return await self._collect("/search", limit, q=words, before=before)

    async def top_level(self, before: int | None, limit: int) -> list[Message]:
        newest = await self._collect("/messages", limit, before=before, replies="false")
        # An earlier version ignores the parameter.
        return [message for message in reversed(newest) if message.thread is None]

    async def find_kept(self, seq: int, newest_ms: int) -> tuple[int, str | None]:
        """The last seq up to `seq` that a recovery has kept, and the current era.

        `newest_ms` is the highest `written_ms` seen in the old era. The new era's are higher.
        """
        page = await self.read(before=seq + 1)
        while page.messages:
            kept = [message.seq for message in page.messages if written_ms(message) <= newest_ms]
            if kept:
                return kept[-1], page.era
            page = await self.read(before=page.messages[0].seq, era=page.era)
        return 0, page.era

    async def _collect(self, path: str, limit: int, **query: object) -> list[Message]:
        items = await self._http.get_pages(self._url(path, limit=limit, **query), limit)
        return [Message.from_json(item) for item in items]

    def _url(self, path: str, **query: object) -> str:
        return with_query(self._path + path, **query, username=self._username)


def written_ms(message: Message) -> int:
    """The time of the write. An imported message has an earlier timestamp, but a new UUIDv7."""
    is_v7 = message.id[14:15] == "7"
    return max(message.timestamp, int(message.id[:13].replace("-", ""), 16) if is_v7 else 0)
