"""Streamed messages on a healthy cluster, and the bookkeeping of their appends."""

import asyncio
import time
from contextlib import closing
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
from support import Cluster, caught_up

from accord_client import (
    Accord,
    AccordError,
    Appended,
    AsyncAccord,
    ClosedError,
    Position,
    StreamEndedError,
)
from accord_client._appends import IN_FLIGHT_MAX, Appends


async def test_tokens_are_joined_and_arrive_in_order(channel):
    tokens = [f"{number}🙂\n\x01" if number % 3 else " " for number in range(3000)]
    question = await channel.send("Count.")
    async with channel.watch(history=1) as watch:
        async with channel.stream(reply_to=question.id, data={"model": "mock"}) as stream:
            await stream.write("Start")
            await stream.flush()
            partial = await channel.get(stream.seq)
            assert (partial.message, partial.streaming) == ("Start", True)
            for token in tokens:
                await stream.write(token)
        appends = [each for each in await caught_up(watch, channel) if isinstance(each, Appended)]
    done = await channel.get(stream.seq)
    assert done.message == "Start" + "".join(tokens)
    assert (done.streaming, done.interrupted, done.reply_to) == (False, False, question.id)
    assert len(appends) < len(tokens)


async def test_parts_keep_their_places_in_a_watch_and_in_a_read(channel):
    tool, source = {"id": "a", "type": "tool-find"}, {"id": "b", "type": "source-url"}
    async with channel.watch() as watch:
        async with channel.stream() as stream:
            await stream.write("🙂")
            await stream.part(tool)
            await stream.write("!")
            await stream.part(source)
            tool["output"] = "x" * 65_490
            await stream.part(tool)
        await caught_up(watch, channel)
        parts = (tool | {"text_offset": 2}, source | {"text_offset": 3})
        assert watch.message(stream.seq).parts == parts
        await channel.edit(stream.seq, "plain")
        await caught_up(watch, channel)


@pytest.mark.parametrize("is_last_lost", [False, True])
async def test_appends_whose_acks_are_lost_are_stored_once(cluster, channel, is_last_lost):
    """The proxy drops every ack, and disconnects once the node has stored the text."""
    is_stored, connections = asyncio.Event(), []

    async def forward(reader, writer):
        while data := await reader.read(1 << 16):
            if b'"type":"ack"' not in data:
                writer.write(data)

    async def lose_acks(client_reader, client):
        connections.append(asyncio.current_task())
        reader, node = await asyncio.open_connection("127.0.0.1", urlsplit(cluster.urls[0]).port)
        with closing(client), closing(node):
            both = asyncio.gather(forward(client_reader, node), forward(reader, client))
            await is_stored.wait()
            both.cancel()
            await asyncio.gather(both, return_exceptions=True)

    async def disconnect_when_stored(seq):
        while (now := await channel.get(seq)).message != "abc" or now.streaming == is_last_lost:
            await asyncio.sleep(0.01)
        is_stored.set()

    async with await asyncio.start_server(lose_acks, "127.0.0.1", 0) as proxy:
        urls = [f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}", cluster.urls[1]]
        async with AsyncAccord(urls, username="ada") as accord:
            async with (await accord.channel(channel.server_id, channel.id)).stream() as stream:
                disconnecting = asyncio.create_task(disconnect_when_stored(stream.seq))
                for token in "abc":
                    await stream.write(token)
                    await asyncio.sleep(0.02)
                if not is_last_lost:
                    await disconnecting
                    await stream.write("d")
            await asyncio.gather(disconnecting, *connections)
    done = await channel.get(stream.seq)
    assert done.message == ("abc" if is_last_lost else "abcd")
    assert (done.streaming, done.interrupted, stream.interrupted) == (False, False, False)


async def test_an_exception_interrupts_the_message_and_keeps_its_text(channel):
    async def fail():
        async with channel.stream() as stream:
            await stream.write("Half")
            raise KeyError("model")

    with pytest.raises(KeyError):
        await fail()
    [message] = await channel.history()
    assert (message.message, message.streaming, message.interrupted) == ("Half", False, True)


async def test_a_cancelled_task_interrupts_its_message(channel):
    written = asyncio.Event()

    async def hang():
        async with channel.stream() as stream:
            await stream.write("Half")
            written.set()
            await asyncio.Future()

    task = asyncio.create_task(hang())
    await written.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    [message] = await channel.history()
    assert (message.message, message.interrupted) == ("Half", True)


