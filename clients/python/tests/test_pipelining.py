"""Sends that wait together share round trips, and keep their order."""

import asyncio
import json
from contextlib import asynccontextmanager
from itertools import pairwise
from uuid import uuid4

import pytest
from websockets.asyncio.server import serve

from accord_client import Accord, AccordError, AsyncAccord, ClosedError
from accord_client._outbox import IN_FLIGHT_MAX

ACK = {"type": "ack", "id": "m", "timestamp": 1, "username": "ada", "message": "", "seq": 1}


@asynccontextmanager
async def scripted(handle, hello=None):
    """A channel whose socket runs `handle`, and the texts that were posted as requests instead."""
    posted = []

    async def greet(socket):
        await socket.send(
            json.dumps({"type": "hello"} | ({"pos": "0"} if hello is None else hello))
        )
        await handle(socket)
        await socket.wait_closed()

    async def post(method, path, body, key, headers):
        posted.append(body["message"])
        raise AccordError("Refused.", 400)

    async with serve(greet, "127.0.0.1", 0) as node:
        url = f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}"
        async with AsyncAccord(url, username="ada") as accord:
            accord._http.write_keyed = post
            channel = await accord.channel(str(uuid4()), str(uuid4()))
            yield accord, channel, posted


def send_all(channel, count, keyed=False):
    """Sends under another name, which moves no read mark."""
    texts = [str(number) for number in range(count)]
    sends = (channel.send(text, username="bea", key=text if keyed else None) for text in texts)
    return asyncio.gather(*sends, return_exceptions=True)


async def read(socket, count):
    return [json.loads(await socket.recv()) for _ in range(count)]


async def acknowledge(socket, frames):
    for frame in frames:
        await socket.send(json.dumps(frame | ACK))


async def test_a_whole_window_is_sent_before_the_first_ack():
    frames = []

    async def handle(socket):
        frames.extend(await read(socket, IN_FLIGHT_MAX))
        await acknowledge(socket, frames)

    async with scripted(handle) as (_, channel, posted):
        assert {message.seq for message in await send_all(channel, IN_FLIGHT_MAX)} == {1}
    nonces = [frame["nonce"] for frame in frames]
    assert [frame.get("follows") for frame in frames] == [None, *nonces[:-1]]
    assert posted == []


async def test_the_callers_own_chain_of_keys_is_pipelined():
    async def handle(socket):
        await acknowledge(socket, await read(socket, 10))

    keys = [None, *map(str, range(10))]
    chain = [{"key": key, "follows": last, "username": "bea"} for last, key in pairwise(keys)]
    async with scripted(handle) as (_, channel, posted):
        assert (len(await channel.send_many(chain)), posted) == (10, [])


def test_send_many_stops_at_the_first_failure(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel("Tests", uuid4().hex, create=True)
        sent = channel.send_many(str(number) for number in range(100))
        with pytest.raises(AccordError, match="blank") as refused:
            channel.send_many([{"data": {"a": 1}}, "kept", " ", *"never"])
        assert (refused.value.index, refused.value.key) == (2, None)
        stored = channel.history(limit=1000)
        assert (stored[:100], [it.message for it in stored[100:]]) == (sent, ["", "kept"])
        with pytest.raises(TypeError, match="list"):
            channel.send_many("letters")


async def test_no_send_relies_on_a_key_that_may_be_stored_already():
    async def handle(socket):
        frames = await read(socket, 2)
        for frame in frames:
            await socket.send(json.dumps(frame | {"type": "error", "status": 429, "detail": ""}))

    async with scripted(handle) as (_, channel, posted):
        errors = await send_all(channel, 4, keyed=True)
    assert posted == list("0123")
    assert [error.key for error in errors] == [None] * 4


async def test_a_node_that_ignores_follows_gets_one_send_at_a_time():
    frames = []

    async def handle(socket):
        frames.extend([frame async for frame in socket])

    async with scripted(handle, hello={}) as (_, channel, posted):
        await send_all(channel, 5)
    assert (frames, posted) == ([], list("01234"))


async def test_closing_names_the_keys_of_unanswered_sends():
    received = asyncio.Queue()

    async def handle(socket):
        received.put_nowait(await read(socket, IN_FLIGHT_MAX))

    async with scripted(handle) as (accord, channel, _):
        sending = send_all(channel, IN_FLIGHT_MAX + 1)
        nonces = [frame["nonce"] for frame in await received.get()]
        await accord.close()
        errors = await sending
    assert {type(error) for error in errors} == {ClosedError}
    assert [error.key for error in errors] == [*nonces, None]


async def test_a_bad_or_cancelled_send_fails_alone_and_other_writes_keep_their_place(channel):
    texts = [str(number) for number in range(40)]
    texts[7], texts[15], texts[23] = " ", "x" * 20_000, "x" * 100_000
    calls = [
        channel.send(text, data=None if len(text) > 2 or text == " " else {"n": 1})
        for text in texts
    ]
    calls.insert(30, channel.edit(26, "edited"))
    tasks = [asyncio.create_task(call) for call in calls]
    await asyncio.sleep(0)
    tasks[35].cancel()
    await asyncio.wait(tasks)
    refused = [tasks[index].exception() for index in (7, 15, 23)]
    assert [(error.status, error.key) for error in refused] == [
        (400, None),
        (400, None),
        (413, None),
    ]
    expected = [str(number) for number in range(40) if number not in (7, 15, 23, 34)]
    expected[25] = "edited"
    stored = await channel.history()
    assert [message.message for message in stored] == expected
    assert stored[:7] == [task.result() for task in tasks[:7]]


async def test_authors_and_repeated_keys_keep_the_order(channel):
    repeated = await channel.send("again", key="k")
    sends = [channel.send(str(number), username=f"user{number // 6}") for number in range(18)]
    sends.insert(3, channel.send("again", key="k"))
    sent = await asyncio.gather(*sends)
    assert sent.pop(3) == repeated
    assert [(it.seq, it.username) for it in sent] == [(n + 2, f"user{n // 6}") for n in range(18)]
    with pytest.raises(ValueError, match="JSON"):
        await channel.send(data={"x": float("nan")})
