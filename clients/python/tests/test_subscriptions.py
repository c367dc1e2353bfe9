"""Durable subscriptions, and the consumers that acknowledge their batches."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from uuid import uuid4

import pytest
from support import ANONYMOUS_MANAGE, Cluster

from accord_client import (
    Accord,
    AccordError,
    Appended,
    AsyncAccord,
    Batch,
    ChannelCreated,
    ChannelDeleted,
    ConflictError,
    Deleted,
    Edited,
    Gap,
    Message,
    NotFoundError,
    Reacted,
    StateChanged,
)

# Longer than a test may take, so a batch that comes again was given back.
HOUR_MS = 3_600_000


@pytest.fixture
async def server(accord):
    """A server whose subscription `all` delivers only messages."""
    server = await accord.create_server(uuid4().hex)
    await accord.set_subscription("all", server=server.id, from_="start", types="message")
    return server.id


async def post(accord, server, *texts):
    """Posts each text in a new channel."""
    channels = [await accord.create_channel(server, "general") for _ in texts]
    for channel, text in zip(channels, texts, strict=True):
        await channel.send(text)
    return channels


def consume(accord, server, lease_ms=HOUR_MS):
    return accord.consume("all", server=server, lease_ms=lease_ms)


def texts(batch):
    return [event.message for event in batch.events]


async def test_subscriptions_are_created_changed_listed_and_deleted(accord, server):
    first = await accord.get_subscription("all", server=server)
    assert (first.scope, first.server, first.from_) == ("server", server, "start")
    assert first.types == ("message",)
    changed = await accord.set_subscription("all", server=server)
    assert (changed.types, changed.created_at) == (None, first.created_at)
    with pytest.raises(ConflictError):
        await accord.set_subscription("all", server=server, from_="now")
    name = uuid4().hex
    assert (await accord.set_subscription(name)).scope == "cluster"
    assert name in [it.name for it in await accord.subscriptions()]
    assert [it.name for it in await accord.subscriptions(server)] == ["all"]
    for _ in range(2):
        await accord.delete_subscription(name)
    with pytest.raises(NotFoundError):
        await accord.get_subscription(name)


async def test_each_event_has_its_type(accord, server):
    await accord.set_subscription("all", server=server)
    async with consume(accord, server) as batches:

        async def next_event():
            [event] = (await batches.get()).events
            return event

        channel = await accord.create_channel(server, "general")
        created = await next_event()
        assert created == ChannelCreated("general", False, False, created.timestamp)
        async with channel.stream() as stream:
            assert (await next_event()).streaming
        end = await next_event()
        assert end == Appended("1.1", 1, 0, "", end=True)
        assert (end.username, end.message) == ("ada", "")
        edited = await channel.edit(stream.seq, "Hello")
        assert await next_event() == Edited("1.2", 1, "Hello", edited.edited_at)
        await channel.react(1, "up")
        assert await next_event() == Reacted("1.3", 1, "up", "ada", True, 1)
        await channel.delete(1)
        assert await next_event() == Deleted("1.4", 1)
        await channel.transact(set={"turn": 1})
        assert await next_event() == StateChanged("1.5", {"turn": 1}, (), versions={"turn": "1.5"})
        await accord.delete_channel(server, channel.id)
        assert isinstance(await next_event(), ChannelDeleted)


async def test_only_a_finished_batch_is_acknowledged(accord, server):
    [channel] = await post(accord, server, "first")
    async with consume(accord, server) as batches:
        async for batch in batches:
            assert texts(batch) == ["first"]
            break
        # A second loop must not acknowledge the batch that the first has left.
        async for batch in batches:
            assert texts(batch) == ["first"]
            await batches.nack(batch, 0)
            break

    async def fail():
        async with consume(accord, server) as batches:
            async for batch in batches:
                raise ValueError(texts(batch))

    with pytest.raises(ValueError, match="first"):
        await fail()
    async with consume(accord, server) as batches:
        async for batch in batches:
            assert texts(batch) == ["first"]
            batches.stop()
    await channel.send("second")
    async with consume(accord, server) as batches:
        batch = await batches.get()
        assert texts(batch) == ["second"]
        await batches.ack(batch)
    await channel.send("third")
    async with consume(accord, server) as batches:
        assert texts(await batches.get()) == ["third"]


async def test_a_stopped_consumer_gives_back_its_unread_batches(accord, server):
    sent = [f"message {number}" for number in range(6)]
    await post(accord, server, *sent)
    received = []
    for _ in sent:
        async with consume(accord, server) as batches:
            async for batch in batches:
                received += texts(batch)
                batches.stop()
    assert sorted(received) == sent


async def test_a_batch_that_is_given_back_delays_only_its_channel(accord, server):
    await post(accord, server, "bad")
    async with consume(accord, server) as batches:
        await batches.nack(await batches.get(), 0)
        repeat = await batches.get()
        assert (texts(repeat), repeat.attempt) == (["bad"], 2)
        await batches.nack(repeat, HOUR_MS)
        await post(accord, server, "good")
        assert texts(await batches.get()) == ["good"]
    assert (await accord.get_subscription("all", server=server)).channels_behind > 0


async def test_a_slow_loop_renews_its_lease_and_survives_refusals(accord, server, monkeypatch):
    [channel] = await post(accord, server, "slow")
    write, refused = accord._http.write, asyncio.Queue()

    async def refuse(method, path, body):
        refused.put_nowait((path.rpartition("/")[2], body["receipts"]))
        raise NotFoundError("an earlier version", 404)

    async with consume(accord, server, lease_ms=300) as slow, consume(accord, server) as other:
        late = await slow.get()
        monkeypatch.setattr(accord._http, "write", refuse)
        assert [await refused.get() for _ in range(2)] == [("extend", [late.receipt])] * 2
        repeat = await other.get()
        while (await refused.get())[0] != "ack":
            with pytest.raises(TimeoutError):
                await slow.get(timeout=0)
        monkeypatch.setattr(accord._http, "write", write)
        await other.ack(repeat)
        await channel.send("next")
        assert texts(await slow.get()) == ["next"]


async def test_a_batch_that_keeps_failing_is_reported_and_can_be_skipped(accord, server):
    [channel] = await post(accord, server, "bad")
    await channel.send("good")
    async with consume(accord, server) as batches:
        while not (failing := (await accord.get_subscription("all", server=server)).failing):
            await batches.nack(await batches.get(), 0)
        assert [(it.channel, it.pos, it.events) for it in failing] == [(channel.id, "1", 1)]
        await accord.isolate_batch("all", failing[0].receipt, server=server)
        await accord.skip_batch("all", failing[0].receipt, server=server)
        assert texts(await batches.get()) == ["good"]


@pytest.mark.slow
async def test_a_batch_with_little_of_its_lease_left_is_pulled_again(accord, server):
    async with consume(accord, server) as batches:
        while not batches._unread:
            await post(accord, server, "one", "two", "three")
            await batches.get()
        waiting = batches._unread[0]
        batches._fresh_until = 0
        while (batch := await batches.get()).channel != waiting.channel:
            pass
        assert (waiting.attempt, batch.attempt) == (1, 2)


async def test_a_wait_ends_with_a_stop_a_close_or_a_deletion(cluster, accord, server):
    async def drain(batches):
        return [batch async for batch in batches]

    async with AsyncAccord(cluster.urls) as client:
        for end in (lambda: asyncio.to_thread(batches.stop), client.close):
            async with consume(client, server) as batches:
                draining = asyncio.create_task(drain(batches))
                await asyncio.sleep(0)
                with pytest.raises(AccordError, match="one reader"):
                    await batches.get()
                await end()
                assert await draining == []
    async with consume(accord, server) as batches:
        draining = asyncio.create_task(drain(batches))
        await accord.delete_subscription("all", server=server)
        with pytest.raises(NotFoundError):
            await draining


def test_a_loop_that_restarts_after_an_exception_gets_the_batch_again(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel(uuid4().hex, "general", create=True)
        accord.set_subscription("all", server=channel.server_id, types="message")
        channel.send("hello")
        attempts = []
        with consume(accord, channel.server_id) as batches:
            for _ in range(2):
                with suppress(ValueError):
                    for batch in batches:
                        attempts.append((texts(batch), batch.attempt))
                        raise ValueError
    assert attempts == [(["hello"], 1), (["hello"], 2)]


@pytest.mark.slow
def test_threads_share_a_subscription_through_the_death_of_their_node(tmp_path):
    seen, is_complete = {}, threading.Event()

    def work(batches):
        for batch in batches:
            seqs = seen.setdefault(batch.channel, [])
            seqs.extend(event.seq for event in batch.events)
            if sum(len(set(it)) for it in list(seen.values())) == 4 * 20:
                is_complete.set()

    with (
        Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster,
        Accord(cluster.urls, username="ada") as accord,
        ThreadPoolExecutor() as pool,
    ):
        accord.set_subscription("all", types=["message"])
        channels = [accord.channel("Tests", f"room {n}", create=True) for n in range(4)]
        with consume(accord, None, 2000) as first, consume(accord, None, 2000) as second:
            workers = [pool.submit(work, batches) for batches in (first, second)]
            for number in range(20):
                for channel in channels:
                    channel.send(str(number))
                if number == 10:
                    cluster.kill(1)
            assert is_complete.wait(120)
            with pytest.raises(AccordError, match="one reader"):
                first.get()
            first.stop()
            second.stop()
            assert [worker.result() for worker in workers] == [None, None]
    for channel in channels:
        assert list(dict.fromkeys(seen[channel.id])) == list(range(1, 21))


def batch_of(pos, *events):
    place = {"server": "s", "channel": "c", "era": "0-0", "cluster_era": "0-0", "after": "0"}
    return Batch.from_json(place | {"pos": pos, "events": events})


def test_events_after_omits_what_a_copy_has_applied():
    message = {"type": "message", "id": "m", "timestamp": 1, "username": "ada", "message": "hi"}
    state = {"type": "state", "pos": "7", "set": {}, "deleted": []}
    batch = batch_of(
        "8",
        {"type": "gap", "reason": "trimmed", "oldest": 7},
        message | {"seq": 7},
        state | {"snapshot": True},
        {"type": "deleted", "pos": "7.9", "seq": 1},
        {"type": "deleted", "pos": "7.10", "seq": 2},
        {"type": "of_a_newer_node", "pos": "7.11"},
        message | {"seq": 8},
    )
    gap, _, snapshot, _, deleted, last = batch.events
    assert (gap, type(last)) == (Gap("/problems/gone", 7), Message)
    assert batch.events_after("0") == list(batch.events)
    assert batch.events_after("7.9") == [gap, snapshot, deleted, last]
    assert batch.events_after("8.1") == []
    deletion = batch_of("0", {"type": "channel_deleted", "timestamp": 1})
    assert deletion.events_after("8") == [ChannelDeleted(1)]
