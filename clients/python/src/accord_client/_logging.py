"""Logging that is safe while a logging handler posts with this client.

Such a handler holds its lock while it waits for the client. If the client logged to it, both would
wait forever, or each post would cause another. So the handler gets none of the client's records.
"""

import inspect
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

from ._threads import THREAD_NAME

_logger = logging.getLogger("accord_client")
_is_muted = ContextVar("accord_client.is_muted", default=False)

# These log every request. A logger's filter does not apply to its children.
_HTTP_LOGGERS = [
    "httpx",
    *(f"httpcore.{name}" for name in ("connection", "http11", "http2", "proxy", "socks")),
]
# A handler's lock may be held during these methods.
_HANDLER_METHODS = {"handle", "emit", "flush", "close"}


def log(level: int, text: str) -> None:
    if _logger.isEnabledFor(level) and not _is_muted.get():
        guard_calling_handlers()
        # A task that the handler starts inherits the muting. A failing handler fails no request.
        with muted(), suppress(Exception):
            _logger.log(level, "%s", text, stacklevel=2)


@contextmanager
def muted() -> Iterator[None]:
    """Drops the records of this package and its HTTP library, in the current context only."""
    token = _is_muted.set(True)
    try:
        yield
    finally:
        # The garbage collector may end an abandoned task in another context.
        with suppress(ValueError):
            _is_muted.reset(token)


def guard_calling_handlers() -> bool:
    """Adds a filter to each handler on the call stack. Returns whether there is one."""
    is_in_handler = False
    frame = inspect.currentframe()
    while frame:
        if frame.f_code.co_name in _HANDLER_METHODS:
            caller = frame.f_locals.get("self")
            if isinstance(caller, logging.Handler):
                # A handler runs its filters before it takes its lock.
                caller.addFilter(_is_foreign)
                is_in_handler = True
        frame = frame.f_back
    return is_in_handler


def _is_foreign(record: logging.LogRecord) -> bool:
    return record.threadName != THREAD_NAME and record.name.partition(".")[0] != _logger.name


for _name in _HTTP_LOGGERS:
    logging.getLogger(_name).addFilter(lambda _: not _is_muted.get())
