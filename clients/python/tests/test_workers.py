"""A server's agents, and workers that run their jobs."""

import asyncio
import queue
import threading
from uuid import uuid4

import pytest
from support import ANONYMOUS_MANAGE, Cluster, caught_up, until

from accord_client import (
    Accord,
    AccordError,
    Appended,
    AsyncAccord,
    Edited,
    ForbiddenError,
    LeaseLostError,
    NotFoundError,
    PermanentError,
    Reply,
    TokenUsage,
)


@pytest.fixture
async def channel(accord):
    """A channel in its own server, which has the streaming worker `bot`."""
    return await bot_channel(accord)


async def bot_channel(accord):
    channel = await accord.channel(uuid4().hex, "general", create=True)
    await accord.set_agent(channel.server_id, "bot", reply="stream")
    return channel


def work(accord, channel, handler, **options):
    return accord.worker("bot", handler, server=channel.server_id, **options)


async def job_when(channel, command, is_wanted):
    while True:
        for job in await channel.jobs():
            if job.id == command.id and is_wanted(job):
                return job
        await asyncio.sleep(0.02)


async def ended(channel, command):
    return await job_when(channel, command, lambda it: it.state in ("done", "failed", "cancelled"))


async def reply_to(channel, command):
    job = await ended(channel, command)
    assert job.state == "done", job
    reply = await channel.get(job.reply_seq)
    assert (reply.streaming, reply.interrupted) == (False, False)
    return reply


async def answer(channel, command, question, text):
    while True:
        job = await job_when(channel, command, lambda job: job.question)
        if (await channel.get(job.question.seq)).message == question:
            assert (job.state, job.waits_for) == ("waiting", "reply")
            return await channel.send(text, reply_to=job.question.id)


async def has_text(channel, command, text):
    job = await job_when(channel, command, lambda job: job.reply_seq)
    while (await channel.get(job.reply_seq)).message != text:
        await asyncio.sleep(0.02)
    return job


async def test_agents_are_added_listed_limited_and_deleted(cluster, accord, channel):
    server = channel.server_id
    limits = {"callers": "ada", "calls_per_user_per_day": 1, "triggers": ["command", "reply"]}
    limits |= {"attempts_max": 30, "backoff_max_ms": 60_000, "serial": True}
    saved = await accord.set_agent(server, "bot", description="Helps.", **limits)
    assert (saved.attempts_max, saved.backoff_max_ms, saved.serial) == (30, 60_000, True)
    assert saved == await accord.get_agent(server, "bot")
    assert (saved.scope, saved.reply, saved.callers) == ("server", "message", ("ada",))
    assert [it.name for it in await accord.agents(server)] == ["accord", "bot"]
    assert [it.name for it in await accord.agents()] == ["accord"]
    with pytest.raises(ForbiddenError):
        await channel.send("/bot hello", username="bea")
    command = await channel.send("/bot hello")
    with pytest.raises(AccordError) as refusal:
        await channel.send("/bot again")
    assert (type(refusal.value), refusal.value.problem) == (AccordError, "/problems/daily-limit")
    await accord.delete_agent(server, "bot")
    assert (await ended(channel, command)).state == "cancelled"
    with pytest.raises(NotFoundError):
        async with work(accord, channel, None) as worker:
            await worker.wait()


async def test_tokens_are_batched_and_the_result_completes_the_job(accord, channel):
    tokens = [f"{number}🙂 " for number in range(3000)]

    async def model():
        yield "!"

    async def handler(job):
        await job.stream(f"{job.history[-1].message} {job.command.username} {job.text} ")
        await job.stream(tokens)
        await job.stream(model())
        return Reply(data={"ok": True}, usage=TokenUsage(3, 4))

    await channel.send("earlier")
    async with channel.watch(history=1) as watch, work(accord, channel, handler):
        command = await channel.send("/bot count")
        reply = await reply_to(channel, command)
        appends = [it for it in await caught_up(watch, channel) if isinstance(it, Appended)]
    assert (reply.message, reply.data) == (f"earlier ada count {''.join(tokens)}!", {"ok": True})
    assert len(appends) < len(tokens)
    assert (await ended(channel, command)).usage == TokenUsage(3, 4)


