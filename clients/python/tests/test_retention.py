"""Settings, retention and deletion of channels and servers."""

import asyncio
from uuid import uuid4

import pytest
from support import caught_up, take_messages, until

from accord_client import Accord, CaughtUp, Gap, GoneError, NotFoundError, Retention, Trimmed


def test_settings_are_read_changed_and_inherited(cluster):
    name, day = uuid4().hex, Retention(max_age_ms=86_400_000)
    with Accord(cluster.urls, username="ada") as accord:
        old = accord.channel(name, "general", create=True)
        server = accord.update_server(name, retention=day, data={"plan": "free"})
        assert (server.retention, server.data) == (day, {"plan": "free"})
        assert accord.get_server(name) == server
        info = accord.update_channel(name, "general", topic="News")
        assert (info.topic, info.retention, info.effective_retention) == ("News", None, day)
        info = accord.update_channel(name, old.id, name="archive", retention=Retention())
        assert (info.topic, info.retention, info.effective_retention) == ("News", Retention(), None)
        assert accord.channels(name) == [accord.get_channel(name, "archive")] == [info]
        assert accord.update_channel(name, old.id, topic=None).topic is None

        renamed = accord.channel(name, "general", create=True)
        accord.delete_channel(name, "general")
        assert len({old.id, renamed.id, accord.channel(name, "general", create=True).id}) == 3
        accord.delete_server(name)
        with pytest.raises(NotFoundError):
            accord.get_server(server.id)


async def test_a_deleted_channel_ends_only_its_own_readers_and_writers(accord, channel):
    other = await accord.channel(channel.server_id, uuid4().hex, create=True)

    async def stream_through_the_deletion():
        async with channel.stream() as stream:
            await stream.write("early")
            await stream.flush()
            await accord.delete_channel(channel.server_id, channel.id)

    async with channel.subscribe() as events, channel.watch() as watch, other.watch() as lasting:
        with pytest.raises(NotFoundError):
            await stream_through_the_deletion()
        for reader in (events, watch):
            with pytest.raises(NotFoundError):
                await until(reader, lambda event: False)
        with pytest.raises(NotFoundError):
            await channel.send("late")
        await other.send("still open")
        await caught_up(lasting, other)


async def test_readers_learn_what_retention_has_removed(accord, channel):
    async def retain(oldest, **limits):
        await accord.update_channel(channel.server_id, channel.id, retention=Retention(**limits))
        await until(live, lambda event: isinstance(event, Trimmed) and event.oldest == oldest)

    sent = await asyncio.gather(*(channel.send(str(number)) for number in range(10)))
    async with channel.watch(history=10) as live:
        await retain(8, max_messages=3)
        assert live.messages == await channel.history() == sent[7:]

        for read in (channel.get(2), anext(channel.messages(after=2))):
            with pytest.raises(GoneError) as gone:
                await read
            assert gone.value.oldest == 8
        async with channel.subscribe(after=0) as events:
            assert await take_messages(events, 3) == sent[7:]
        async with channel.watch(after="2", era=live.era) as late:
            assert await until(late, lambda event: isinstance(event, Gap)) == Gap("/problems/gone")
            await caught_up(late, channel)

        await retain(11, max_age_ms=1)
        await accord.update_channel(channel.server_id, channel.id, retention=None)
        assert live.messages == await channel.history() == []
    async with (
        channel.subscribe() as new,
        channel.subscribe(after=0) as everything,
        channel.subscribe(after=10) as resumed,
    ):
        last = await channel.send("last")
        for events in (new, everything, resumed):
            assert await take_messages(events, 1) == [last]


async def test_retention_ends_a_thread_and_keeps_the_state(accord, channel):
    await channel.transact(set={"kept": 1})
    await channel.send_many(list("12345"))
    async with channel.thread(1) as thread:
        await accord.update_channel(
            channel.server_id, channel.id, retention=Retention(max_messages=2)
        )
        with pytest.raises(GoneError):
            await until(thread, lambda event: False)
    async with channel.watch(after=1, state=True, caught_up=True) as late:
        assert await late.get() == Gap("/problems/gone")
        await until(late, lambda event: event == CaughtUp())
        assert (late.values, [it.seq for it in late.messages]) == ({"kept": 1}, [4, 5])
        assert (await late.load_older(), late.has_older) == ([], False)


async def test_a_previewed_retention_leaves_a_thread_without_its_root(accord, channel):
    await channel.send("root")
    replies = [await channel.send(text, thread=1) for text in "ab"]
    ids, limit = (channel.server_id, channel.id), Retention(max_messages=2)
    assert await accord.preview_retention(*ids, retention=limit) == 1
    assert (await accord.get_channel(*ids)).retention is None
    async with channel.thread(1) as early:
        await accord.update_channel(*ids, retention=limit)
        await until(early, lambda event: isinstance(event, Trimmed))
        await accord.update_channel(*ids, retention=None)
        async with channel.thread(1) as late:
            replies.append(await channel.send("c", thread=1))
            for thread in (early, late):
                await until(thread, lambda event: event == replies[-1])
                assert thread.messages == replies


async def test_a_repeated_key_returns_the_deleted_message(channel):
    await channel.send("first", data={"a": 1}, key="k")
    await channel.delete(1)
    assert (await channel.send("other", data={"a": 1}, key="k")).deleted
