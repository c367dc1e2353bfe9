"""State, transactions and signals."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from uuid import uuid4

import pytest
from support import until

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


def test_a_snapshot_replaces_the_state_and_covers_earlier_changes():
    state = StateCopy()
    state.apply(StateChanged("1.1", {"old": 1, "kept": 1}, ()))
    snapshot = StateChanged("1.1", {"kept": 3}, (), True, "1.10", {"kept": "1.10"})
    assert state.apply(snapshot).deleted == ("old",)
    assert state.apply(StateChanged("1.9", {"kept": 2}, ())) is None
    assert (state.values, state.versions) == ({"kept": 3}, {"kept": "1.10"})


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