async def test_a_replay_repeats_no_step_and_no_text(accord, channel):
    calls, reads = [], []

    def model():
        reads.append(1)
        yield "a"

    async def tool(job):
        calls.append(job.attempt)
        await job.stream("b")
        return ("c",)

    async def handler(job):
        await job.stream(model())
        await job.stream(await job.step("tool", lambda: tool(job)))
        first = await job.ask("First?")
        await job.stream(first.message)
        if job.attempt == 1:
            await crash.wait()
            raise OSError("sample crash")
        await job.sleep(0.01)
        await job.stream(str(await job.ask("Ignored?", timeout=0.01)))
        await job.stream((await job.ask("Last?")).message)

    crash = asyncio.Event()
    async with channel.watch() as watch, work(accord, channel, handler):
        command = await channel.send("/bot go")
        await answer(channel, command, "First?", "d")
        await has_text(channel, command, "abcd")
        crash.set()
        restart = await until(watch, lambda event: isinstance(event, Edited))
        assert (watch.message(restart.seq).message, restart.streaming) == ("", True)
        assert watch.message(restart.seq).streaming
        await answer(channel, command, "Last?", "e")
        assert (await reply_to(channel, command)).message == "abcdNonee"
        await caught_up(watch, channel)
    assert (calls, len(reads)) == ([1], 2)
    asked = [it.message for it in await channel.history() if it.agent and not it.reply_to]
    assert asked == ["First?", "Ignored?", "Last?"]


async def test_mistakes_fail_the_job_without_another_attempt(accord, channel):
    async def handler(job):
        match job.text:
            case "sample refusal":
                raise PermanentError(job.text)
            case "not JSON":
                await job.step("a", object)
            case "does not fit":
                await job.step("a", lambda: "x" * 300_000)
            case "its own name":
                await job.step("a", int)
                await job.step("a", int)
            case "inside a step":
                await job.step("a", lambda: job.sleep(1))
            case "AccordError":
                await job.sleep(10**8)
        return 7 if job.text == "not int" else None

    causes = ["sample refusal", "not JSON", "does not fit", "its own name", "inside a step"]
    async with work(accord, channel, handler):
        for cause in [*causes, "not int", "AccordError", ""]:
            job = await ended(channel, await channel.send(f"/bot {cause}"))
            assert (job.state, job.attempt) == ("failed", 1)
            assert cause in job.last_error_detail
            assert "sample refusal" not in job.last_error
            assert (await channel.get(job.reply_seq)).failed


@pytest.fixture
def frequent_heartbeats(monkeypatch):
    """A short lease would have them too, but could expire on a busy machine."""
    monkeypatch.setattr("accord_client._lease._HEARTBEAT_S_MAX", 0.2)


@pytest.mark.usefixtures("frequent_heartbeats")
async def test_stop_cancels_the_handler_and_keeps_the_text(accord, channel):
    cancelled = asyncio.Future()

    async def handler(job):
        await job.stream("So far")
        try:
            await asyncio.Future()
        finally:
            cancelled.set_result(job.cancelled)

    async with work(accord, channel, handler):
        command = await channel.send("/bot go")
        job = await has_text(channel, command, "So far")
        await channel.cancel_job(command.id)
        assert await cancelled
    reply = await channel.get(job.reply_seq)
    assert (reply.message, reply.interrupted) == ("So far", True)


@pytest.mark.usefixtures("frequent_heartbeats")
async def test_a_stopping_worker_finishes_its_jobs_and_claims_no_more(accord, channel):
    started, finish = asyncio.Queue(), asyncio.Event()

    async def handler(job):
        started.put_nowait(job.id)
        await finish.wait()
        return "done"

    commands = [await channel.send(f"/bot {number}") for number in range(3)]
    async with work(accord, channel, handler, concurrency=2) as worker:
        running = {await started.get(), await started.get()}
        command = next(it for it in commands if it.id in running)
        first = await job_when(channel, command, lambda job: job.lease_expires_at)
        await job_when(channel, command, lambda job: job.lease_expires_at > first.lease_expires_at)
        worker.stop()
        finish.set()
        await worker.wait()
    assert sorted(job.state for job in await channel.jobs()) == ["done", "done", "pending"]


async def test_a_job_that_outlasts_the_drain_goes_to_the_next_worker(accord, channel):
    stopped = False

    async def handler(job):
        await job.stream("attempt ")
        await job.sleep(0)
        await job.stream(str(job.attempt))
        if not stopped:
            await asyncio.Future()

    async with work(accord, channel, handler, drain=0, lease_ms=3_600_000):
        command = await channel.send("/bot go")
        await has_text(channel, command, "attempt 1")
    stopped = True
    async with work(accord, channel, handler):
        assert (await reply_to(channel, command)).message == "attempt 1"


async def test_a_watch_shows_failed_and_cut_answers_as_a_read_does(accord, channel):
    async def handler(job):
        await job.stream("Working")
        await job.sleep(0)
        if job.text == "fail":
            raise PermanentError
        for number in range(16 if job.text == "cut" else 0):
            await job.part({"id": str(number), "type": "data-sample", "data": "x" * 65_000})
        return "x" * 20_000

    async with channel.watch() as watch, work(accord, channel, handler):
        for text in ("whole", "cut", "fail"):
            job = await ended(channel, await channel.send(f"/bot {text}"))
            reply = await channel.get(job.reply_seq)
            assert (reply.truncated, reply.failed) == (text == "cut", text == "fail")
        await caught_up(watch, channel)


