"""Runs blocking functions. Unlike asyncio's thread pool, this also works during exit."""

import asyncio
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from typing import Any, TypeVar

THREAD_NAME = "accord-client"

T = TypeVar("T")


def run_in_thread(function: Callable[[], T], name: str = THREAD_NAME) -> asyncio.Future[T]:
    future = Future[T]()
    context = copy_context()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(context.run(function))
            except BaseException as error:
                future.set_exception(error)

    try:
        threading.Thread(target=run, name=name, daemon=True).start()
    except RuntimeError:
        # Python 3.12 starts no thread during exit.
        run()
    return asyncio.wrap_future(future)


def resolve_without_pool(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the loop resolve host names with `run_in_thread`."""

    async def getaddrinfo(host: Any, port: Any, **options: Any) -> Any:
        return await run_in_thread(lambda: socket.getaddrinfo(host, port, **options))

    # A loop that is written in C has its own resolver.
    with suppress(AttributeError):
        loop.getaddrinfo = getaddrinfo  # type: ignore[method-assign]
