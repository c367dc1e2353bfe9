"""A cluster with TLS, tokens and rate limits."""

import asyncio
import logging
import ssl
from contextlib import AsyncExitStack

import httpx
import pytest
from support import Cluster, take_messages, until

from accord_client import (
    AsyncAccord,
    Connection,
    ForbiddenError,
    TlsError,
    UnauthenticatedError,
    UnavailableError,
)

SECTIONS = """
[auth]
anonymous = "none"
hmac_secret_file = "secret"
[rates]
user_messages_per_second = 2
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("guarded"), 1, SECTIONS, tls=True)
    cluster.token("makes-the-secret")
    with cluster:
        yield cluster


@pytest.fixture
async def accord(cluster):
    async with client(cluster, cluster.token("admin", "manage")) as accord:
        yield accord


def client(cluster, token):
    return AsyncAccord(cluster.urls, token=token, ca_file=cluster.folder / "tls/ca.pem")


async def test_an_unknown_authority_is_not_trusted(cluster):
    async with AsyncAccord(cluster.urls, timeout=None, username="ada") as accord:
        with pytest.raises(UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
            await accord.servers()
        with pytest.raises(TlsError, match="ca_file"):
            await AsyncExitStack().enter_async_context(accord.watch_my_channels())


@pytest.mark.parametrize("token", [None, "wrong", lambda: "wrong", lambda: None])
async def test_a_bad_token_is_final(cluster, token):
    async with client(cluster, token) as accord:
        with pytest.raises(UnauthenticatedError):
            await accord.servers()


@pytest.mark.slow
async def test_tokens_are_fetched_when_due_and_never_logged(cluster, channel, caplog):
    caplog.set_level(logging.DEBUG)
    last = cluster.token("bea")
    answers = [OSError("provider is down"), "stale", cluster.token("bea", valid="8s"), last]
    renewed = asyncio.Event()

    async def token():
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        if not answers:
            renewed.set()
        return answer

    async with client(cluster, token) as bea:
        same = await bea.channel(channel.server_id, channel.id)
        async with same.subscribe() as events:
            await renewed.wait()
            sent = await same.send("still here")
            assert await take_messages(events, 1) == [sent]
    assert "the socket" not in caplog.text, "it was reopened"
    assert last[-12:] not in caplog.text


async def test_a_missing_right_renews_the_token_once(cluster, channel):
    reader, writer = cluster.token("bea", "read"), cluster.token("bea")
    answers = [reader, OSError("provider is down"), reader, writer]

    def token():
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    async with client(cluster, token) as bea:
        same = await bea.channel(channel.server_id, channel.id)
        for left in (2, 1):
            with pytest.raises(ForbiddenError):
                await same.send("refused")
            assert (await same.history(), len(answers)) == ([], left)
        assert (await same.send("allowed")).seq == 1


async def test_a_refused_join_renews_the_token_of_its_socket(cluster, channel):
    writer, reader = cluster.token("bea", "write"), cluster.token("bea", "read")
    answers = [writer, writer, reader]
    async with client(cluster, lambda: answers.pop(0)) as bea:
        same = await bea.channel(channel.server_id, channel.id)
        with pytest.raises(ForbiddenError):
            await AsyncExitStack().enter_async_context(same.watch(after=0))
        async with same.watch(after=0) as watch:
            assert await watch.get() == Connection(1)


@pytest.mark.slow
async def test_rate_limits_keep_the_order(channel):
    sent = await asyncio.gather(*(channel.send(str(number)) for number in range(12)))
    assert [message.seq for message in sent] == list(range(1, 13))


async def test_a_ban_ends_one_subscription_only(cluster, accord, channel):
    other = await accord.channel("Tests", "other", create=True)
    async with client(cluster, cluster.token("eve", "read")) as eve:
        banned, kept = [await eve.channel(each.server_id, each.id) for each in (channel, other)]
        async with banned.subscribe() as ending, kept.subscribe() as lasting:
            await kept.typing()  # Refused: she may not write.
            httpx.put(
                f"{cluster.urls[0]}/api/servers/{channel.server_id}/channels/{channel.id}/bans/eve",
                headers={"Authorization": f"Bearer {cluster.token('admin', 'manage')}"},
                verify=ssl.create_default_context(cafile=cluster.folder / "tls/ca.pem"),
            ).raise_for_status()
            with pytest.raises(ForbiddenError):
                await take_messages(ending, 1)
            sent = await other.send("still open")
            assert await take_messages(lasting, 1) == [sent]


@pytest.mark.slow
async def test_more_channels_than_the_rate_allows_are_all_joined_again(cluster, accord, channel):
    async with AsyncExitStack() as stack:
        subscriptions = []
        for number in range(200):
            each = await accord.channel(channel.server_id, f"many-{number}", create=True)
            subscriptions.append(await stack.enter_async_context(each.subscribe()))
        cluster.kill(1)
        await asyncio.to_thread(cluster.start, 1)
        for events in subscriptions:
            await until(events, lambda event: event == Connection(None))
            await until(events, lambda event: event == Connection(1))
