"""Requests, schedules, threads, older pages and the end of a replay, on a healthy cluster."""

import asyncio
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from support import caught_up, free_ports, until

from accord_client import (
    AccordError,
    AgentDelta,
    Answer,
    AsyncAccord,
    CaughtUp,
    Change,
    Connection,
    Edited,
    Message,
    NotFoundError,
    Presence,
    Reacted,
    Typing,
)
from accord_client._activity import Activity
from accord_client._json import loads


async def test_request_reaches_any_route(accord, channel):
    post = {"username": "ada", "message": "once"}
    posted = await channel.request("/messages", body=post, key="k")
    assert posted == await channel.request("/messages", body=post, headers={"idempotency-key": "k"})
    assert await channel.request("/messages?limit=5") == [posted]
    assert (await channel.request(""))["id"] == channel.id
    assert "accord_" in await accord.request("/metrics")
    with pytest.raises(NotFoundError):
        await accord.request("/api/nothing", method="delete")
    with pytest.raises(ValueError, match="path"):
        await accord.request(".example/api")
    with pytest.raises(ValueError, match="no body"):
        await accord.request("/api", method="GET", body={})
    with pytest.raises(ValueError, match="invalid"):
        await accord.request("/api", headers={"X-Note": "two\nlines"})


async def test_servers_and_scheduled_messages(accord):
    name = uuid4().hex
    server = await accord.create_server(name, key=name)
    assert server == await accord.create_server(name, key=name)
    channel = await accord.channel(server.id, "general", create=True)
    at = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=1)
    later = await channel.schedule("later", at, data={"a": 1})
    assert (later.deliver_at, later.data) == (at.timestamp() * 1000, {"a": 1})
    assert await channel.request(f"/scheduled/{later.id}?username=ada", method="DELETE") is None
    assert await channel.request("/scheduled") == []
    with pytest.raises(TypeError, match="milliseconds"):
        await channel.schedule("seconds by mistake", at.timestamp())


async def test_a_thread_has_only_its_own_messages(channel):
    root, other = await channel.send("root"), await channel.send("other")
    replies = [await channel.send(str(number), thread=root.seq) for number in range(3)]
    async with channel.thread(root.seq, keep=2) as thread:
        assert thread.messages == [await channel.get(root.seq), *replies[1:]]
        await channel.edit(other.seq, "outside")
        await channel.send("outside", thread=other.seq)
        await channel.edit(root.seq, "edited")
        last = await channel.send("last", thread=root.seq)
        await channel.react(last.seq, "+1")
        events = [await until(thread, lambda it: isinstance(it, Message | Change)) for _ in "123"]
        assert list(map(type, events)) == [Edited, Message, Reacted]
        assert thread.messages == [await channel.get(it.seq) for it in (root, replies[2], last)]


async def test_older_messages_are_loaded_and_kept_current(channel):
    await asyncio.gather(*map(channel.send, "12345"))
    async with channel.watch(history=2, keep=2) as watch:
        await channel.edit(3, "before the page")
        assert [message.seq for message in await watch.load_older(2)] == [2, 3]
        assert watch.has_older
        assert [message.seq for message in await watch.load_older()] == [1]
        assert (watch.has_older, await watch.load_older()) == (False, [])
        await channel.edit(1, "after the page")
        await channel.send("6")
        await caught_up(watch, channel)
        assert len(watch.messages) == 6


@pytest.mark.parametrize("kind", ["subscribe", "watch"])
async def test_caught_up_separates_the_replay_from_live_messages(channel, kind):
    old = await asyncio.gather(*map(channel.send, "123"))
    async with getattr(channel, kind)(after=0, caught_up=True) as events:
        assert not events.is_caught_up
        new = await channel.send("4")
        seen = [await until(events, lambda it: isinstance(it, Message | CaughtUp)) for _ in "12345"]
        assert seen == [*old, CaughtUp(), new]
        assert events.is_caught_up
    assert not events.is_caught_up


async def test_a_watch_lists_the_other_typists(cluster, channel):
    async with channel.watch() as watch, AsyncAccord(cluster.urls, username="bea") as bea:
        same = await bea.channel(channel.server_id, channel.id)
        async with same.subscribe():
            await until(watch, lambda event: isinstance(event, Presence) and event.count == 2)
            for name, each in (("ada", channel), ("bea", same)):
                await each.typing()
                await until(watch, lambda event, name=name: event == Typing(name))
            assert watch.typing == ["bea"]
            await same.send("done")
            await until(watch, lambda event: isinstance(event, Message))
            assert watch.typing == []


def test_deltas_form_an_answer_until_the_reply_arrives():
    activity = Activity()
    pieces = [(1, 0, "lost"), (2, 0, "🙂"), (1, 4, "late"), (2, 2, "a"), (2, 2, "a"), (2, 9, "gap")]
    for piece in pieces:
        activity.apply(AgentDelta("job", "ask", *piece), 0)
    assert activity.answers() == [Answer("job", "ask", 2, "🙂a")]
    activity.apply(Message("m", 2, 0, "ask", "🙂ab", reply_to="job", agent="ask"), 0)
    activity.apply(AgentDelta("job", "ask", 2, 3, "b"), 0)
    activity.apply(Typing("bea"), 0)
    assert (activity.answers(), activity.typists(4), activity.typists(6)) == ([], ["bea"], [])


def test_an_integer_beyond_the_limit_of_python_does_not_end_a_reader():
    assert loads(f"[1, {'9' * 5000}]") == [1, float("inf")]


async def test_new_nodes_are_used_at_once(cluster, channel, monkeypatch):
    monkeypatch.setattr("accord_client._retry.Backoff.delay", lambda *_: 3600)
    async with AsyncAccord(f"http://127.0.0.1:{free_ports(1)[0]}", username="ada") as accord:
        same = await accord.channel(channel.server_id, channel.id)

        async def first_event():
            async with same.watch(after=0) as watch:
                return await watch.get()

        watching = asyncio.create_task(first_event())
        while not any(socket.last_error for socket in same._sockets._watching):
            await asyncio.sleep(0.01)
        accord.set_nodes(cluster.urls[1])
        accord.retry_now()
        assert await watching == Connection(2)


async def test_a_web_page_is_no_acknowledgement():
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<p>Please sign in</p>")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as proxy:
        url = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        async with AsyncAccord(url, username="ada") as accord:
            channel = await accord.channel(str(uuid4()), str(uuid4()))
            with pytest.raises(AccordError, match="Accord node"):
                await channel.delete(1)
