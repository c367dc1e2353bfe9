"""A scripted node, since a real one gives most close codes only after long waits."""

import asyncio
import json
from contextlib import asynccontextmanager
from itertools import count
from uuid import uuid4

import pytest
from websockets.asyncio.server import serve

from accord_client import (
    AccordError,
    AsyncAccord,
    Connection,
    ForbiddenError,
    GoneError,
    NotFoundError,
    UnauthenticatedError,
)


@asynccontextmanager
async def closed_with(*codes):
    """A channel whose first sockets end with these codes, and the token of each socket."""
    tokens = []

    def answer_http(connection, request):
        return None if request.path == "/api/connect" else connection.respond(200, "[]")

    async def handle(socket):
        tokens.append(socket.request.headers["Authorization"].removeprefix("Bearer "))
        if len(tokens) <= len(codes):
            await socket.close(codes[len(tokens) - 1])
            return
        await socket.send(json.dumps({"type": "hello", "node": 7}))
        join = json.loads(await socket.recv())
        await socket.send(json.dumps(join | {"type": "error", "status": 503, "detail": "Later."}))
        join = json.loads(await socket.recv())
        await socket.send(json.dumps(join | {"type": "joined", "seq": 0, "count": 0}))
        await socket.wait_closed()

    numbers = count(1)
    async with serve(handle, "127.0.0.1", 0, process_request=answer_http) as node:
        url = f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}"
        async with AsyncAccord(url, token=lambda: str(next(numbers))) as accord:
            yield await accord.channel(str(uuid4()), str(uuid4())), tokens


@pytest.mark.parametrize("code", [1001, 1008, 1013, 4429, 4401, 4403])
async def test_codes_that_lead_to_a_reconnect(code):
    async with closed_with(code) as (channel, tokens), channel.subscribe() as events:
        assert await events.get() == Connection(7)
        assert tokens == ["1", "2" if code in (4401, 4403) else "1"]


@pytest.mark.parametrize(
    ("codes", "kind"),
    [
        ([1009], AccordError),
        ([4400], AccordError),
        ([4401, 4401], UnauthenticatedError),
        ([4403, 4403], ForbiddenError),
        ([4404], NotFoundError),
        ([4410], GoneError),
    ],
)
async def test_codes_that_are_final(codes, kind):
    async with closed_with(*codes) as (channel, tokens):
        with pytest.raises(AccordError) as ended:
            await anext(channel.messages())
        assert (ended.type, len(tokens)) == (kind, len(codes))


@pytest.mark.slow
async def test_an_outage_of_the_identity_provider_signs_nobody_out():
    upgrades, offered = [], asyncio.Queue()
    answers = ["old", OSError("the provider is down"), "new", "new"]

    def token():
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def answer_http(connection, request):
        if request.path != "/api/connect":
            return connection.respond(200, "[]")
        upgrades.append(request.headers["Authorization"])
        return connection.respond(503, "") if len(upgrades) < 3 else None

    async def handle(socket):
        await socket.send(json.dumps({"type": "hello", "node": 7}))
        join = json.loads(await socket.recv())
        await socket.send(json.dumps(join | {"type": "joined", "seq": 0, "count": 0}))
        for _ in range(2):
            await socket.send(json.dumps({"type": "expiring", "in_ms": 0}))
            offered.put_nowait(json.loads(await socket.recv())["token"])
            await socket.send(json.dumps({"type": "error", "status": 503, "detail": "Later."}))
        await socket.wait_closed()

    async with serve(handle, "127.0.0.1", 0, process_request=answer_http) as node:
        url = f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}"
        async with AsyncAccord(url, token=token) as accord:
            channel = await accord.channel(str(uuid4()), str(uuid4()))
            async with channel.subscribe():
                assert [await offered.get(), await offered.get()] == ["new", "new"]
    assert upgrades == ["Bearer old"] * 3
