"""Random requests from the description, valid and invalid, find no fault in a real cluster.

A seed does not repeat all requests, so this test runs only with ACCORD_SOAK_SEED. Reproduce a failure with
the request that schemathesis prints.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import cluster
from description import FILE, OPERATIONS

HERE = Path(__file__).parent
RUN_S_MAX = 900
DAY_MS = 86_400_000
# Only their refusals are tried: sockets need an upgrade, a removal a fourth node, the others `accord dev`.
NEVER_SUCCEED = {
    "removeNode",
    "connect",
    "connectChannel",
    "killNode",
    "startNode",
    "addDevNode",
    "removeDevNode",
}


def test_schemathesis_finds_nothing(tmp_path):
    seed = os.environ["ACCORD_SOAK_SEED"]
    with cluster.running(tmp_path) as url:
        (tmp_path / "ids.json").write_text(json.dumps(populate(url)))
        program = Path(sys.executable).with_name("schemathesis")
        command = [program, "--config-file", HERE / "schemathesis.toml", "run", FILE]
        command += ["--url", url, "--seed", seed, "--header", f"Authorization: Bearer {cluster.KEY}"]
        environment = os.environ | {"PYTHONPATH": str(HERE), "SCHEMATHESIS_HOOKS": "hooks"}
        environment["OPENAPI_TEST_KEY"] = cluster.KEY
        status = subprocess.call(command, cwd=tmp_path, env=environment, timeout=RUN_S_MAX)
    assert status == 0, f"again: ACCORD_SOAK_SEED={seed} tests/openapi/check -k schemathesis"

    # A run that met only 401 or 404 would find nothing either.
    succeeded = set((tmp_path / "succeeded.txt").read_text().splitlines())
    others = {it["operationId"] for route, it in OPERATIONS.items() if " ".join(route) not in succeeded}
    assert others == NEVER_SUCCEED


def populate(url):
    """Creates one of everything. Gives their ids by the word before them in a path."""

    def create(path, **body):
        response = cluster.post(url + path, **body)
        assert response.ok, response.text
        return response

    server = create("/api/servers", name="Sample server").json()["id"]
    channel = create(f"/api/servers/{server}/channels", name="general").json()["id"]
    messages = f"/api/servers/{server}/channels/{channel}/messages"
    tomorrow = int(time.time() * 1000) + DAY_MS
    root = create(messages, username="ada", message="Hello", data={"kind": "greeting"})
    create(messages, username="ada", message="Hello again", thread=root.json()["seq"])
    scheduled = create(messages, username="ada", message="Good morning", deliver_at=tomorrow)
    agent = cluster.send("PUT", f"{url}/api/servers/{server}/agents/server-worker", {"kind": "worker"})
    assert agent.ok, agent.text
    for scope in ("/api", f"/api/servers/{server}"):
        subscription = cluster.send("PUT", f"{url}{scope}/subscriptions/shared", {"from": "start"})
        assert subscription.ok, subscription.text
    deletion = cluster.send("DELETE", f"{url}/api/users/departed", {})
    assert deletion.ok, deletion.text
    return {
        "users": "departed",
        "subscriptions": "shared",
        "agents": agent.json()["name"],
        "code": create(f"/api/servers/{server}/invites").json()["code"],
        "servers": server,
        "channels": channel,
        "messages": root.json()["seq"],
        "era": root.headers["Accord-Era"],
        "jobs": create(messages, username="ada", message="/away hello").json()["id"],
        "scheduled": scheduled.json()["id"],
    }
