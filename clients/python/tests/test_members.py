"""Private channels, direct conversations, read marks and display names, on real clusters."""

import asyncio
import base64
import hashlib
import hmac
import json
import time
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from support import Cluster, take_messages, until

from accord_client import (
    Accord,
    AccordError,
    AsyncAccord,
    ChannelAdded,
    ChannelRemoved,
    ChannelUpdated,
    ConflictError,
    Connection,
    Deleted,
    ForbiddenError,
    GoneError,
    Member,
    NotFoundError,
    Presence,
    SearchResult,
    UnauthenticatedError,
    UserInfo,
)

KEY = "acc_" + "sample" * 8
SECTIONS = f"""
[auth]
anonymous = "none"
hmac_secret_file = "secret"
name_claim = "name"
writers_create = true
[rates]
enabled = false
[[api_key]]
name = "backend"
sha256 = "{hashlib.sha256(KEY.encode()).hexdigest()}"
allow = ["read", "write", "impersonate"]
"""


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("members"), 3, SECTIONS)
    cluster.token("makes-the-secret")
    with cluster:
        yield cluster


def token(cluster, user, allow=("read", "write"), **claims):
    """Signs a token here, because `accord token` sets no display name."""

    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims |= {"sub": user, "iat": int(time.time()), "exp": int(time.time()) + 3600}
    claims["accord"] = [{"server": "*", "channel": "*", "allow": allow}]
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    secret = (cluster.folder / "secret").read_bytes().strip()
    return (signed + b"." + encode(hmac.digest(secret, signed, "sha256"))).decode()


@pytest.fixture
async def user(guarded):
    """Returns a function that signs in a new user. The client has the user's `name`."""
    async with AsyncExitStack() as stack:

        def sign_in(prefix, **claims):
            name = f"{prefix}|{uuid4().hex}"
            client = AsyncAccord(guarded.urls, token=token(guarded, name, **claims))
            client.name = name
            stack.push_async_exit(client)
            return client

        yield sign_in


@pytest.fixture
async def public(user):
    return await user("admin", allow=["manage"]).channel(uuid4().hex, "general", create=True)


@pytest.fixture
def server(public):
    return public.server_id


async def same(client, channel):
    return await client.channel(channel.server_id, channel.id)


async def reaches(mine, channel, **fields):
    """Waits until a followed channel has these values."""
    while any(getattr(mine.channel(channel.id), name, None) != fields[name] for name in fields):
        await mine.get()


async def test_a_private_channel_admits_only_its_members(user, server):
    ada, bea, eve = user("ada"), user("bea"), user("eve")
    plans = await ada.create_channel(server, "plans", private=True, members=bea.name, key="k")
    assert await ada.create_channel(server, "plans", private=True, key="k") is plans
    creator = Member(ada.name, allow=("read", "write", "manage"))
    assert await plans.members() == [creator, Member(bea.name, allow=("read", "write"))]
    assert (await bea.get_channel(server, "plans")).private
    assert [channel.name for channel in await eve.channels(server)] == ["general"]
    with pytest.raises(NotFoundError):
        await (await same(eve, plans)).join()
    as_bea = await same(bea, plans)
    with pytest.raises(ForbiddenError):
        await as_bea.add_member(eve.name)

    await plans.add_member(eve.name)
    async with (await same(eve, plans)).subscribe() as events:
        sent = await as_bea.send("welcome")
        assert await take_messages(events, 1) == [sent]
        await plans.remove_member(eve.name)
        with pytest.raises(NotFoundError):
            await take_messages(events, 1)
    for _ in range(2):
        await as_bea.leave()
    assert await plans.members() == [creator]


async def test_any_name_can_be_a_member(user, server):
    plans = await user("ada").create_channel(server, "plans", private=True)
    names = {".", "..", "a/b?c#d", "100% é", "x" * 255}
    for name in names:
        await plans.add_member(name)
    assert names < {member.username for member in await plans.members()}
    for name in names:
        await plans.remove_member(name)
    assert len(await plans.members()) == 1
    with pytest.raises(ValueError, match="must not be empty"):
        await plans.remove_member("")


