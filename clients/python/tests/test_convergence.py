"""Random writes while each node is killed in turn. SEED=N repeats the choices of a run."""

import asyncio
import os
import random
from contextlib import AsyncExitStack

import pytest
from support import ANONYMOUS_MANAGE, Cluster, caught_up

from accord_client import AsyncAccord, Change, Message

USERS = ["ada", "bea", "cem"]
WRITES_PER_PHASE = 15


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster:
        yield cluster


class Writer:
    """Changes its own messages, and records the text that each must end with."""

    def __init__(self, channel, seed):
        self.channel = channel
        self.rng = random.Random(seed)
        self.texts = {}
        self.writes = 0
        self.live = []

    async def run(self, done, roots):
        while not done.is_set():
            await self.write(roots)
            self.writes += 1

    async def write(self, roots):
        channel, rng, text = self.channel, self.rng, f"text {self.writes}"
        action = rng.choice(["send", "edit", "react", "react", "delete", "stream", "stream"])
        seq = rng.choice(self.live) if self.live else None
        if action == "stream":
            await self.stream()
        elif action == "send" or seq is None:
            sent = await channel.send(text, thread=rng.choice([None, *roots]), data={"n": 1})
            self.texts[sent.seq] = text
            self.live.append(sent.seq)
        elif action == "edit":
            await channel.edit(seq, text, data=rng.choice([..., None, {"n": self.writes}]))
            self.texts[seq] = text
        elif action == "react":
            await channel.react(rng.choice([seq, *roots]), rng.choice("abc"), rng.random() < 0.6)
        else:
            await channel.delete(seq)
            self.texts[seq] = ""
            self.live.remove(seq)

    async def stream(self):
        tokens = [f"{number} " for number in range(self.rng.randrange(12))]
        async with self.channel.stream() as stream:
            for token in tokens:
                await stream.write(token)
                await asyncio.sleep(0.005)
            if self.rng.random() < 0.3:
                await stream.stop()
        self.texts[stream.seq] = "".join(tokens)
        self.live.append(stream.seq)


async def read_all(channel):
    messages = []
    while page := await channel.history(after=len(messages), limit=1000):
        messages += page
    return messages


async def read_live(watch):
    async for _ in watch:
        pass


class Commuter:
    """Reads a few events at a time, each time from another node, into its own store."""

    def __init__(self, channels, seed):
        self.channels = channels
        self.rng = random.Random(seed)
        self.messages = []
        self.pos, self.era = "0", None

    async def visit(self, count=None, until=None):
        channel = self.rng.choice(self.channels)
        async with channel.watch(after=self.pos, era=self.era, keep=0) as watch:
            while watch.pos != until and count != 0:
                count = count and count - 1
                event = await watch.get()
                if isinstance(event, Message | Change):
                    self.messages = [message.apply(event) for message in self.messages]
                if isinstance(event, Message):
                    self.messages.append(event)
                self.pos, self.era = watch.pos, watch.era

    async def run(self):
        while True:
            await self.visit(self.rng.randrange(3, 30))
            await asyncio.sleep(self.rng.random() / 2)


async def test_readers_converge_and_streams_are_stored_once(cluster, channel):
    seed = int(os.getenv("SEED") or 1)
    print(f"SEED={seed}")
    roots = [(await channel.send(f"root {number}")).seq for number in range(2)]
    done = asyncio.Event()

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:

        async def connect(user, first):
            urls = cluster.urls[first:] + cluster.urls[:first]
            accord = await stack.enter_async_context(AsyncAccord(urls, username=user, timeout=90))
            return await accord.channel(channel.server_id, channel.id)

        async def progress():
            goals = [writer.writes + WRITES_PER_PHASE for writer in writers]
            while any(writer.writes < goal for writer, goal in zip(writers, goals, strict=True)):
                await asyncio.sleep(0.02)

        channels = [await connect(user, node) for node, user in enumerate(USERS)]
        writers = [Writer(each, f"{seed} {node}") for node, each in enumerate(channels)]
        commuter = Commuter([await connect("ada", node) for node in range(3)], seed)
        writing = [tasks.create_task(writer.run(done, roots)) for writer in writers]
        reading, watches = [tasks.create_task(commuter.run())], []
        # Never read until the end, so that it overflows or replays everything.
        idle = await stack.enter_async_context(channel.watch(history=10))

        async with (await connect("bot", 0)).stream() as long:
            written = ""

            async def write_long():
                nonlocal written
                while not done.is_set():
                    written += (token := f"{len(written)} ")
                    await long.write(token)
                    await asyncio.sleep(0.02)

            writing.append(tasks.create_task(write_long()))
            for node in random.Random(seed).sample([1, 2, 3], 3):
                reader = channels[node - 1]
                watch = await stack.enter_async_context(reader.watch(history=1000))
                watches.append((watch, reader))
                reading.append(tasks.create_task(read_live(watch)))
                await progress()
                cluster.kill(node)
                await progress()
                await asyncio.to_thread(cluster.start, node)
            done.set()
            await asyncio.gather(*writing)

        for task in reading:
            task.cancel()
        await asyncio.wait(reading)
        await channel.send("last")
        for watch, reader in [*watches, (idle, channel)]:
            await caught_up(watch, reader)
        await commuter.visit(until=idle.pos)

        stored = await read_all(channel)
        assert commuter.messages == stored
        texts = {message.seq: message.message for message in stored[len(roots) : -1]}
        expected = {seq: text for writer in writers for seq, text in writer.texts.items()}
        assert texts == expected | {long.seq: written}