@pytest.mark.parametrize("action", ["stop", "delete"])
@pytest.mark.parametrize("keeps_writing", [True, False])
async def test_the_block_ends_when_someone_ends_the_message(channel, action, keeps_writing):
    async with channel.stream() as stream:
        await getattr(channel, action)(stream.seq)
        while keeps_writing:
            await stream.write("more")
    assert stream.interrupted
    assert (await channel.get(stream.seq)).message == ""


@pytest.mark.slow
async def test_empty_writes_are_throttled_and_detect_a_stop(channel):
    began = time.monotonic()
    async with channel.stream() as stream:
        while not (await channel.get(stream.seq)).updated:
            await stream.write("")
        for _ in range(20):
            await stream.write("")
            await stream.flush()
        await stream.write("text")
        await stream.flush()
        updated = (await channel.get(stream.seq)).updated
        assert Position.parse(updated).change - 1 <= time.monotonic() - began
        await channel.stop(stream.seq)
        while True:
            await stream.write("")
            await asyncio.sleep(0.01)
    assert stream.interrupted
    assert (await channel.get(stream.seq)).message == "text"


@pytest.mark.slow
async def test_a_stream_over_the_size_limit_fails_and_is_interrupted(channel):
    async def write_forever():
        async with channel.stream() as stream:
            while True:
                await stream.write("x" * 50_000)

    with pytest.raises(AccordError) as refused:
        await write_forever()
    [message] = await channel.history()
    assert (refused.value.status, message.interrupted) == (413, True)


async def test_closing_the_client_ends_its_streams(accord, channel):
    async def close_early():
        async with channel.stream() as stream:
            await accord.close()
            await stream.write("late")

    with pytest.raises(ClosedError):
        await close_early()


@pytest.mark.slow
async def test_low_rate_and_size_limits_only_slow_a_stream_down(tmp_path, caplog):
    caplog.set_level("INFO", "accord_client")
    limits = """
[auth]
anonymous = "none"
hmac_secret_file = "secret"
[rates]
user_appends_per_second = 8
[limits]
message_bytes_max = 300
"""
    cluster = Cluster(tmp_path, 1, limits)
    admin, writer = cluster.token("admin", "manage"), cluster.token("bot", "write")
    text = "".join(f"{number} " for number in range(1400))
    with cluster:
        async with AsyncAccord(cluster.urls, token=admin) as accord:
            channel = await accord.channel("Tests", "limits", create=True)
            async with AsyncAccord(cluster.urls, token=writer) as bot:
                same = await bot.channel(channel.server_id, channel.id)
                async with same.stream() as stream:
                    await stream.write(text)
            assert (await channel.get(stream.seq)).message == text
    assert "trying again" in caplog.text


def test_the_sync_stream(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel("Tests", uuid4().hex, create=True)
        with channel.stream() as stream:
            stream.write("whole")
        with channel.stream() as stream:
            stream.write("own stop")
            assert stream.stop().interrupted
            with pytest.raises(StreamEndedError):
                stream.write("late")
        with channel.stream() as stream:
            channel.stop(stream.seq)
            while True:
                stream.write("lost")
        assert stream.interrupted

        def interrupt():
            with channel.stream() as stream:
                stream.write("half")
                raise KeyboardInterrupt

        with pytest.raises(KeyboardInterrupt):
            interrupt()
        ends = [(message.message, message.interrupted) for message in channel.history()]
        assert ends == [("whole", False), ("own stop", True), ("", True), ("half", True)]


def test_an_index_that_may_be_stored_keeps_its_text():
    appends, sent = Appends(), []
    for _ in range(IN_FLIGHT_MAX + 3):
        appends.add("ab")
        sent.append(appends.take())
    assert sent[IN_FLIGHT_MAX:] == [None] * 3
    appends.acknowledge(0)
    appends.rewind(may_be_stored=True)
    assert not appends.split()
    appends.is_ending = True
    last = {"index": IN_FLIGHT_MAX, "text": "ababab", "end": True}
    assert list(iter(appends.take, None)) == [*sent[1:IN_FLIGHT_MAX], last]