async def test_an_agent_answers_in_a_direct_conversation_and_writes_state(accord, channel):
    async def handler(job):
        state = {"if": {"_n": job.state.versions.get("_n")}, "add": {"_n": 1}}
        return Reply(f"{job.text} after {len(job.history)}", state=state)

    await accord.set_agent(channel.server_id, "bot", triggers="direct", state=True)
    talk = await accord.direct(channel.server_id, agent="bot")
    assert (await accord.get_channel(talk.server_id, talk.id)).agent == "bot"
    assert [it.agent for it in await accord.my_channels() if it.id == talk.id] == ["bot"]
    async with work(accord, channel, handler):
        assert (await reply_to(talk, await talk.send("one"))).message == "one after 0"
        assert (await reply_to(talk, await talk.send("two"))).message == "two after 2"
        again = await talk.send("three", supersedes=3)
        assert (again.supersedes, (await reply_to(talk, again)).message) == (3, "three after 2")
    assert (await talk.read_state()).values == {"_n": 3}


async def test_a_sync_handler_is_replayed_and_learns_of_a_stop(cluster, channel):
    calls, errors, was_stopped = [], queue.Queue(), threading.Event()

    def handler(job):
        job.step("tool", lambda: calls.append(job.stream(["a", "b"])))
        job.step("part", lambda: job.part({"id": "a", "type": "step-start"}))
        job.stream(job.ask("Go on?").message)
        if job.attempt == 1:
            next(iter(()))
        job.stream("!")
        was_stopped.wait()
        try:
            job.step("late", int)
        except LeaseLostError:
            errors.put(job.cancelled)

    with Accord(cluster.urls) as accord, work(accord, channel, handler):
        command = await channel.send("/bot go")
        await answer(channel, command, "Go on?", "c")
        job = await has_text(channel, command, "abc!")
        assert [it["text_offset"] for it in (await channel.stop(job.reply_seq)).parts] == [2]
        was_stopped.set()
        assert await asyncio.to_thread(errors.get)
    assert len(calls) == 1


async def test_a_webhook_runs_the_same_handler(tmp_path):
    runs = []

    async def handler(job):
        await job.stream("a")
        reply = await job.ask("Go on?")
        if job.attempt == 1:
            raise OSError("sample crash")
        await job.stream(reply.message)

    async def serve(reader, writer):
        lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = {name.title(): value for name, value in (it.split(": ", 1) for it in lines[1:])}
        body = await reader.readexactly(int(headers["Content-Length"]))
        writer.write(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        writer.close()
        runs.append(asyncio.create_task(accord.run_job(body, headers, handler)))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as service:
        (tmp_path / "secret").write_text("sample-secret-" * 3)
        agent = f"""[[agent]]
            name = "hook"
            kind = "webhook"
            reply = "stream"
            url = "http://127.0.0.1:{service.sockets[0].getsockname()[1]}"
            secret_file = "secret"
            backoff_ms = 10
        """
        with Cluster(tmp_path, 1, ANONYMOUS_MANAGE + agent) as cluster:
            async with AsyncAccord(cluster.urls, username="ada") as accord:
                channel = await accord.channel("Tests", "general", create=True)
                command = await channel.send("/hook go")
                await answer(channel, command, "Go on?", "b")
                assert (await reply_to(channel, command)).message == "ab"
                assert len(await asyncio.gather(*runs)) == 3
                with pytest.raises(ValueError, match="Accord-Lease"):
                    await accord.run_job({"job": command.id}, {}, handler)


@pytest.mark.slow
async def test_an_answer_survives_the_death_of_each_node(tmp_path):
    pieces = asyncio.Queue()

    async def handler(job):
        while piece := await pieces.get():
            await job.stream(piece)
        await job.stream((await job.ask("Go on?")).message)

    with Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster:
        async with AsyncAccord(cluster.urls, username="ada") as accord:
            channel = await bot_channel(accord)
            async with work(accord, channel, handler, lease_ms=120_000):
                command, text = await channel.send("/bot go"), ""
                await job_when(channel, command, lambda job: job.state == "running")
                # One of them is the worker's node, and one is the leader.
                for node in (1, 2, 3):
                    for piece in (f"before {node} ", f"after {node} "):
                        pieces.put_nowait(piece)
                        text += piece
                        await asyncio.sleep(0)
                        if node in cluster.processes:
                            cluster.kill(node)
                    await has_text(channel, command, text)
                    await asyncio.to_thread(cluster.start, node)
                for _ in ("first run", "replay"):
                    pieces.put_nowait("")
                await answer(channel, command, "Go on?", "end")
                assert (await reply_to(channel, command)).message == text + "end"
