"""A scripted node of a version without positions."""

import asyncio
import json
from contextlib import closing
from uuid import uuid4

import pytest
from support import take_messages
from websockets.asyncio.server import serve

from accord_client import AccordError, AsyncAccord

MESSAGE = {"id": "m", "timestamp": 1, "username": "ada", "message": "hello"}


def client(node):
    return AsyncAccord(f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}", username="ada")


async def test_a_watch_resumes_by_seq():
    afters = []

    def answer_http(connection, request):
        if request.path.startswith("/api/connect"):
            return None
        response = connection.respond(200, json.dumps([MESSAGE | {"seq": 7}]))
        response.headers["Accord-Seq"] = "7"
        return response

    async def send_one_message(socket):
        await socket.send(json.dumps({"type": "hello", "node": 1}))
        join = json.loads(await socket.recv())
        afters.append(join["after"])
        head = {"channel": join["channel"], "seq": join["after"] + 1}
        await socket.send(json.dumps(head | {"type": "joined", "count": 0}))
        await socket.send(json.dumps(head | MESSAGE | {"type": "message"}))
        await socket.close(1001)

    node = await serve(send_one_message, "127.0.0.1", 0, process_request=answer_http)
    async with node, client(node) as accord:
        channel = await accord.channel(str(uuid4()), str(uuid4()))
        async with channel.watch(history=1) as watch:
            await take_messages(watch, 2)
            assert [message.seq for message in watch.messages] == [7, 8, 9]
    assert (afters[:2], watch.pos) == ([7, 8], "9")


async def test_a_post_with_supersedes_is_not_sent():
    async def greet(socket):
        await socket.send(json.dumps({"type": "hello", "node": 1, "features": ["read"]}))

    async with await serve(greet, "127.0.0.1", 0) as node, client(node) as accord:
        channel = await accord.channel(str(uuid4()), str(uuid4()))
        post = {"message": "again", "supersedes": 1}
        for call in (channel.send(**post), channel.transact(message=post)):
            with pytest.raises(AccordError, match="too old for supersedes"):
                await call


async def test_a_send_reports_that_its_data_was_dropped():
    async def answer(reader, writer):
        with closing(writer):
            await reader.readuntil(b"}}")
            writer.write(f"HTTP/1.0 201 Created\r\n\r\n{json.dumps(MESSAGE | {'seq': 1})}".encode())

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as node, client(node) as accord:
        channel = await accord.channel(str(uuid4()), str(uuid4()))
        with pytest.raises(AccordError, match="too old for data") as dropped:
            await channel.send("hello", data={"a": 1})
    assert dropped.value.status == 501


async def test_a_missing_route_does_not_look_like_a_deleted_channel():
    async def answer(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            problem = json.dumps({"type": "/problems/unknown-path", "detail": "Nothing."})
            writer.write(f"HTTP/1.0 404 Not Found\r\n\r\n{problem}".encode())

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as node, client(node) as accord:
        channel = await accord.channel(str(uuid4()), str(uuid4()))
        for call in (
            accord.delete_channel(channel.server_id, channel.id),
            channel.transact(add={"n": 1}),
            channel.signal(1),
            channel.watch(after=0, state=True).__aenter__(),
        ):
            with pytest.raises(AccordError, match="too old") as refused:
                await call
            assert (refused.type, refused.value.status) == (AccordError, 501)


async def test_an_ignored_restriction_or_external_id_is_reported():
    server = {"id": str(uuid4()), "name": "Open"}

    async def answer(reader, writer):
        with closing(writer):
            is_list = await reader.readexactly(3) == b"GET"
            await reader.readuntil(b"\r\n\r\n" if is_list else b"}")
            body = json.dumps([server] if is_list else server)
            writer.write(f"HTTP/1.0 200 OK\r\n\r\n{body}".encode())

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as node, client(node) as accord:
        assert await accord.servers(external_id="team") == []
        for call in (
            accord.inbox(),
            accord.create_server("Closed", members_only=True),
            accord.update_server(server["id"], members_only=True),
            accord.create_channel(server["id"], "general", external_id="room"),
        ):
            with pytest.raises(AccordError, match="too old"):
                await call
