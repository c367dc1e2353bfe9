"""The client inside whole programs: event loops, logging, signals, forks, exit and dropping."""

import asyncio
import gc
import inspect
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from textwrap import dedent
from uuid import uuid4

import pytest
from support import free_ports

import accord_client
from accord_client import Accord, AccordError, AsyncAccord, Message

HANDLER = """
class ToChannel(logging.Handler):
    def emit(self, record):
        channel.send(record.getMessage())
"""


@pytest.fixture
def channel(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        yield accord.channel("Tests", uuid4().hex, create=True)


@pytest.fixture
def run(cluster, channel):
    """Runs a program that must end without any warning, and returns its output."""

    def run(*parts):
        head = f"""
        import asyncio, atexit, gc, logging, logging.handlers, os, queue, threading, time
        from accord_client import *
        URL, IDS = {cluster.urls[0]!r}, {(channel.server_id, channel.id)}
        """
        code = "\n".join(map(dedent, (head, *parts)))
        command = [sys.executable, "-W", "error", "-c", code]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    return run


def texts(channel):
    return [message.message for message in channel.history(limit=1000)]


def test_one_async_client_serves_many_loops_and_threads(cluster, channel):
    accord = AsyncAccord(cluster.urls, username="ada")
    same = asyncio.run(accord.channel(channel.server_id, channel.id))

    async def send_and_receive(text):
        async with same.subscribe() as events:
            sent = await same.send(text)
            while await events.get() != sent:
                pass

    for text in "012":
        asyncio.run(send_and_receive(text))
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda text: asyncio.run(send_and_receive(text)), "345"))
    messages = same.messages(after=0)
    assert sorted(asyncio.run(anext(messages)).message for _ in range(6)) == list("012345")
    assert len(accord._core.registry._by_loop) == 1
    asyncio.run(accord.close())


def test_a_watch_names_a_foreign_loop(cluster, channel):
    async def main():
        async with AsyncAccord(cluster.urls, username="ada") as accord:
            same = await accord.channel(channel.server_id, channel.id)
            async with same.watch() as watch:
                with pytest.raises(AccordError, match="another event loop"):
                    await asyncio.to_thread(asyncio.run, watch.get())

    asyncio.run(main())


def test_a_logging_handler_posts_only_the_records_of_the_program(run, channel):
    # The first node is down, so the client has failures to log.
    setup = f"""
        urls = ["http://127.0.0.1:{free_ports(1)[0]}", URL]
        channel = Accord(urls, username="log").channel(*IDS)
    """
    program = """
        root = logging.getLogger()
        logging.basicConfig(level="DEBUG", handlers=[handler := ToChannel()])
        logging.warning("direct")
        root.handlers = [logging.handlers.QueueHandler(records := queue.Queue())]
        listener = logging.handlers.QueueListener(records, handler)
        listener.start()
        logging.warning("queued")
        records.join()
        listener.stop()
        root.handlers = [logging.handlers.MemoryHandler(10, target=handler)]
        logging.warning("flushed at exit")
    """
    run(setup, HANDLER, program)
    assert texts(channel) == ["direct", "queued", "flushed at exit"]


@pytest.mark.slow
def test_a_token_function_may_log_during_a_handlers_post(run):
    # The node's refusal of the token proves that the function has returned.
    program = """
        async def token():
            logging.warning("fetching a token")
            return "sample"
        channel = Accord(URL, token=token, timeout=None).channel(*IDS)
        logging.basicConfig(level="INFO", handlers=[ToChannel()])
        try:
            logging.warning("lost")
        except UnauthenticatedError as error:
            print(error.status)
    """
    assert run(HANDLER, program) == "401\n"


@pytest.mark.slow
def test_an_async_logging_handler_does_not_feed_itself(run, channel):
    run("""
        async def main():
            async with AsyncAccord(URL, username="log") as accord, asyncio.TaskGroup() as tasks:
                channel = await accord.channel(*IDS)
                handler = logging.Handler()
                handler.emit = lambda record: tasks.create_task(channel.send(record.getMessage()))
                logging.basicConfig(level="DEBUG", handlers=[handler])
                logging.warning("once")
        asyncio.run(main())
    """)
    assert texts(channel) == ["once"]


@pytest.mark.slow
def test_clients_work_during_exit(run, channel):
    run("""
        URL = URL.replace("127.0.0.1", "localhost")
        os.environ["no_proxy"] = "localhost"
        unused = Accord(URL, username="ada").channel(*IDS)

        async def send():
            await (await AsyncAccord(URL, username="ada").channel(*IDS)).send("async")

        atexit.register(lambda: asyncio.run(send()))
        atexit.register(lambda: Accord(URL, username="ada").channel(*IDS).send("new"))
        atexit.register(unused.send, "old")
        threading.Thread(
            target=lambda: threading.main_thread().join() or unused.send("thread")
        ).start()
    """)
    assert texts(channel) == ["thread", "old", "new", "async"]


@pytest.mark.parametrize(
    "program",
    [
        'channel = Accord(URL, username=USER).channel(*IDS); channel.send("1"); channel.send("2")',
        """
        async def main():
            channel = await AsyncAccord(URL, username=USER).channel(*IDS)
            await channel.send("1")
            await channel.send("2")
        asyncio.run(main())
        """,
    ],
    ids=["sync", "async"],
)
@pytest.mark.slow
def test_an_unclosed_client_sends_its_read_marks(cluster, run, channel, program):
    channel.add_member(user := uuid4().hex)
    run(f"USER = {user!r}", program)
    with Accord(cluster.urls, username=user) as accord:
        assert [membership.read_seq for membership in accord.my_channels()] == [2]