async def test_a_direct_conversation_can_be_left_and_blocked(user, server):
    ada, bea = user("ada", name="Ada"), user("bea")
    to_bea, to_ada = await ada.direct(server, bea.name), await bea.direct(server, [ada.name])
    assert to_bea.id == to_ada.id
    info = await bea.get_channel(server, to_ada.id)
    assert (info.private, info.direct, info.users) == (True, True, (ada.name, bea.name))
    assert info.display_names == {ada.name: "Ada"}
    with pytest.raises(ConflictError):
        await to_bea.add_member("eve")

    await to_ada.leave()
    assert await bea.my_channels() == []
    await to_bea.send("are you there?")
    [back] = await bea.my_channels()
    assert (back.users, back.unread) == (info.users, 1)

    await to_ada.block(ada.name)
    assert await to_ada.blocked() == [Member(ada.name, "Ada", banned=True)]
    with pytest.raises(ForbiddenError):
        await to_bea.send("hello?")
    await to_ada.unblock(ada.name)
    assert (await to_bea.send("hello!")).seq == 2


async def test_a_direct_conversation_is_not_found_by_name(user, server):
    eve = user("eve", name="Eve")
    notes = await eve.get_channel(server, (await eve.direct(server, eve.name)).id)
    with pytest.raises(NotFoundError):
        await eve.channel(server, notes.name)


async def test_the_list_follows_memberships_heads_and_marks(user, server, public):
    ada, bea = user("ada"), user("bea")
    await public.send("before joining")
    general = await same(bea, public)
    await general.join()
    async with bea.watch_my_channels() as mine:
        assert [(each.id, each.head, each.unread) for each in mine.channels] == [(public.id, 1, 0)]
        assert isinstance(await mine.get(), Connection)
        plans = await ada.create_channel(server, "plans", private=True, members=[bea.name])
        assert await mine.get() == ChannelAdded(mine.channel(plans.id))
        for text in "abc":
            await plans.send(text)
        await reaches(mine, plans, unread=3)
        await (await same(bea, plans)).mark_read(2)
        await reaches(mine, plans, read_seq=2, unread=1)
        assert set(mine.channels) == set(await bea.my_channels())
        await plans.remove_member(bea.name)
        await general.leave()
        removed = [await until(mine, lambda it: isinstance(it, ChannelRemoved)) for _ in range(2)]
        assert {event.channel.id for event in removed} == {plans.id, public.id}
        assert mine.channels == []


async def test_posts_advance_the_mark_with_few_requests(user, public, monkeypatch):
    monkeypatch.setattr("accord_client._marks._INTERVAL_S", 3600)
    monkeypatch.setattr("accord_client._marks.FLUSH_S_MAX", 60)
    ada = user("ada")
    general = await same(ada, public)
    await general.join()
    write, marks = ada._http.write, []

    async def record(method, path, body=None):
        marks.append(body["seq"])
        return await write(method, path, body)

    monkeypatch.setattr(ada._http, "write", record)
    for number in range(20):
        await general.send(str(number))
    await ada.close()
    assert marks == [1, 20]
    [stored] = await user("backend", allow=["read", "impersonate"]).my_channels(username=ada.name)
    assert (stored.read_seq, stored.unread) == (20, 0)


async def test_a_post_marks_no_unread_message_as_read(user, server, monkeypatch):
    monkeypatch.setattr("accord_client._marks.FLUSH_S_MAX", 60)
    ada, bea = user("ada"), user("bea")
    names = ("unread", "read here", "read elsewhere")
    channels = [await bea.create_channel(server, it, members=[ada.name]) for it in names]
    for channel in channels:
        await channel.send("news")
    unread, here, elsewhere = [await same(ada, channel) for channel in channels]
    await unread.send("mine")
    await here.mark_read()
    backend = user("backend", allow=["read", "impersonate"])
    await (await same(backend, elsewhere)).mark_read(username=ada.name)
    for channel in (unread, here, elsewhere, elsewhere):
        await channel.send("mine")
    await ada.close()
    marks = {it.name: it.read_seq for it in await backend.my_channels(username=ada.name)}
    assert marks == {"unread": 0, "read here": 2, "read elsewhere": 3}


