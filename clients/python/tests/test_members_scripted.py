"""Scripted nodes, for the races and refusals that a real one does not give on demand."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import count
from uuid import uuid4

import pytest
from support import until
from websockets.asyncio.server import serve

from accord_client import (
    AccordError,
    AsyncAccord,
    ChannelAdded,
    ChannelRemoved,
    ChannelUpdated,
    Connection,
    Membership,
)

ID = str(uuid4())
MESSAGE = {"id": "m", "seq": 1, "timestamp": 1, "username": "ada", "message": "hello"}


def client(*nodes, **options):
    urls = [f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}" for node in nodes]
    return AsyncAccord(urls, username="ada", **options)


def item(id, head=0, read_seq=0, unread=None):
    counts = {"head": head, "read_seq": read_seq, "unread": unread or head - read_seq}
    return {"id": id, "server_id": ID, "name": id, "private": True} | counts


def membership(*values):
    return Membership.from_json(item(*values))


async def send(socket, *frames):
    for frame in frames:
        await socket.send(json.dumps(frame))


@asynccontextmanager
async def http_node(answer):
    """A node that answers with `answer(request_line)`, and its request lines."""
    requests = []

    async def handle(reader, writer):
        with closing(writer):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            if length := re.search(r"Content-Length: (\d+)", head):
                await reader.readexactly(int(length[1]))
            requests.append(head.partition("\r\n")[0])
            if (answered := answer(requests[-1])) is None:
                await reader.read()
            else:
                writer.write(f"HTTP/1.0 {answered[0]} X\r\n\r\n{json.dumps(answered[1])}".encode())

    async with await asyncio.start_server(handle, "127.0.0.1", 0) as node:
        yield node, requests


def problem(status, name):
    return status, {"type": f"/problems/{name}", "detail": "Refused."}


async def test_frames_that_overtake_the_list_are_applied_to_it():
    frames_sent = asyncio.Event()

    async def answer_http(connection, request):
        if request.path.startswith("/api/connect"):
            return None
        await frames_sent.wait()
        listed = [item("old", 5, 1), item("new", 9, 7), item("gone"), item("trimmed", 10, 0, 3)]
        return connection.respond(200, json.dumps(listed))

    async def handle(socket):
        await send(
            socket,
            {"type": "hello", "node": 1},
            {"type": "head", "channel": "old", "seq": 8},
            {"type": "channel_added"} | item("new", 2, 2),
            {"type": "read", "channel": "new", "seq": 3},
            {"type": "channel_removed", "channel": "gone"},
            {"type": "head", "channel": "trimmed", "seq": 11},
            {"type": "head", "channel": "unknown", "seq": 1},
            {"type": "channel_added"} | item("last"),
        )
        frames_sent.set()
        await socket.wait_closed()

    node = await serve(handle, "127.0.0.1", 0, process_request=answer_http)
    async with node, client(node) as accord, accord.watch_my_channels() as mine:
        await until(mine, lambda event: isinstance(event, ChannelAdded))
        unread = {channel.id: channel.unread for channel in mine.channels}
        assert unread == {"old": 7, "new": 2, "trimmed": 4, "last": 0}


async def test_a_reconnect_reports_the_differences():
    lists = [[item("same"), item("restored", 9), item("gone")]]
    lists.append([item("same"), item("restored", 4), item("new")])
    sockets = asyncio.Queue()

    def answer_http(connection, request):
        if request.path.startswith("/api/me/channels"):
            return connection.respond(200, json.dumps(lists.pop(0)))
        return None if "Upgrade" in request.headers else connection.respond(200, "{}")

    async def handle(socket):
        sockets.put_nowait(socket)
        await send(socket, {"type": "hello", "node": len(lists)})
        await socket.wait_closed()

    node = await serve(handle, "127.0.0.1", 0, process_request=answer_http)
    async with node, client(node) as accord, accord.watch_my_channels() as mine:
        await (await sockets.get()).close(1013)
        await until(mine, lambda event: event == Connection(1))
        assert [await mine.get() for _ in range(3)] == [
            ChannelUpdated(membership("restored", 4)),
            ChannelRemoved(membership("gone")),
            ChannelAdded(membership("new")),
        ]


async def test_a_node_that_ends_a_subscription_with_503_is_left():
    def node(number):
        def answer_http(connection, request):
            return None if "Upgrade" in request.headers else connection.respond(200, "[]")

        async def handle(socket):
            await send(socket, {"type": "hello", "node": number})
            async for _ in socket:
                await send(socket, {"type": "joined", "channel": ID, "seq": 0, "count": 0})
                if number == 1:
                    await send(socket, {"type": "left", "channel": ID, "status": 503, "detail": ""})

        return serve(handle, "127.0.0.1", 0, process_request=answer_http)

    async with node(1) as isolated, node(2) as healthy, client(isolated, healthy) as accord:
        channel = await accord.channel(ID, ID)
        async with channel.subscribe() as events:
            nodes = [
                (await until(events, lambda it: isinstance(it, Connection))).node for _ in "123"
            ]
            assert nodes == [1, None, 2]


@pytest.mark.parametrize(
    "refusal",
    [
        problem(401, "unauthenticated"),
        problem(403, "forbidden"),
        problem(404, "unknown-path"),
        problem(501, "not-finalized"),
        None,
    ],
)
@pytest.mark.parametrize(("first_seq", "method"), [(1, "PUT"), (7, "GET")])
@pytest.mark.slow
async def test_a_refused_or_unanswered_mark_fails_no_send(refusal, first_seq, method, monkeypatch):
    monkeypatch.setattr("accord_client._marks._INTERVAL_S", 0)
    marked = asyncio.Event()
    seqs = count(first_seq)

    def answer(request):
        if request.startswith("POST"):
            return 201, MESSAGE | {"seq": next(seqs)}
        marked.set()
        return refusal

    async with http_node(answer) as (node, requests), client(node, timeout=None) as accord:
        channel = await accord.channel(ID, ID)
        for _ in range(5):
            await channel.send("hello")
            await marked.wait()
    assert [it[:3] for it in requests if not it.startswith("POST")] == [method]


async def test_an_old_node_is_not_asked_to_create_a_private_channel():
    old = http_node(lambda _: problem(404, "unknown-path"))
    async with old as (node, requests), client(node) as accord:
        with pytest.raises(AccordError, match="too old"):
            await accord.create_channel(ID, "plans", private=True)
        assert [request[:4] for request in requests] == ["GET "]
        channel = await accord.channel(ID, ID)
        for call in (accord.direct(ID, "bea"), channel.members(), channel.leave()):
            with pytest.raises(AccordError, match="too old") as refused:
                await call
            assert (refused.type, refused.value.status) == (AccordError, 501)


async def test_a_channel_that_turns_out_public_is_not_returned():
    def answer(request):
        return 200, [] if request.startswith("GET") else {"id": ID, "name": "x", "server_id": ID}

    async with http_node(answer) as (node, _), client(node) as accord:
        with pytest.raises(AccordError, match=f"{ID} is public"):
            await accord.create_channel(ID, "plans", private=True)


async def test_an_old_node_that_ignores_me_is_reported():
    def answer_http(connection, request):
        status, body = problem(404, "unknown-path")
        return (
            None if "Upgrade" in request.headers else connection.respond(status, json.dumps(body))
        )

    async def handle(socket):
        await send(socket, {"type": "hello", "node": 1})
        await socket.wait_closed()

    node = await serve(handle, "127.0.0.1", 0, process_request=answer_http)
    async with node, client(node) as accord:
        with pytest.raises(AccordError, match="too old"):
            await AsyncExitStack().enter_async_context(accord.watch_my_channels())
