"""The errors, and the one place where statuses and close codes become them."""

import json
import ssl
from datetime import timedelta
from typing import Any

ERA_CHANGED = "/problems/era-changed"
GONE = "/problems/gone"
VERSION_MISMATCH = "/problems/version-mismatch"
NOT_STREAMING = "/problems/not-streaming"
UNKNOWN_PATH = "/problems/unknown-path"
# How much is kept of an error page that is not Accord's.
_EXCERPT_BYTES_MAX = 200
# The client broke the protocol, and would do so again on a new socket.
_FINAL_CLOSE_CODES = {1002, 1003, 1007, 1009}
_FINAL_LIMITS = {"/problems/too-many-jobs", "/problems/too-many-streams", "/problems/daily-limit"}


class AccordError(Exception):
    """A failure. `status` is its HTTP status and `problem` its type, if a node gave them.

    `key` is set if a send may have happened all the same; repeating it with that key is safe.
    """

    key: str | None = None
    # The index of the message at which `send_many` has stopped.
    index: int | None = None

    def __init__(self, detail: str, status: int | None = None, problem: str | None = None) -> None:
        super().__init__(detail)
        self.status = status
        self.problem = problem

    def _set_key(self, key: str) -> None:
        self.key = key
        self.add_note(f"It may have been written; repeat it with key={key!r}.")


class UnauthenticatedError(AccordError):
    """There is no token, or even a fresh one was refused."""


class ForbiddenError(AccordError):
    """A right is missing, or the user is banned or blocked."""


class NotFoundError(AccordError):
    """There is no such server, channel or message, or the channel does not admit the user."""


class ConflictError(AccordError):
    """The state of the message or channel does not allow the write. Nothing was written."""


class HeadMismatchError(ConflictError):
    """The channel's last seq is `head`, and not the `if_match` of the send."""

    head: int | None = None


class VersionMismatchError(ConflictError):
    """A condition of the transaction has failed. `versions` has each key's current version."""

    versions: dict[str, str | None]


class StreamEndedError(ConflictError):
    """The streamed message has ended, or was stopped or deleted."""


class LeaseLostError(ConflictError):
    """The job was cancelled, its lease has expired, or the worker has stopped."""


class PermanentError(Exception):
    """Raised in a job's handler, it fails the job without another attempt."""


class ReplayError(PermanentError):
    """The handler cannot be replayed safely. Readers of the channel see the first argument."""

    def __str__(self) -> str:
        return ": ".join(self.args)


class CommandEditedError(ReplayError):
    """The saved results may belong to another text of the command."""


class RetryLater(Exception):  # noqa: N818
    """Raised in a job's handler, it delays the next attempt by `after` seconds, up to an hour."""

    def __init__(self, after: float | timedelta) -> None:
        delay = after if isinstance(after, timedelta) else timedelta(seconds=after)
        self.after = delay.total_seconds()
        super().__init__(self.after)


class GoneError(AccordError):
    """The message is no longer kept. `oldest` is the first seq that is, if the node gave it."""

    oldest: int | None = None


class EraChangedError(GoneError):
    """The channel was recovered: messages may be lost, and their numbers reused.

    A subscription that raises it stays usable. `after` and `era` say where it continues: after the
    last of its messages that was kept. They are None if a call was given an outdated `era`.
    """

    after: int | None = None
    era: str | None = None


class QuotaExceededError(AccordError):
    """The server has reached its quota of bytes or channels. Nothing was written."""


class ClosedError(AccordError):
    """The client or the subscription was closed."""


class UnavailableError(AccordError):
    """No node served the request in time. A send may have happened: repeat it with `key`."""

    retry_after: float = 1.0


class TlsError(UnavailableError):
    """The node's certificate is not trusted, or it does not speak TLS. Nothing was sent to it."""


_BY_STATUS: dict[int, type[AccordError]] = {
    401: UnauthenticatedError,
    403: ForbiddenError,
    404: NotFoundError,
    409: ConflictError,
    410: GoneError,
    412: HeadMismatchError,
    **dict.fromkeys((408, 429, 500, 502, 503, 504, 507), UnavailableError),
}


def is_outcome_unknown(error: AccordError) -> bool:
    is_refused = error.status in (429, 507) or isinstance(error, TlsError)
    return isinstance(error, UnavailableError) and not is_refused


def is_right_missing(error: AccordError) -> bool:
    """Returns whether a newer token may help. A private channel looks unknown without access."""
    is_forbidden = isinstance(error, ForbiddenError) and error.problem != "/problems/banned"
    return is_forbidden or error.problem == "/problems/unknown-channel"


def from_transport(error: BaseException, detail: str) -> UnavailableError:
    cause: BaseException | None = error
    while cause and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return TlsError(f"{detail}; ca_file adds a certificate authority")
    if getattr(cause, "reason", None) == "WRONG_VERSION_NUMBER":
        return TlsError(f"{detail}; the node may expect http://")
    return UnavailableError(detail)


def from_frame(frame: dict[str, Any]) -> AccordError:
    return _from_problem(frame["status"], frame.get("problem"), frame)


def from_response(status: int, body: bytes, retry_after: str | None) -> AccordError:
    try:
        problem = json.loads(body)
        error = _from_problem(status, problem["type"], problem)
    except (ValueError, KeyError, TypeError):
        error = _from_status(status, f"HTTP {status}: {body[:_EXCERPT_BYTES_MAX]!r}")
    if isinstance(error, UnavailableError) and retry_after and retry_after.isdecimal():
        error.retry_after = float(retry_after)
    return error


def from_close(code: int, reason: str) -> AccordError:
    detail = f"the socket was closed ({code}): {reason}"
    if 4400 <= code < 4600:
        return _from_status(code - 4000, detail)
    return AccordError(detail) if code in _FINAL_CLOSE_CODES else UnavailableError(detail)


def _from_problem(status: int, problem: str | None, fields: dict[str, Any]) -> AccordError:
    error = _from_status(status, fields["detail"], problem)
    if isinstance(error, GoneError):
        error.oldest = fields.get("oldest")
    if isinstance(error, HeadMismatchError):
        error.head = fields.get("head")
    if isinstance(error, VersionMismatchError):
        error.versions = fields.get("versions", {})
    return error


def _from_status(status: int, detail: str, problem: str | None = None) -> AccordError:
    if problem in _FINAL_LIMITS:
        # Waiting would hold up the channel's later writes, even those that make room.
        return AccordError(detail, status, problem)
    if problem == "/problems/lease-lost":
        return LeaseLostError(detail, status, problem)
    if problem == VERSION_MISMATCH:
        return VersionMismatchError(detail, status, problem)
    if problem == "/problems/quota-exceeded":
        return QuotaExceededError(detail, status, problem)
    if problem == ERA_CHANGED:
        return EraChangedError(detail, status, problem)
    return _BY_STATUS.get(status, AccordError)(detail, status, problem)
