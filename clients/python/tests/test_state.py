"""State, transactions and signals."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from uuid import uuid4

import httpx
import pytest
from support import until
from websockets.asyncio.server import serve

from accord_client import (
    Accord,
    AccordError,
    AsyncAccord,
    CaughtUp,
    ConflictError,
    Connection,
    Message,
    Presence,
    Signal,
    State,
    StateChanged,
    VersionMismatchError,
)
from accord_client._state import StateCopy

EMPTY = '{"pos":"0","values":{}}'
SNAPSHOT = {"pos": "0", "snapshot": True, "updated": "0", "versions": {}}


def of(kind):
    return lambda event: isinstance(event, kind)


async def converge(watch, channel):
    state = await channel.read_state()
    while watch.pos != state.pos:
        with suppress(TimeoutError):
            await watch.get(timeout=0.1)
    assert (watch.values, watch.versions) == (state.values, state.versions)


async def test_a_transaction_is_atomic_and_applied_once(channel):
    def first():
        parts = {"if_": {"a": None}, "set": {"a": None, "b/&": [1]}, "add": {"n": 2}}
        return channel.transact(**parts, message={"message": "hi", "data": {"x": 1}}, key="k")

    receipt = await first()
    assert receipt == await first()
    assert (receipt.pos, receipt.sums) == ("1.1", {"n": 2})
    assert [receipt.message] == await channel.history()
    with pytest.raises(VersionMismatchError) as stale:
        await channel.transact(if_={"a": None, "z": None}, add={"n": 1}, message="lost")
    assert (stale.value.status, stale.value.key) == (412, None)
    assert stale.value.versions == {"a": "1.1", "z": None}
    with pytest.raises(ConflictError):
        await channel.transact(add={"b/&": 1})
    with pytest.raises(TypeError, match="strings"):
        await channel.transact(set={1: 1})
    await channel.transact(if_={"a": "1.1"}, delete="b/&", set={"b/&c": 1})
    assert await channel.read_state(prefix="b/&") == State("1.2", {"b/&c": 1}, {"b/&c": "1.2"})
    assert (await channel.read_state()).values == {"a": None, "b/&c": 1, "n": 2}


async def test_a_watch_starts_with_the_state_and_follows_it(channel):
    await channel.transact(set={"a": 1, "b": 2})
    async with channel.watch(state=True, caught_up=True) as watch, channel.watch() as plain:
        before = watch.values
        assert (before, watch.versions) == ({"a": 1, "b": 2}, {"a": "0.1", "b": "0.1"})
        events = [await watch.get() for _ in range(4)]
        assert list(map(type, events)) == [Connection, Presence, StateChanged, CaughtUp]
        assert watch.is_caught_up
        await channel.transact(add={"a": 2}, delete=["b"])
        change = await until(watch, of(StateChanged))
        assert change == StateChanged("0.2", {"a": 3}, ("b",), versions={"a": "0.2"})
        assert (before, watch.values) == ({"a": 1, "b": 2}, {"a": 3})

        await channel.send("last")
        assert isinstance(await until(plain, of(Message | StateChanged)), Message)
        with pytest.raises(AccordError, match="state=True"):
            _ = plain.values


async def test_slow_and_resumed_watches_converge(channel, monkeypatch):
    monkeypatch.setattr("accord_client._feed.EVENTS_MAX", 5)
    monkeypatch.setattr("accord_client._session._ROOM_S_MAX", 0.01)
    async with channel.watch(state=True) as slow, AsyncExitStack() as stack:
        for number in range(30):
            await channel.transact(set={f"k{number % 7}": number}, delete=f"k{(number + 3) % 7}")
            if number == 2:
                late = await stack.enter_async_context(channel.watch(after=0, state=True))
        await converge(slow, channel)
        await converge(late, channel)


async def test_a_replay_marks_the_changes_that_may_be_incomplete(channel, monkeypatch):
    async with channel.watch(state=True) as watch:
        monkeypatch.setattr("accord_client._retry.Backoff.delay", lambda *_: 3600)
        watch._socket._session._socket.transport.abort()
        await until(watch, lambda event: event == Connection(None))
        await channel.transact(set={"a": 1, "b": 1})
        await channel.transact(set={"b": 2})
        channel._http.wake()
        changes = [await until(watch, of(StateChanged)) for _ in range(2)]
        assert [(it.set, it.partial) for it in changes] == [({"a": 1}, True), ({"b": 2}, False)]


@asynccontextmanager
async def scripted(send_state, **options):
    """A channel at position 0.1. Its node runs `send_state` after `joined`. /readyz hangs."""

    async def answer_http(connection, request):
        if request.path == "/readyz":
            await connection.wait_closed()
        return None if "Upgrade" in request.headers else connection.respond(200, EMPTY)

    async def handle(socket):
        await socket.send(json.dumps({"type": "hello", "node": 1}))
        channel = {"channel": json.loads(await socket.recv())["channel"]}
        await socket.send(json.dumps(channel | {"type": "joined", "pos": "0.1", "count": 0}))
        await send_state(socket, channel | {"type": "state", "set": {}, "deleted": []})
        await socket.wait_closed()

    node = await serve(handle, "127.0.0.1", 0, process_request=answer_http, compression=None)
    url = f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}"
    async with node, AsyncAccord(url, **options) as accord:
        yield await accord.channel(str(uuid4()), str(uuid4()))


async def test_a_partial_state_is_not_caught_up():
    async def send_state(socket, frame):
        for fields in (SNAPSHOT, {"pos": "0.1", "partial": True}, {"pos": "0.2"}):
            await socket.send(json.dumps(frame | fields))

    async with (
        scripted(send_state) as channel,
        channel.watch(after=0, state=True, caught_up=True) as watch,
    ):
        await until(watch, lambda _: watch.pos == "0.1")
        assert not watch.is_caught_up
        assert ((await watch.get()).pos, await watch.get()) == ("0.2", CaughtUp())


@pytest.mark.slow
async def test_a_snapshot_may_arrive_slower_than_every_timeout(monkeypatch):
    for name in ("_session._READY_CHECK_S", "_session._PING_S", "_http.ANSWER_S_MAX"):
        monkeypatch.setattr(f"accord_client.{name}", 0.3)
    monkeypatch.setattr("accord_client._session._PONG_S_MAX", 1)
    monkeypatch.setattr("accord_client._http.Http.get", empty_state)
    values = {"a": "x" * 2_000_000}

    async def send_state(socket, frame):
        async def pieces():
            text = json.dumps(frame | SNAPSHOT | {"set": values})
            for start in range(0, len(text), 50_000):
                yield text[start : start + 50_000]
                await asyncio.sleep(0.04)

        socket.transport.pause_reading()  # No pong arrives meanwhile.
        await socket.send(pieces())
        socket.transport.resume_reading()

    async with (
        scripted(send_state, timeout=1) as channel,
        channel.watch(after=0, state=True) as watch,
    ):
        assert watch.values == values
        assert not watch._socket.last_error


async def empty_state(*_):
    """Replaces a request, which the short timeouts could fail on a busy machine."""
    return httpx.Response(200, text=EMPTY)


def test_a_snapshot_replaces_the_state_and_covers_earlier_changes():
    state = StateCopy()
    state.apply(StateChanged("1.1", {"old": 1, "kept": 1}, ()))
    snapshot = StateChanged("1.1", {"kept": 3}, (), True, "1.10", {"kept": "1.10"})
    assert state.apply(snapshot).deleted == ("old",)
    assert state.apply(StateChanged("1.9", {"kept": 2}, ())) is None
    assert (state.values, state.versions) == ({"kept": 3}, {"kept": "1.10"})


@pytest.mark.slow
async def test_a_full_state_arrives_as_one_snapshot(channel):
    value = "x" * 60_000
    with pytest.raises(AccordError) as full:
        await asyncio.gather(*(channel.transact(set={str(key): value}) for key in range(140)))
    assert full.value.problem == "/problems/state-full"
    async with channel.watch(state=True) as watch:
        assert watch.values == dict.fromkeys(map(str, range(139)), value)


async def test_signals_reach_the_other_watches(cluster, channel):
    async with AsyncAccord(cluster.urls[1], username="bea") as bea, channel.watch() as watch:
        same = await bea.channel(channel.server_id, channel.id)
        async with same.watch() as other:
            await until(watch, lambda event: isinstance(event, Presence) and event.count == 2)
            await channel.signal("é" * 1023)
            signal = await until(other, of(Signal))
            assert (signal.username, signal.data, bool(signal.session)) == ("ada", "é" * 1023, True)
        await same.signal({"pos": "9"})
        assert await until(watch, of(Signal)) == Signal("bea", {"pos": "9"})
        assert watch.pos == "0"
    with pytest.raises(ValueError, match="2048"):
        await channel.signal("é" * 1024)


@pytest.mark.slow
def test_threads_lose_no_update(cluster):
    with Accord(cluster.urls, username="ada") as accord, ThreadPoolExecutor(3) as pool:
        channel = accord.channel("Tests", uuid4().hex, create=True)

        def increment(_):
            while True:
                state = channel.read_state()
                with suppress(VersionMismatchError):
                    next_value = {"n": state.values.get("n", 0) + 1}
                    return channel.transact(if_={"n": state.versions.get("n")}, set=next_value)

        with channel.watch(state=True) as watch:
            last = max(pool.map(increment, range(9)), key=lambda receipt: receipt.pos)
            while watch.pos != last.pos:
                watch.get()
            assert (watch.values, watch.versions) == ({"n": 9}, {"n": last.pos})
