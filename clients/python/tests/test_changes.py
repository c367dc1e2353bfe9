"""Data, threads, edits, deletions, reactions and search on a healthy cluster."""

import asyncio
from uuid import uuid4

import pytest
from support import caught_up, until

from accord_client import (
    Accord,
    AccordError,
    AsyncAccord,
    ConflictError,
    Connection,
    Deleted,
    Edited,
    ForbiddenError,
    HeadMismatchError,
    Message,
    NotFoundError,
    Position,
    Presence,
    Reacted,
    Reaction,
    Replies,
    Typing,
)


async def test_a_watch_follows_every_change_and_a_subscription_sees_none(channel):
    root = await channel.send("first", data={"tags": ["a"]})
    async with channel.watch(history=10) as watch, channel.subscribe() as events:
        assert watch.messages == [root]
        edited = await channel.edit(root.seq, "second")
        assert (edited.message, edited.data) == ("second", {"tags": ["a"]})
        assert (await channel.edit(root.seq, data=None)).data is None
        await channel.react(root.seq, "👍")
        await channel.react(root.seq, "👍", username="bea")
        reply = await channel.send(data={"vote": 1}, thread=root.seq)
        assert await channel.replies(root.seq) == [reply]
        await channel.delete(reply.seq)

        seen = await caught_up(watch, channel)
        assert [type(each) for each in seen] == [Edited, Edited, Reacted, Reacted, Message, Deleted]
        now = await channel.get(root.seq)
        assert (now.reactions, now.replies) == ((Reaction("👍", 2, True),), Replies(1, reply.seq))
        assert (watch.message(root.seq), watch.pos) == (now, "2.1")
        assert (now.replies.visible, watch.message(root.seq).replies.visible) == (0, 0)
        assert len({root, now}) == 2

        last = await channel.send("last")
        while (event := await events.get()) != last:
            assert isinstance(event, Message | Presence | Connection)
        await channel.typing()
        await until(watch, lambda event: event == Typing("ada"))


async def test_watches_of_one_channel_resume_from_their_own_positions(channel):
    async with channel.watch() as live:
        for number in range(3):
            sent = await channel.send(str(number))
            await caught_up(live, channel)
        saved, pos = live.messages, live.pos
        for number in range(11):
            await channel.edit(sent.seq, f"edit {number}")
        await channel.delete(1)
        async with channel.watch(after=0) as whole, channel.watch(after=pos, era=live.era) as late:
            await caught_up(whole, channel)
            await caught_up(live, channel)
            while late.pos != live.pos:
                if isinstance(event := await late.get(), Edited | Deleted):
                    saved = [message.apply(event) for message in saved]
            assert saved == whole.messages


@pytest.mark.slow
async def test_a_slow_watch_loses_nothing_and_delays_no_other(accord, channel, monkeypatch):
    monkeypatch.setattr("accord_client._feed.EVENTS_MAX", 5)
    monkeypatch.setattr("accord_client._session._ROOM_S_MAX", 0.01)
    other = await accord.channel(channel.server_id, uuid4().hex, create=True)
    async with channel.watch(keep=8) as slow, other.watch() as fast:
        for number in range(12):
            sent = await channel.send(str(number))
            await channel.react(max(sent.seq - 1, 1), str(number))
            await other.send(str(number))
            await caught_up(fast, other)
        seen = await caught_up(slow, channel, keep=8)
        assert [each.seq for each in seen if isinstance(each, Message)] == list(range(1, 13))


async def test_a_watch_ignores_the_frames_of_the_one_before(channel):
    for number in range(20):
        await channel.send(str(number))
    for after in (15, 0, 10, 0, 19, 0):
        async with channel.watch(after=after) as watch:
            first = await until(watch, lambda event: isinstance(event, Message))
            assert first.seq == after + 1


@pytest.mark.parametrize("key", [".", "..", "a/b?c#d", "100% +1"])
async def test_any_text_is_a_reaction(channel, key):
    sent = await channel.send("hello")
    await channel.react(sent.seq, key)
    assert (await channel.get(sent.seq)).reactions == (Reaction(key, 1, True),)
    await channel.react(sent.seq, key, on=False)
    now = await channel.get(sent.seq)
    assert (now.message, now.reactions) == ("hello", ())


async def test_bad_writes_name_their_cause_and_change_nothing(cluster, channel):
    root = await channel.send("root")
    reply = await channel.send("reply", thread=root.seq)
    await channel.delete(reply.seq)
    before = await channel.history()
    async with AsyncAccord(cluster.urls[1], username="bea") as bea:
        same = await bea.channel(channel.server_id, channel.id)
        for write, kind, problem in [
            (lambda: same.edit(root.seq, "mine"), ForbiddenError, "not-author"),
            (lambda: same.delete(root.seq), ForbiddenError, "not-author"),
            (lambda: channel.edit(reply.seq, "back"), ConflictError, "message-deleted"),
            (lambda: channel.react(9, "x"), NotFoundError, "unknown-message"),
            (lambda: channel.send("deep", thread=reply.seq), AccordError, "bad-request"),
            (lambda: channel.send(data={"x": "y" * 20_000}), AccordError, "bad-request"),
        ]:
            with pytest.raises(kind) as refused:
                await write()
            assert refused.value.problem == f"/problems/{problem}"
    assert await channel.history() == before


async def test_bad_positions_are_refused(channel):
    assert Position.parse("3.10") > Position.parse("3.9") > Position.parse(3)
    for after in ("", "1.", "-1", "1.2.3", 3.1):
        with pytest.raises(ValueError, match="position"):
            await channel.watch(after=after).__aenter__()
    with pytest.raises(AccordError, match="beyond"):
        await channel.watch(after="5.1").__aenter__()


async def test_conditional_sends(channel):
    first = await channel.send("first", if_match=0, key="first")
    with pytest.raises(HeadMismatchError) as stale:
        await channel.send("stale", if_match=0)
    assert stale.value.head == first.seq
    with pytest.raises(ConflictError) as early:
        await channel.send("early", follows="never sent")
    assert early.value.problem == "/problems/not-stored"
    second = await channel.send("second", follows="first")
    assert await channel.history() == [first, second]


async def test_search_finds_the_current_text(channel):
    await asyncio.gather(*map(channel.send, ["Tea & CAKE", "cake", "tea, cake", "cake tea"]))
    await channel.edit(2, "cake & tea")
    await channel.delete(3)

    async def found(words, **options):
        return [message.seq for message in await channel.search(words, **options)]

    assert await found("cake tea") == [4, 2, 1]
    assert await found("tea &", limit=1) == [2]
    assert await found("tea &", before=2) == [1]


def test_the_sync_client_has_the_same_operations(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        channel = accord.channel("Tests", uuid4().hex, create=True)
        with channel.watch() as watch:
            root = channel.send("draft", data={"v": 1}, if_match=0)
            channel.edit(root.seq, "final", data={"v": 2})
            channel.react(root.seq, "ok")
            reply = channel.send("reply", thread=root.seq)
            assert channel.replies(root.seq) == [reply]
            channel.delete(reply.seq)
            next(event for event in watch if isinstance(event, Deleted))
            assert watch.messages == channel.history()
            assert channel.search("FINAL") == [channel.get(root.seq)] == [watch.message(root.seq)]
