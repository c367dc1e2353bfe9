"""Real clusters of the program that $ACCORD names, and ways to wait for events."""

import os
import random
import socket
import subprocess
from contextlib import suppress

from accord_client import Change, Message, Position

ANONYMOUS_MANAGE = '[auth]\nanonymous = "write"\nanonymous_manage = true\n'


class Cluster:
    def __init__(self, folder, size, sections="", tls=False):
        self.folder = folder
        self.processes = {}
        self.urls = []
        self._ids = range(1, size + 1)
        ports = free_ports(2 * size)
        text = f'[cluster]\nname = "python-{ports[0]}"\nreplication = {size}\n'
        for node in self._ids:
            api, peer = (f"127.0.0.1:{ports.pop()}" for _ in range(2))
            self.urls.append(f"{'https' if tls else 'http'}://{api}")
            text += f'[[node]]\nid = {node}\napi = "{api}"\npeer = "{peer}"\n'
            text += f'data_dir = "node-{node}"\n'
        config = folder / "cluster.toml"
        config.write_text(text + sections)
        if tls:
            config.write_text(text + sections + self.command("cert", "new"))

    def __enter__(self):
        self.start(*self._ids)
        return self

    def __exit__(self, *_):
        self.kill(*self.processes)

    def command(self, *words):
        return subprocess.check_output([os.environ["ACCORD"], *words], cwd=self.folder, text=True)

    def token(self, user, allow="read,write", valid="1h"):
        return self.command("token", "--user", user, "--allow", allow, "--valid", valid).strip()

    def start(self, *nodes):
        for node in nodes:
            with (self.folder / f"{node}.log").open("a") as log:
                self.processes[node] = subprocess.Popen(
                    [os.environ["ACCORD"], "serve", "--node", str(node), "--exit-with-parent"],
                    cwd=self.folder,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                )
        for node in nodes:
            line = self.processes[node].stdout.readline()
            assert line == b"ready\n", (self.folder / f"{node}.log").read_text()

    def kill(self, *nodes):
        for node in nodes:
            with self.processes.pop(node) as process:
                process.kill()


def free_ports(count):
    """Reserves ports until this process ends, by the rule of jepsen-tests/src/cluster/ports.rs."""
    ports = []
    while len(ports) < count:
        address = ("127.0.0.1", random.randrange(12_000, 20_000))
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as reservation:
            reservation.bind(address)
            socket.create_server(address).close()
            reservation.detach()
            ports.append(address[1])
    return ports


async def until(events, is_wanted):
    while not is_wanted(event := await events.get()):
        pass
    return event


async def take_messages(events, count):
    return [await until(events, lambda event: isinstance(event, Message)) for _ in range(count)]


async def caught_up(watch, channel, keep=1000):
    """Reads up to the channel's head, and checks the result. Returns the messages and changes."""
    fresh = await channel._history.read(limit=keep)
    events = []
    # A replay skips superseded changes, so the cursor may end below the head.
    while Position.parse(watch.pos) < fresh.pos and watch.messages != fresh.messages:
        # With a timeout, because a change that is already included moves the cursor silently.
        with suppress(TimeoutError):
            events.append(await watch.get(timeout=0.1))
    assert watch.messages == fresh.messages
    return [event for event in events if isinstance(event, Message | Change)]
