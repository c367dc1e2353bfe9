"""A healthy cluster."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import take_messages, until

from accord_client import (
    Accord,
    AccordError,
    AsyncAccord,
    ClosedError,
    NotFoundError,
    Presence,
    Typing,
)


async def test_names_are_created_once_and_listed_over_pages(accord, monkeypatch):
    monkeypatch.setattr("accord_client._http.PAGE_ITEMS", 2)
    names = ["one", "one", "two", "three"]
    made = await asyncio.gather(*(accord.channel("Café", name, create=True) for name in names))
    assert made[0] is made[1] is await accord.channel("Cafe\u0301", made[0].id.upper())
    assert sorted(info.name for info in await accord.channels("Café")) == ["one", "three", "two"]
    with pytest.raises(NotFoundError, match="four"):
        await accord.channel("Café", "four")


async def test_a_refused_send_does_not_stop_the_next(channel):
    with pytest.raises(AccordError, match="blank"):
        await channel.send(" ")
    first = await channel.send("Grüße\n🙂", key="schlüssel")
    with pytest.raises(AccordError) as refused:
        await channel.send("other", key="schlüssel")
    assert (refused.value.status, refused.value.problem) == (422, "/problems/key-reused")
    assert await channel.history() == [first]
    with pytest.raises(ValueError, match="after=2"):
        await anext(channel.messages(after=2))


async def test_a_slow_reader_loses_no_message_and_delays_no_other(channel, monkeypatch):
    monkeypatch.setattr("accord_client._feed.EVENTS_MAX", 5)
    monkeypatch.setattr("accord_client._history.PAGE_ITEMS", 7)
    async with channel.subscribe() as slow, channel.subscribe() as fast:
        sent = []
        for number in range(30):
            sent.append(await channel.send(str(number)))
            assert await take_messages(fast, 1) == sent[-1:]
        assert await take_messages(slow, 30) == sent
        assert slow.seq == 30


async def test_a_channel_can_be_left_and_joined_again(channel):
    for number in range(10):
        async with channel.subscribe() as events:
            sent = await channel.send(str(number))
            assert await take_messages(events, 1) == [sent]


async def test_presence_and_typing(cluster, channel):
    name = "bea & 100% ü+"
    async with channel.subscribe() as events, AsyncAccord(cluster.urls[1], username=name) as bea:
        same = await bea.channel(channel.server_id, channel.id)
        async with same.subscribe():
            await until(events, lambda event: event == Presence(2, frozenset({"ada", name})))
            await same.typing()
            await until(events, lambda event: event == Typing(name))


def test_closing_ends_the_loop_of_another_thread(cluster):
    with ThreadPoolExecutor() as pool, Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel("Tests", "closing", create=True)
        with channel.subscribe() as events:
            with pytest.raises(TimeoutError):
                list(iter(lambda: events.get(timeout=0.01), None))
            reading = pool.submit(list, events)
            accord.close()
            reading.result()
        with pytest.raises(ClosedError):
            channel.send("late")


def test_a_script_that_never_closes_ends_quietly(cluster):
    code = f"""
from accord_client import Accord
channel = Accord({cluster.urls}, username="ada").channel("Tests", "unclosed", create=True)
messages = channel.messages(after=0)
assert channel.send("hello") == next(messages)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("urls", [[], "", "127.0.0.1:1", "ws://127.0.0.1", "http://a:b@127.0.0.1"])
def test_bad_urls_are_refused_at_once(urls):
    with pytest.raises(ValueError, match="URL"):
        Accord(urls)
