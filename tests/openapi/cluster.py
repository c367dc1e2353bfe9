"""Three real nodes on loopback, which ask for an API key."""

import hashlib
import os
import random
import secrets
import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress

import requests

NODES = (1, 2, 3)
READY_S_MAX = 60
# The process of schemathesis inherits the key, for its hooks.
KEY = os.environ.get("OPENAPI_TEST_KEY") or f"acc_{secrets.token_urlsafe(32)}"

CONFIG = """
[cluster]
name = "openapi"
replication = 3

[auth]
anonymous = "none"

[[api_key]]
name = "tests"
sha256 = "{key_hash}"
allow = ["manage", "impersonate"]

# Its server refuses connections, so its jobs stay open and can be cancelled.
[[agent]]
name = "away"
kind = "openai"
base_url = "http://127.0.0.1:{agent_port}/v1"
model = "none"
shared = true

[[agent]]
name = "cluster-worker"
kind = "worker"

# The hooks claim its jobs, to get leases.
[[agent]]
name = "holder"
kind = "worker"
reply = "stream"

# The description declares the lowest minimum.
[limits]
name_chars_min = 1

# A busy machine must not cause a 503, which would count as a finding.
[timing]
request_timeout_ms = 30000
"""
NODE = """
[[node]]
id = {node}
api = "127.0.0.1:{api}"
peer = "127.0.0.1:{peer}"
data_dir = "node-{node}"
"""


@contextmanager
def running(folder, sections=""):
    """Gives the URL of a node once all are ready. Their data and logs go into the folder."""
    with ExitStack() as stack:
        agent = stack.enter_context(socket.socket())
        agent.bind(("127.0.0.1", 0))
        key_hash = hashlib.sha256(KEY.encode()).hexdigest()
        config = CONFIG.format(key_hash=key_hash, agent_port=agent.getsockname()[1])
        ports = free_ports()
        apis = {node: next(ports) for node in NODES}
        config += "".join(NODE.format(node=node, api=apis[node], peer=next(ports)) for node in NODES)
        (folder / "cluster.toml").write_text(config + sections)

        log = folder / "nodes.log"
        output = stack.enter_context(log.open("a"))
        processes = []
        for node in NODES:
            command = [os.environ["ACCORD"], "serve", "--config", "cluster.toml", "--node", str(node)]
            process = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=output, stderr=output))
            stack.callback(process.kill)
            processes.append(process)

        urls = [f"http://127.0.0.1:{port}" for port in apis.values()]
        deadline = time.monotonic() + READY_S_MAX
        while not all(map(is_ready, urls)):
            assert_alive(processes, log)
            assert time.monotonic() < deadline, f"the nodes are not ready:\n{log.read_text()}"
            time.sleep(0.1)
        yield urls[0]
        assert_alive(processes, log)


def post(url, **body):
    return send("POST", url, body)


def send(method, url, body):
    return requests.request(method, url, json=body, headers={"Authorization": f"Bearer {KEY}"}, timeout=60)


def free_ports():
    """Reserves ports until this process ends, by the rule of jepsen-tests/src/cluster/ports.rs."""
    for port in random.sample(range(12_000, 20_000), 1_000):
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as reservation:
            reservation.bind(("127.0.0.1", port))
            socket.create_server(("127.0.0.1", port)).close()
            reservation.detach()
            yield port


def is_ready(url):
    try:
        return requests.get(f"{url}/readyz", timeout=5).ok
    except requests.RequestException:
        return False


def assert_alive(processes, log):
    assert all(process.poll() is None for process in processes), f"a node has ended:\n{log.read_text()}"
