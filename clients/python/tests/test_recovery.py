"""`accord recover` loses messages under a subscription, and reuses their numbers."""

import asyncio
import json
import shutil
from contextlib import ExitStack
from uuid import uuid4

import pytest
from support import ANONYMOUS_MANAGE, Cluster, caught_up, take_messages, until
from websockets.asyncio.server import serve

from accord_client import Accord, AsyncAccord, EraChangedError, Gap, StateChanged

CHANGED = "/problems/era-changed"


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster:
        yield cluster


def recover_from_node_2(cluster):
    """Leaves node 3 down."""
    cluster.kill(1, 3)
    for node in (1, 3):
        shutil.rmtree(cluster.folder / f"node-{node}")
    cluster.command("recover", "--node", "2", "--yes")
    cluster.command("rejoin", "--node", "1")
    cluster.start(1, 2)


def rejoin_node_3(cluster):
    cluster.command("rejoin", "--node", "3")
    cluster.start(3)


@pytest.mark.slow
async def test_a_subscription_reports_a_recovery_and_continues(cluster, channel, monkeypatch):
    monkeypatch.setattr("accord_client._history.PAGE_ITEMS", 1)
    kept = await channel.send("kept")
    async with AsyncAccord(cluster.urls[1]) as second:
        assert await (await second.channel(channel.server_id, channel.id)).history() == [kept]
    cluster.kill(2)
    async with AsyncAccord(cluster.urls[2], username="bea") as bea:
        late = await bea.channel(channel.server_id, channel.id)
        # One has read the lost messages. The other still has them in its queue.
        async with (
            late.subscribe() as reading,
            late.subscribe() as idle,
            late.watch(state=True) as watch,
        ):
            lost = [await channel.send(f"lost-{seq}") for seq in (2, 3)]
            assert await take_messages(reading, 2) == lost
            await channel.transact(set={"lost": 1})
            await until(watch, lambda _: watch.values)
            old = reading.era
            await asyncio.to_thread(recover_from_node_2, cluster)
            # An imported message is new, although its timestamp is older than the lost ones.
            new = [await channel.send("new-2", timestamp=kept.timestamp)]
            new.append(await channel.send("new-3"))
            await asyncio.to_thread(rejoin_node_3, cluster)
            for events in (reading, idle):
                with pytest.raises(EraChangedError) as raised:
                    await take_messages(events, 1)
                assert (raised.value.after, raised.value.era) == (1, events.era)
                assert events.era not in (None, old)
                assert await take_messages(events, 2) == new
            live = await channel.send("live")
            assert await take_messages(reading, 1) == [live]
            assert await until(watch, lambda event: isinstance(event, Gap)) == Gap(CHANGED)
            assert (watch.values, watch.versions) == ({}, {})
            snapshot = await until(watch, lambda event: isinstance(event, StateChanged))
            assert snapshot.deleted == ("lost",)
            await caught_up(watch, late)
            assert (watch.messages, watch.era) == ([kept, *new, live], reading.era)
    with pytest.raises(EraChangedError):
        await anext(channel.messages(after=9, era=old))
    assert await anext(channel.messages(after=3, era=reading.era)) == live


def test_writes_of_an_earlier_era_change_no_other_message(cluster):
    with Accord(cluster.urls, username="ada") as accord, ExitStack() as stack:
        channel = accord.channel("Tests", "eras", create=True)
        with Accord(cluster.urls[1]) as second:
            old = second.channel("Tests", "eras").era()
        cluster.kill(2)
        # The end of this block must not stop the new message.
        with channel.stream() as lost:
            recover_from_node_2(cluster)
            new = stack.enter_context(channel.stream())
            assert new.seq == lost.seq
            with pytest.raises(EraChangedError):
                lost.stop()
        for write in (
            lambda: channel.edit(new.seq, "edited", era=old),
            lambda: channel.delete(new.seq, era=old),
            lambda: channel.react(new.seq, "+1", era=old),
            lambda: channel.react(new.seq, "+1", on=False, era=old),
            lambda: channel.stop(new.seq, era=old),
        ):
            with pytest.raises(EraChangedError):
                write()
        era = channel.era()
        message = channel.get(new.seq)
        assert (message.streaming, message.updated) == (True, None)
        assert channel.stop(new.seq, era=era).interrupted


async def test_a_subscription_that_the_node_ends_for_a_recovery_joins_again():
    """A scripted node, since `recover --channels` needs a large cluster."""
    era = "old"
    message = {"id": "m", "seq": 1, "timestamp": 1, "username": "ada", "message": "new"}

    def answer_http(connection, request):
        if request.path == "/api/connect":
            return None
        if era == "new" and "era=old" in request.path:
            return connection.respond(410, json.dumps({"type": CHANGED, "detail": "Recovered."}))
        response = connection.respond(
            200, json.dumps([message] if "after=0" in request.path else [])
        )
        response.headers["Accord-Era"] = era
        return response

    async def handle(socket):
        nonlocal era
        joined = {"type": "joined", "seq": 0, "count": 0}
        await socket.send(json.dumps({"type": "hello", "node": 7}))
        join = json.loads(await socket.recv())
        await socket.send(json.dumps(join | joined | {"era": era}))
        era = "new"
        left = {"type": "left", "status": 410, "problem": CHANGED, "detail": "Recovered."}
        await socket.send(json.dumps(join | left))
        join = json.loads(await socket.recv())
        await socket.send(json.dumps(join | joined | {"era": era}))
        await socket.send(json.dumps(join | message | {"type": "message"}))
        await socket.wait_closed()

    async with (
        serve(handle, "127.0.0.1", 0, process_request=answer_http) as node,
        AsyncAccord(f"http://127.0.0.1:{node.sockets[0].getsockname()[1]}") as accord,
    ):
        channel = await accord.channel(str(uuid4()), str(uuid4()))
        async with channel.subscribe() as events:
            with pytest.raises(EraChangedError):
                await take_messages(events, 1)
            [received] = await take_messages(events, 1)
            assert (received.message, events.era) == ("new", "new")
