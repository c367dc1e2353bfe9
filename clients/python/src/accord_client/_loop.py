"""An event loop on its own thread, which answers the node's pings while the caller is busy.

A signal handler can raise an exception anywhere in the calling thread. That thread therefore uses
only primitive locks: an interrupted `Future` or `Condition` could stay locked and block the loop.
"""

import asyncio
import atexit
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial
from typing import Any, Generic, TypeVar

from ._core import Registry
from ._errors import AccordError, ClosedError, UnavailableError
from ._logging import guard_calling_handlers
from ._marks import FLUSH_S_MAX
from ._threads import THREAD_NAME, resolve_without_pool

# Lets a request's own timeout, whose error says more, expire first.
_HANDLER_MARGIN_S = 1.0

T = TypeVar("T")


class LoopThread:
    """Shared by a client and all of its handles. The thread ends when the last one is dropped."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._is_closed = False
        # By process id, because a forked child has no threads.
        self._workers: dict[int, _Worker] = {}
        self._worker()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        call = _Call(work)
        worker = None
        try:
            timeout = self._registry.timeout if guard_calling_handlers() else None
            worker = self._worker()
            if worker.thread is threading.current_thread():
                raise AccordError("the client cannot be called from its own thread")
            worker.submit(call.start)
            # A handler blocks all logging, so it must not wait for the calls queued before it.
            if not call.done.acquire(timeout=timeout + _HANDLER_MARGIN_S if timeout else -1):
                raise UnavailableError(f"gave up after {timeout} s")
        except BaseException:
            if not (worker and worker.try_submit(call.cancel)):
                call.discard()
            raise
        return call.result()

    @contextmanager
    def enter(self, context: AbstractAsyncContextManager[T]) -> Iterator[T]:
        entered = self.run(context.__aenter__())
        worker = self._worker()
        try:
            yield entered
        finally:
            # Not waited for: the garbage collector may end a generator on the loop's own thread.
            worker.try_submit(lambda: _Call(context.__aexit__(None, None, None)).start())

    def close(self) -> None:
        self._is_closed = True
        if worker := self._workers.get(os.getpid()):
            worker.stop()
            guard_calling_handlers()
            if worker.thread is not threading.current_thread() and not sys.is_finalizing():
                worker.thread.join()

    def _worker(self) -> "_Worker":
        if self._is_closed or sys.is_finalizing():
            raise ClosedError("the client is closed")
        if os.getpid() not in self._workers:
            guard_calling_handlers()
            new = _Worker(self._registry)
            # Of two threads that race here, the loser's worker stays idle.
            self._workers.setdefault(os.getpid(), new)
            weakref.finalize(self, new.stop).atexit = False
        return self._workers[os.getpid()]


class _Call(Generic[T]):
    """A coroutine that another thread waits for. `start` and `cancel` run on the loop."""

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self.done = threading.Lock()
        self.done.acquire()
        self._work = work
        self._task: asyncio.Task[T] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(partial(_release, self.done))

    def cancel(self) -> None:
        if self._task:
            self._task.cancel()
        self.discard()

    def discard(self) -> None:
        if self._task is None:
            self._work.close()

    def result(self) -> T:
        if self._task is None or self._task.cancelled():
            raise ClosedError("the client is closed")
        try:
            return self._task.result()
        finally:
            # Breaks the cycle from an exception through its traceback to the task.
            self._task = None


def _release(done: "threading.Lock", task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        task.exception()  # An interrupted caller never retrieves it, which asyncio would log.
    done.release()


class _Worker:
    """The thread and its loop. It holds no reference to the client."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._pid = os.getpid()
        self._stop = asyncio.Event()
        self._is_stopped = False
        # No work may be queued behind the stop. Reentrant, because a signal handler may close.
        self._lock = threading.RLock()
        started = Future[asyncio.AbstractEventLoop]()
        self.thread = threading.Thread(
            target=self._serve, args=[started], name=THREAD_NAME, daemon=True
        )
        self.thread.start()
        self._loop = started.result()
        _workers.add(weakref.ref(self, _workers.discard))

    def submit(self, callback: Callable[[], object]) -> None:
        if not self.try_submit(callback):
            raise ClosedError("the client is closed")

    def try_submit(self, callback: Callable[[], object]) -> bool:
        if self._pid != os.getpid() or sys.is_finalizing():
            return False
        with self._lock:
            # `Thread.is_alive` is avoided, because an interruption makes it return False forever.
            if self._is_stopped:
                return False
            self._loop.call_soon_threadsafe(callback)
            return True

    def stop(self) -> None:
        if self._pid == os.getpid():
            with self._lock:
                self.try_submit(self._stop.set)
                self._is_stopped = True

    def flush(self, timeout: float) -> None:
        """Waits for the unsent read marks. The client stays usable."""
        call = _Call(self._registry.flush())
        if self.try_submit(call.start):
            call.done.acquire(timeout=timeout)
        else:
            call.discard()
            self.thread.join(timeout)

    def _serve(self, started: Future[asyncio.AbstractEventLoop]) -> None:
        try:
            # Created here, because asyncio logs it, and handlers tell records apart by thread.
            loop = asyncio.new_event_loop()
            resolve_without_pool(loop)
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(loop)
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            try:
                runner.run(self._stop.wait())
            finally:
                # A token function that raises SystemExit also ends the loop.
                with self._lock:
                    self._is_stopped = True
            runner.run(self._registry.close())


_workers: set[weakref.ref[_Worker]] = set()


@atexit.register
def _flush_at_exit() -> None:
    """Closes no client, because other exit handlers may still use them."""
    deadline = time.monotonic() + FLUSH_S_MAX
    for reference in _workers.copy():
        if worker := reference():
            with suppress(KeyboardInterrupt):
                worker.flush(max(deadline - time.monotonic(), 0))
