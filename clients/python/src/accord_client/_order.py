"""Makes saved steps end in their original order, so that a race has the same winner in a replay.

A step records the steps that ended while it was running, and the last call that began, which may
follow a timer that it lost to. Its replay waits for them. A deploy may have removed them, and the
handler may have a timeout, so it waits no longer than the step took.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

from ._json import Json
from ._waits import digest

# The time in which the handler reacts to the end of a step.
_REACTION_S = 0.002
_CALL_CHARS = 12


@dataclass(eq=False)
class _Replay:
    rank: int
    may_end: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    # The replay that it waits for.
    previous: "_Replay | None" = None
    is_overdue: bool = False

    def hurry(self) -> None:
        replay: _Replay | None = self
        while replay and not replay.is_overdue:
            replay.is_overdue = True
            replay.may_end.set()
            replay = replay.previous


class Order:
    def __init__(self, records: dict[str, Json]) -> None:
        # A step's rank is its position among the ends of the job's steps.
        self._last_rank = max((it.get("rank", 0) for it in records.values()), default=0)
        self._ended: list[int] = []
        self._calls: set[str] = set()
        self._last_call = ""
        # The time, the number of ended steps and the last call when each step began.
        self._begun: dict[str, tuple[float, int, str]] = {}
        self._replays: list[_Replay] = []
        self._awaiting_call = defaultdict[str, list[_Replay]](list)

    def note_call(self, name: str | None) -> None:
        self._last_call = digest(name)[:_CALL_CHARS]
        self._calls.add(self._last_call)
        for replay in self._awaiting_call.pop(self._last_call, ()):
            replay.may_end.set()

    def begin(self, name: str) -> None:
        self.note_call(name)
        self._begun[name] = asyncio.get_running_loop().time(), len(self._ended), self._last_call

    def end(self, name: str) -> Json:
        """Returns the fields to save with the result of a step that has run."""
        if name not in self._begun:
            return {}
        began_at, count, call = self._begun.pop(name)
        rank = self._last_rank = self._last_rank + 1
        self._ended.append(rank)
        first = min(self._ended[count:] + [it.rank for it in self._replays])
        for replay in self._replays:
            replay.hurry()
        if first == rank and call == self._last_call:
            return {}
        seconds = round(asyncio.get_running_loop().time() - began_at, 3)
        return {"rank": rank, "first": first, "call": self._last_call, "seconds": seconds}

    async def replay(self, saved: Json) -> None:
        if "rank" not in saved:
            return
        self._replays.append(replay := _Replay(saved["rank"]))
        timer = asyncio.get_running_loop().call_later(saved["seconds"], replay.hurry)
        try:
            await asyncio.sleep(_REACTION_S)
            if saved["call"] not in self._calls:
                self._awaiting_call[saved["call"]].append(replay)
                await replay.may_end.wait()
            while earlier := [
                it for it in self._replays if saved["first"] <= it.rank < replay.rank
            ]:
                replay.previous = max(earlier, key=lambda it: it.rank)
                if replay.is_overdue:
                    replay.previous.hurry()
                await replay.previous.ended.wait()
            await asyncio.sleep(_REACTION_S)
        finally:
            timer.cancel()
            self._replays.remove(replay)
            self._ended.append(replay.rank)
            replay.ended.set()