def test_a_client_works_without_a_thread_of_its_own(cluster, channel, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr("threading.Thread.start", refuse)
    with Accord(cluster.urls, username="ada") as accord:
        same = accord.channel(channel.server_id, channel.id)
        assert same.send("no thread") == next(same.messages(after=0))


@pytest.mark.slow
def test_a_client_works_after_a_fork(run, channel):
    run("""
        import warnings
        warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
        with Accord(URL, username="ada") as accord:
            channel = accord.channel(*IDS)
            messages = channel.messages(after=0)
            assert channel.send("before") == next(messages)
            if (child := os.fork()) == 0:
                channel.send("child")
                accord.close()
                os._exit(0)
            os.waitpid(child, 0)
            assert next(messages).message == "child"
            channel.send("after")
    """)
    assert texts(channel) == ["before", "child", "after"]


@pytest.mark.slow
def test_dropped_clients_release_their_threads_and_sockets(run):
    run("""
        def count():
            gc.collect()
            return threading.active_count(), len(os.listdir("/dev/fd"))

        class Service:
            def __init__(self):
                self.accord = Accord(URL, token=self.token)
            def token(self):
                return "sample"

        async def main():
            before = count()
            for _ in range(3):
                channel = Accord(URL, username="ada").channel(*IDS)
                gc.collect()
                assert channel.send("the channel outlives its client")
                assert next(channel.messages(after=0))
                channel = await AsyncAccord(URL, username="ada").channel(*IDS)
                await channel.send("async")
                assert await anext(channel.messages(after=0))
                Service().accord.request("/livez")
            del channel
            while count() != before:
                await asyncio.sleep(0.05)

        asyncio.run(main())
    """)


class AlarmError(Exception):
    pass


# The timeout plugin must leave SIGALRM to this test.
@pytest.mark.timeout(180, method="thread")
@pytest.mark.filterwarnings("ignore:coroutine 'Reader._take' was never awaited")
@pytest.mark.parametrize("kind", ["messages", "subscribe", "watch"])
@pytest.mark.slow
def test_exceptions_from_a_signal_handler_lose_no_message(channel, kind):
    count, received, interruptions = 50, [], 0

    def interrupt(_, frame):
        # An exception in this test's own lines could drop a message that was already returned.
        callers = []
        while frame and frame.f_code.co_filename != __file__:
            callers.append(frame.f_code.co_name)
            frame = frame.f_back
        # Python ignores the exceptions of a finalizer, which the garbage collector runs anywhere.
        if callers[-1:] == ["__next__"] and not {"__del__", "_remove", "remove"} & set(callers):
            raise AlarmError

    def read(events):
        nonlocal interruptions
        delays = cycle(microseconds / 1e6 for microseconds in range(5, 2000, 37))
        while len(received) < count:
            signal.setitimer(signal.ITIMER_REAL, next(delays))
            try:
                for event in events:
                    if isinstance(event, Message):
                        received.append(event.seq)
                    break
            except AlarmError:
                interruptions += 1
            if kind != "messages":
                assert int(events.seq if kind == "subscribe" else events.pos) == len(received)

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        with ThreadPoolExecutor(1) as pool:
            pool.map(channel.send, map(str, range(count)))
            if kind == "messages":
                read(channel.messages(after=0))
            else:
                with getattr(channel, kind)(after=0) as events:
                    read(events)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
    gc.collect()
    assert interruptions > 0
    assert received == list(range(1, count + 1))


def test_cancelled_waits_do_not_end_messages(cluster, channel):
    async def main():
        async with AsyncAccord(cluster.urls, username="ada") as accord:
            same = await accord.channel(channel.server_id, channel.id)
            messages = same.messages(after=0)
            for text in "012":
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(messages), 0.001)
                assert await same.send(text) == await anext(messages)
            await messages.aclose()
            assert [message async for message in messages] == []
            assert not same._sockets.shared.feeds

    asyncio.run(main())


def test_threads_share_one_iterator_and_one_channel(channel):
    messages = channel.messages(after=0)
    with ThreadPoolExecutor(12) as pool:
        reading = [pool.submit(list, islice(messages, 20)) for _ in range(4)]
        sent = list(pool.map(channel.send, map(str, range(80))))
        received = [message for each in reading for message in each.result()]
    assert len(received) == len(sent)
    assert set(received) == set(sent)
    messages.close()
    assert list(messages) == []


@pytest.mark.parametrize(
    "name", ["Accord", "Channel", "Subscription", "Watch", "MyChannels", "Worker"]
)
def test_sync_and_async_classes_have_the_same_members(name):
    def parameters(function):
        found = inspect.signature(function).parameters.values()
        return [it.replace(annotation=None) if it.name == "handler" else it for it in found]

    def members(cls):
        public = {name: getattr(cls, name) for name in dir(cls) if not name.startswith("_")}
        return {name: callable(it) and parameters(it) for name, it in public.items()}

    assert members(getattr(accord_client, name)) == members(getattr(accord_client, f"Async{name}"))