async def test_display_names(user, server):
    ada, bea = user("ada", name="Ada"), user("bea", name="Bea")
    plans = await ada.create_channel(server, "plans", private=True, members=[bea.name])
    async with plans.subscribe() as events:
        await until(events, lambda event: isinstance(event, Presence) and event.count == 1)
        assert events.presence.display_names == {ada.name: "Ada"}
        as_bea = await same(bea, plans)
        async with as_bea.subscribe():
            both = await until(events, lambda it: isinstance(it, Presence) and it.count == 2)
            assert both.display_names == {ada.name: "Ada", bea.name: "Bea"}
            messages = [await as_bea.send("hello"), *await take_messages(events, 1)]
    messages += await plans.history()
    assert [message.display_name for message in messages] == ["Bea"] * 3
    assert [member.display_name for member in await plans.members()] == ["Ada", "Bea"]


async def test_a_backend_acts_for_a_user(guarded, user, server, public, monkeypatch):
    monkeypatch.setattr("accord_client._http.PAGE_ITEMS", 1)
    ada = user("ada")
    plans = await ada.create_channel(server, "plans", private=True)
    async with AsyncAccord(guarded.urls, token=KEY) as backend:
        assert (await (await same(backend, public)).send("as itself")).username == "backend"
        with pytest.raises(AccordError, match="needs a user's token"):
            await backend.my_channels()
        hidden = await same(backend, plans)
        with pytest.raises(NotFoundError):
            await hidden.send("as itself")
        for text in "ab":
            await hidden.send(text, username=ada.name)
        await hidden.mark_read(1, username=ada.name)
    assert [each.unread for each in await ada.my_channels()] == [1]

    for_ada = AsyncAccord(guarded.urls, token=KEY, username=ada.name)
    async with for_ada, for_ada.watch_my_channels() as mine:
        own = await for_ada.channel(server, "plans")
        await own.mark_read()
        async with own.stream() as stream:
            await stream.write("c")
        await reaches(mine, plans, head=3, unread=0)
        direct = await for_ada.direct(server, ["bea", "cyd"])
        assert [member.username for member in await direct.members()] == [ada.name, "bea", "cyd"]
        await plans.add_member("bea")
        assert len(await (await same(for_ada, plans)).members()) == 2
        assert {each.id for each in await for_ada.my_channels()} == {plans.id, direct.id}
        assert len(await for_ada.channels(server)) == 3


async def test_clients_without_a_token_act_for_their_name(cluster):
    server, name = uuid4().hex, uuid4().hex
    ada, eve, nobody, empty = (
        AsyncAccord(cluster.urls, username=it) for it in (name, "eve", None, "")
    )
    async with ada, eve, nobody, empty:
        await ada.channel(server, "general", create=True)
        plans = await ada.create_channel(server, "plans", private=True)
        assert await ada.channel(server, "plans") is plans
        counts = [len(await each.channels(server)) for each in (ada, eve, nobody, empty)]
        assert counts == [2, 1, 2, 2]
        with pytest.raises(NotFoundError):
            await (await same(eve, plans)).send("hello")
        async with ada.watch_my_channels() as mine:
            await (await same(nobody, plans)).send("hello", username=name)
            await reaches(mine, plans, unread=1)
            await plans.mark_read()
            await plans.send("hello")
            await reaches(mine, plans, head=2, unread=0)


