"""Reads a channel's stored messages."""

from typing import NamedTuple
from urllib.parse import urlencode

from ._http import PAGE_ITEMS, Http
from ._models import Message


class Page(NamedTuple):
    """Messages, oldest first, and the era of their numbers."""

    messages: list[Message]
    era: str | None


class History:
    def __init__(self, http: Http, path: str) -> None:
        self._http = http
        self._path = path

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
        given = {"before": before, "after": after, "limit": limit, "era": era}
        query = urlencode({name: value for name, value in given.items() if value is not None})
        items, current = await self._http.get_messages(f"{self._path}?{query}")
        messages = sorted(map(Message.from_json, items), key=lambda message: message.seq)
        return Page(messages, current or era)

    async def find_kept(self, seq: int, newest_ms: int) -> tuple[int, str | None]:
        """The last seq up to `seq` that a recovery has kept, and the current era.

        `newest_ms` is the newest timestamp seen in the old era. The new era's messages are later.
        """
        page = await self.read(before=seq + 1)
        while page.messages:
            kept = [message.seq for message in page.messages if message.timestamp <= newest_ms]
            if kept:
                return kept[-1], page.era
            page = await self.read(before=page.messages[0].seq, era=page.era)
        return 0, page.era
