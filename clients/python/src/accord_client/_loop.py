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
            if worker.is_current():
                raise AccordError("the client cannot be called from its own thread")
            worker.submit(call.start)
            # A handler blocks all logging, so it must not wait for the calls queued before it.
            if not worker.wait(call, timeout and timeout + _HANDLER_MARGIN_S):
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
            worker.join(None)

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
        self._value: T
        self._errors: list[BaseException] = []

    def start(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(self._finish)

    async def wait(self, timeout: float | None) -> None:
        if self._task:
            await asyncio.wait([self._task], timeout=timeout)

    def cancel(self) -> None:
        if self._task:
            self._task.cancel()
        self.discard()

    def discard(self) -> None:
        if self._task is None:
            self._work.close()

    def result(self) -> T:
        # Popped, because the exception's traceback will refer to this object.
        if self._errors:
            raise self._errors.pop()
        return self._value

    def _finish(self, task: asyncio.Task[T]) -> None:
        # The task is freed on this thread. Its finalizer would swallow the caller's interruption.
        self._task = None
        if task.cancelled():
            self._errors.append(ClosedError("the client is closed"))
        elif (error := task.exception()) is not None:
            self._errors.append(error)
        else:
            self._value = task.result()
        self.done.release()


class _Worker:
    """The thread and its loop. It holds no reference to the client.

    Python 3.12 starts no thread during exit. The loop then runs on each waiting caller's thread.
    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._pid = os.getpid()
        self._stop = asyncio.Event()
        self._is_stopped = False
        # No work may be queued behind the stop. Reentrant, because a signal handler may close.
        self._lock = threading.RLock()
        started = Future[asyncio.AbstractEventLoop]()
        thread = threading.Thread(target=self._serve, args=[started], name=THREAD_NAME, daemon=True)
        self._thread: threading.Thread | None = thread
        try:
            thread.start()
        except RuntimeError:
            self._thread = None
        self._loop = started.result() if self._thread else _new_loop()
        _workers.add(weakref.ref(self, _workers.discard))

    def is_current(self) -> bool:
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False

    def wait(self, call: _Call[Any], timeout: float | None) -> bool:
        """Returns False if the submitted call has not ended in time."""
        if self._thread:
            return call.done.acquire(timeout=-1 if timeout is None else timeout)
        with self._lock:
            self._loop.run_until_complete(call.wait(timeout))
        return not call.done.locked()

    def join(self, timeout: float | None) -> None:
        if self._thread and not self.is_current() and not sys.is_finalizing():
            self._thread.join(timeout)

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
                was_running = self.try_submit(self._stop.set)
                self._is_stopped = True
                if was_running and not self._thread and not self._loop.is_running():
                    self._run_until_stopped(self._loop)

    def flush(self, timeout: float) -> None:
        """Waits for the unsent read marks. The client stays usable."""
        call = _Call(self._registry.flush())
        if self.try_submit(call.start):
            self.wait(call, timeout)
        else:
            call.discard()
            self.join(timeout)

    def _serve(self, started: Future[asyncio.AbstractEventLoop]) -> None:
        try:
            # Created here, because asyncio logs it, and handlers tell records apart by thread.
            loop = _new_loop()
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(loop)
        self._run_until_stopped(loop)

    def _run_until_stopped(self, loop: asyncio.AbstractEventLoop) -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            try:
                runner.run(self._stop.wait())
            finally:
                # A token function that raises SystemExit also ends the loop.
                with self._lock:
                    self._is_stopped = True
            runner.run(self._registry.close())


def _new_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    resolve_without_pool(loop)
    return loop


_workers: set[weakref.ref[_Worker]] = set()


@atexit.register
def _flush_at_exit() -> None:
    """Closes no client, because other exit handlers may still use them."""
    deadline = time.monotonic() + FLUSH_S_MAX
    for reference in _workers.copy():
        if worker := reference():
            with suppress(KeyboardInterrupt):
                worker.flush(max(deadline - time.monotonic(), 0))
