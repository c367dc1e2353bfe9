"""A node drains under its clients."""

import httpx
import pytest
from support import ANONYMOUS_MANAGE, Cluster, take_messages, until

from accord_client import AsyncAccord, Connection


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("ACCORD_DRAIN_MS", "500")
    with Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster:
        yield cluster


async def test_a_client_moves_on_and_one_that_knows_no_other_node_waits(cluster, accord):
    channel = await accord.channel("Tests", "general", create=True)
    drain = f"{cluster.urls[0]}/api/cluster/nodes/1/drain"
    async with AsyncAccord(cluster.urls[0], username="bea") as bea:
        same = await bea.channel("Tests", "general")
        async with channel.subscribe() as mover, same.subscribe() as loyal:
            httpx.put(drain, timeout=30).raise_for_status()
            await until(mover, lambda event: event == Connection(2))
            await until(loyal, lambda event: event == Connection(None))
            sent = await same.send("meanwhile")
            assert await take_messages(mover, 1) == [sent]
            httpx.delete(drain, timeout=30).raise_for_status()
            assert await take_messages(loyal, 1) == [sent]
