"""Nodes die, freeze and lose answers under a client."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from urllib.parse import urlsplit

import pytest
from support import Cluster, take_messages, until

from accord_client import Accord, AsyncAccord, Connection, Presence, UnavailableError


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        yield cluster


@pytest.mark.slow
async def test_each_node_is_killed_in_turn(cluster, channel):
    async with channel.subscribe() as events:
        for node in (1, 2, 3):
            texts = [f"{node}-{number}" for number in range(300)]
            sending = asyncio.gather(*map(channel.send, texts))
            received = await take_messages(events, 10)
            cluster.kill(node)
            received += await take_messages(events, 290)
            assert received == await sending
            assert [message.message for message in received] == texts
            await asyncio.to_thread(cluster.start, node)
    assert len(await channel.history(limit=1000)) == 900


@pytest.mark.slow
async def test_transactions_and_a_watch_of_the_state_outlive_their_node(cluster, channel):
    async with channel.watch(state=True) as watch:
        adding = asyncio.gather(*(channel.transact(add={"n": 1}) for _ in range(40)))
        await until(watch, lambda _: watch.values.get("n") == 5)
        cluster.kill(1)
        assert [receipt.sums["n"] for receipt in await adding] == list(range(1, 41))
        await until(watch, lambda _: watch.values == {"n": 40})


def test_a_node_is_killed_under_the_sync_client(cluster):
    texts = [str(number) for number in range(100)]
    with ThreadPoolExecutor(1) as pool, Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel("Tests", "general", create=True)
        messages = channel.messages(after=0)
        sent = pool.map(channel.send, texts)
        received = list(islice(messages, 10))
        cluster.kill(1)
        received += islice(messages, 90)
        assert received == list(sent) == channel.history(limit=1000)


@pytest.mark.slow
async def test_a_reader_leaves_a_frozen_node_and_stays_present(cluster, channel):
    async with channel.subscribe() as events, AsyncAccord(cluster.urls[2], username="bea") as bea:
        same = await bea.channel(channel.server_id, channel.id)
        async with same.subscribe() as others:
            await until(others, lambda event: isinstance(event, Presence) and event.count == 2)
            cluster.processes[1].send_signal(signal.SIGSTOP)
            sent = await same.send("meanwhile")
            lost = await until(events, lambda event: event == Connection(None))
            assert lost.reason == "the node does not answer"
            assert await take_messages(events, 1) == [sent]
            last = await same.send("last")
            while (event := await others.get()) != last:
                assert not isinstance(event, Presence)


@pytest.mark.slow
async def test_a_reader_learns_on_its_socket_that_the_node_cannot_serve(
    cluster, channel, monkeypatch
):
    monkeypatch.setattr("accord_client._session._READY_CHECK_S", 0.05)
    async with channel.subscribe() as events:
        await until(events, lambda event: isinstance(event, Presence))
        monkeypatch.delattr("accord_client._http.Http.check_ready")
        cluster.kill(2, 3)
        lost = await until(events, lambda event: event == Connection(None))
        assert lost.reason == "the node cannot serve requests"


@pytest.mark.slow
async def test_a_subscription_outlasts_an_outage_and_a_send_reports_its_key(cluster, channel):
    hasty = AsyncAccord(cluster.urls, username="ada", timeout=1)
    async with hasty, channel.subscribe() as events:
        cluster.kill(2, 3)
        with pytest.raises(UnavailableError) as failed:
            await (await hasty.channel(channel.server_id, channel.id)).send("once")
        assert failed.value.key
        await until(events, lambda event: event == Connection(None))
        await asyncio.to_thread(cluster.start, 2, 3)
        sent = await channel.send("once", key=failed.value.key)
        assert await take_messages(events, 1) == [sent] == await channel.history()


@pytest.mark.slow
async def test_a_stream_gives_up_without_a_majority(cluster, channel, monkeypatch):
    monkeypatch.setattr("accord_client._stream._CLEANUP_S_MAX", 0.1)

    async def write_through_an_outage():
        async with channel.stream() as stream:
            await stream.write("kept")
            await stream.flush()
            channel._http.timeout = 0.5
            cluster.kill(2, 3)
            while True:
                await stream.write("x" * 10_000)

    with pytest.raises(UnavailableError, match="gave up"):
        await write_through_an_outage()


async def test_a_lost_answer_makes_no_second_message(cluster, channel):
    lost = []

    async def lose_answer(client_reader, client):
        reader, node = await asyncio.open_connection("127.0.0.1", urlsplit(cluster.urls[0]).port)
        with closing(client), closing(node):
            node.write(await client_reader.readuntil(b"}"))
            lost.append(await reader.readline())

    async with await asyncio.start_server(lose_answer, "127.0.0.1", 0) as proxy:
        urls = [f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}", cluster.urls[1]]
        async with AsyncAccord(urls, username="ada") as accord:
            sent = await (await accord.channel(channel.server_id, channel.id)).send("once")
    assert lost == [b"HTTP/1.1 201 Created\r\n"]
    assert await channel.history() == [sent]
