"""The runs that a worker *holds*: they stay in memory during a wait, instead of being replayed.

If a question differs in each run, only the run that asked it may use its reply. A hold is never
needed for safety: without it, the next run asks again.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeAlias

from ._checkpoint import command_of, has_level_12, hold_of
from ._json import Json

# A held run may occupy a thread. Its user has just replied, so the next reply is likely to be soon.
_RUNS_MAX = 64
_HOLD_S_MAX = 900
# After this many claims, a worker assumes that the holder is gone.
_DECLINES_MAX = 10

# The claim that continues a held run, or None if the run must end.
NextClaim: TypeAlias = asyncio.Future[Json | None]


class Holds:
    def __init__(self, on_hold: Callable[[], None], replay: Callable[[Json], None]) -> None:
        self._on_hold = on_hold
        self._replay = replay
        self._runs: dict[str, tuple[Json, NextClaim]] = {}
        self._declined = deque[str](maxlen=_RUNS_MAX * _DECLINES_MAX)
        self._is_closed = False

    @property
    def count(self) -> int:
        return sum(not claim.done() for _, claim in self._runs.values())

    @property
    def has_room(self) -> bool:
        return not self._is_closed and self.count < _RUNS_MAX

    @contextmanager
    def hold(self, token: str, request: Json) -> Iterator[NextClaim]:
        """Enter it before the wait is sent, because the claim can overtake that response."""
        claim = NextClaim()
        self._runs[token] = request, claim
        timer = asyncio.get_running_loop().call_later(_HOLD_S_MAX, end_hold, claim)
        self._on_hold()
        try:
            yield claim
        except BaseException:
            if claim.done() and not claim.cancelled() and (unused := claim.result()):
                self._replay(unused)
            raise
        finally:
            timer.cancel()
            del self._runs[token]

    def resume(self, request: Json) -> bool:
        """Gives a claim to the run that it continues, and ends any other held run of its job."""
        for token, (first, claim) in self._runs.items():
            if first["job"] == request["job"] and not claim.done():
                is_next = hold_of(request) == token and command_of(request) == command_of(first)
                claim.set_result(request if is_next else None)
                return is_next
        return False

    def declines(self, request: Json) -> bool:
        """Returns whether to give a claim back, because another worker may hold its run."""
        token = hold_of(request)
        if not (token and has_level_12(request)) or token in self._runs:
            return False
        self._declined.append(token)
        return self._declined.count(token) <= _DECLINES_MAX

    def close(self) -> None:
        self._is_closed = True
        for _, claim in self._runs.values():
            end_hold(claim)


def end_hold(claim: NextClaim | None) -> None:
    if claim and not claim.done():
        claim.set_result(None)