async def test_without_anonymous_manage_only_the_new_calls_fail(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        async with AsyncAccord(cluster.urls, username="ada") as ada:
            general = await ada.channel("Tests", "general", create=True)
            assert [(await general.send(text)).seq for text in "ab"] == [1, 2]
            with pytest.raises(UnauthenticatedError):
                await ada.create_channel("Tests", "plans", private=True)
            with pytest.raises(UnauthenticatedError):
                await AsyncExitStack().enter_async_context(ada.watch_my_channels())
            assert len(await ada.channels("Tests")) == 1


def test_the_sync_client(guarded):
    name = uuid4().hex
    ada = Accord(guarded.urls, token=token(guarded, "ada", allow=["manage"]))
    with ada, Accord(guarded.urls, token=token(guarded, name)) as bea:
        server = ada.channel(uuid4().hex, "general", create=True).server_id
        with bea.watch_my_channels() as mine:
            plans = ada.create_channel(server, "plans", private=True)
            plans.add_member(name)
            assert next(it for it in mine if isinstance(it, ChannelAdded)).channel.id == plans.id
            plans.send("hello")
            assert next(it for it in mine if isinstance(it, ChannelUpdated)).channel.unread == 1
            bea.channel(server, "plans").mark_read(1)
            assert mine.get().channel == mine.channel(plans.id)
            assert mine.channels == bea.my_channels()
            plans.remove_member(name)
            assert isinstance(mine.get(), ChannelRemoved)
            general = bea.channel(server, "general")
            general.join()
            assert general.members() == [Member(name)]
            general.leave()
            direct = bea.direct(server, "ada")
            direct.block("ada")
            assert direct.blocked() == [Member("ada", banned=True)]
            direct.unblock("ada")
            assert (general.members(), direct.blocked()) == ([], [])
            bea.close()
            assert list(mine) == []


@pytest.mark.slow
async def test_the_list_and_a_private_channel_outlast_a_node_kill(guarded, user, server):
    ada, bea = user("ada"), user("bea")
    kept, lost = [
        await ada.create_channel(server, name, private=True, members=[bea.name])
        for name in ("kept", "lost")
    ]
    as_bea = await same(bea, kept)
    async with bea.watch_my_channels() as mine, as_bea.subscribe() as events:
        assert await mine.get() == Connection(1)
        guarded.kill(1)
        try:
            await lost.remove_member(bea.name)
            direct = await ada.direct(server, bea.name)
            sent = [await kept.send(text) for text in "abc"]
            await direct.send("hello")
            assert await take_messages(events, 3) == sent
            await as_bea.mark_read(1)
            await reaches(mine, kept, head=3, read_seq=1, unread=2)
            await reaches(mine, direct, unread=1)
            while mine.channel(lost.id):
                await mine.get()
            assert set(mine.channels) == set(await bea.my_channels())
        finally:
            await asyncio.to_thread(guarded.start, 1)


@pytest.mark.slow
async def test_a_private_channel_resumes_after_its_node_lost_contact(
    guarded, user, server, monkeypatch
):
    # Only the node's `left` frame can end the subscription then.
    monkeypatch.setattr("accord_client._session._READY_CHECK_S", 3600)
    ada, bea = user("ada"), user("bea")
    plans = await ada.create_channel(server, "plans", private=True, members=bea.name)
    async with bea.watch_my_channels() as mine, (await same(bea, plans)).subscribe() as events:
        guarded.kill(2, 3)
        try:
            await until(events, lambda event: event == Connection(None))
            assert mine.channel(plans.id)
        finally:
            await asyncio.to_thread(guarded.start, 2, 3)
        sent = await plans.send("back again")
        assert await take_messages(events, 1) == [sent]
        await reaches(mine, plans, unread=1)


async def test_an_invitation_admits_a_user_until_they_leave_or_are_removed(user):
    admin, ada, bea = user("admin", allow=["manage"]), user("ada"), user("bea")
    server = await admin.create_server(uuid4().hex, members_only=True)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    invite = await admin.create_invite(server.id, expires_at=tomorrow, uses_max=1)
    assert invite.expires_at == round(tomorrow.timestamp() * 1000)
    assert invite.code not in repr(invite)
    assert await admin.invites(server.id) == [invite]
    with pytest.raises(ForbiddenError):
        await ada.get_server(server.id)
    assert await ada.accept_invite(invite.code) == await ada.accept_invite(invite.code) == server
    with pytest.raises(GoneError):
        await bea.accept_invite(invite.code)
    await admin.delete_invite(server.id, invite.id)
    with pytest.raises(NotFoundError):
        await bea.accept_invite(invite.code)

    with pytest.raises(ConflictError):
        await ada.direct(server.id, bea.name)
    await admin.add_server_member(server.id, bea.name)
    assert Member(bea.name, allow=("read", "write")) in await ada.server_members(server.id)
    conversation = await ada.direct(server.id, bea.name)
    await admin.remove_server_member(server.id, bea.name)
    assert (await ada.get_channel(server.id, conversation.id)).former_users == (bea.name,)
    await ada.leave_server(server.id)
    assert [it.username for it in await admin.server_members(server.id)] == [admin.name]
    assert not (await admin.update_server(server.id, members_only=False)).members_only


async def test_a_manager_exports_and_deletes_a_user(user):
    admin, ada = user("admin", allow=["manage", "impersonate"]), user("ada")
    await ada.block_user("eve")
    assert [it["type"] for it in await admin.export_user(ada.name)] == ["user", "block"]
    with pytest.raises(NotFoundError):
        await admin.get_user_deletion(ada.name)
    started = await admin.delete_user(ada.name)
    assert started.state == "deleting"
    assert (await admin.get_user_deletion(ada.name)).requested_at == started.requested_at


async def test_a_block_holds_in_every_server(user, server):
    ada, eve = user("ada"), user("eve")
    await ada.block_user(eve.name)
    assert await ada.blocked_users() == [UserInfo(eve.name)]
    other = await user("admin", allow=["manage"]).create_server(uuid4().hex)
    for each in (server, other.id):
        with pytest.raises(ForbiddenError):
            await eve.direct(each, ada.name)
    await ada.unblock_user(eve.name)
    assert await ada.blocked_users() == []
    await (await eve.direct(server, ada.name)).send("Hello")


async def test_a_manager_lists_and_removes_reactions(user, public):
    eve = user("eve")
    message = await public.send("Hello")
    await (await same(eve, public)).react(message.seq, "a/b")
    assert await public.reactors(message.seq, "a/b") == [UserInfo(eve.name)]
    await public.react(message.seq, "a/b", on=False, username=eve.name)
    assert await public.reactors(message.seq, "a/b") == []


def test_an_external_id_finds_or_creates_a_server_and_a_channel(cluster):
    id = f"team & {uuid4()}"
    with Accord(cluster.urls, username="ada") as accord:
        assert accord.servers(external_id=id) == []
        server = accord.create_server(uuid4().hex, external_id=id)
        assert accord.create_server("Another name", external_id=id) == server
        assert (accord.servers(external_id=id), server.external_id) == ([server], id)
        accord.create_channel(server.id, "other")
        channel = accord.create_channel(server.id, "general", external_id=id)
        accord.update_channel(server.id, channel.id, name="renamed")
        assert accord.create_channel(server.id, "general", external_id=id).id == channel.id
        assert [it.name for it in accord.channels(server.id, external_id=id)] == ["renamed"]
        with pytest.raises(ConflictError):
            accord.create_channel(server.id, "general", private=True, external_id=id)


async def test_the_inbox_has_previews_mentions_and_preferences(user, server):
    ada, bea = user("ada"), user("bea")
    older, newer = [await ada.create_channel(server, it, members=bea.name) for it in ("old", "new")]
    sent = await older.send("Hello", mentions=bea.name)
    assert sent.mentions == (bea.name,)
    await newer.send("News")
    async with bea.watch_my_channels() as mine:
        await (await same(bea, older)).update_membership(muted=True, marked_unread=True)
        await reaches(mine, older, muted=True, marked_unread=True, unread=1)
    inbox = [(it.last_message.message, it.mentions, it.muted) for it in await bea.inbox()]
    assert inbox == [("News", 0, False), ("Hello", 1, True)]
    assert [it.id for it in await bea.inbox(limit=1)] == [newer.id]
    async with older.watch(history=1) as watch:
        await older.delete(sent.seq)
        await until(watch, lambda event: isinstance(event, Deleted))
        assert watch.messages == [await older.get(sent.seq)]


def test_a_search_covers_a_server_and_a_timeline_omits_replies(cluster):
    with Accord(cluster.urls, username="ada") as accord:
        server = accord.create_server(uuid4().hex).id
        general, other = (accord.create_channel(server, name) for name in ("general", "other"))
        first = general.send("Lunch at the café?", mentions=["bea"])
        second = other.send("CAFE", username="bea")
        found = [SearchResult(other.id, second), SearchResult(general.id, first)]
        assert accord.search(server, "cafe") == found
        assert (
            accord.search(server, "cafe", limit=1)
            == accord.search(server, author="bea")
            == found[:1]
        )
        general.send_many(["Second", "Third", *[{"message": "Yes", "thread": first.seq}] * 3])
        assert [it.seq for it in general.top_level(limit=2)] == [2, 3]
        assert [it.seq for it in general.top_level(before=3)] == [1, 2]
