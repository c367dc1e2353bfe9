"""Scripted nodes, for refusals that a real one does not give on demand."""

import asyncio
import json
import re
from contextlib import asynccontextmanager, closing
from uuid import uuid4

import pytest
from websockets.asyncio.server import serve

from accord_client import AccordError, AsyncAccord, Connection, ForbiddenError


@asynccontextmanager
async def channel_on(*nodes):
    urls = [f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}" for node in nodes]
    async with AsyncAccord(urls, token="sample") as accord:
        yield await accord.channel(str(uuid4()), str(uuid4()))


async def refused_send(*statuses, problem="about:blank"):
    """The error of a send that gets these answers, and the key of each attempt."""
    keys = []

    async def answer(reader, writer):
        with closing(writer):
            request = (await reader.readuntil(b"}")).decode()
            keys.append(re.search(r"Idempotency-Key: (\S+)", request)[1])
            kind = problem if isinstance(problem, str) else problem[len(keys) - 1]
            body = json.dumps({"type": kind, "detail": "Refused."})
            writer.write(f"HTTP/1.0 {statuses[len(keys) - 1]} Refused\r\n\r\n{body}".encode())

    node = await asyncio.start_server(answer, "127.0.0.1", 0)
    async with node, channel_on(node) as channel:
        with pytest.raises(AccordError) as refused:
            await channel.send("hello")
    return refused.value, keys


def socket_node(number, join_answer, *, redirects=False):
    def answer_http(connection, request):
        if redirects and request.path == "/api/connect":
            response = connection.respond(307, "")
            response.headers["Location"] = "/moved"
            return response
        return None if "Upgrade" in request.headers else connection.respond(200, "[]")

    async def handle(socket):
        await socket.send(json.dumps({"type": "hello", "node": number}))
        async for frame in socket:
            await socket.send(json.dumps(json.loads(frame) | join_answer))

    return serve(handle, "127.0.0.1", 0, process_request=answer_http)


@pytest.mark.parametrize(("first", "is_unknown"), [(507, False), (504, True)])
async def test_a_send_keeps_its_key_and_names_it_if_any_outcome_is_unknown(first, is_unknown):
    error, keys = await refused_send(first, 403)
    assert isinstance(error, ForbiddenError)
    assert keys[0] == keys[1]
    assert error.key == (keys[0] if is_unknown else None)


@pytest.mark.parametrize(("status", "name"), [(412, "version-mismatch"), (413, "state-full")])
async def test_a_remembered_rejection_settles_an_unknown_outcome(status, name):
    error, _ = await refused_send(504, status, problem=["about:blank", f"/problems/{name}"])
    assert (error.status, error.key) == (status, None)


async def test_too_many_jobs_is_final():
    error, keys = await refused_send(429, 403, problem="/problems/too-many-jobs")
    assert (error.status, error.key, len(keys)) == (429, None, 1)


async def test_a_ready_node_that_fails_joins_is_left():
    async with (
        socket_node(1, {"type": "error", "status": 503, "detail": "Later."}) as failing,
        socket_node(2, {"type": "joined", "seq": 0, "count": 0}) as healthy,
        channel_on(failing, healthy) as channel,
        channel.subscribe() as events,
    ):
        assert await events.get() == Connection(2)


async def test_the_socket_follows_no_redirect():
    answer = {"type": "error", "status": 404, "detail": "The redirect was followed."}
    async with socket_node(1, answer, redirects=True) as node, channel_on(node) as channel:
        with pytest.raises(AccordError, match="HTTP 307"):
            await anext(channel.messages())
