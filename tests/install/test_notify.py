"""The notifications that a node sends to systemd."""

import contextlib
import os
import socket
import subprocess
import urllib.request
from pathlib import Path

import pytest

from support import SOON_S, free_ports, program, running


@pytest.mark.parametrize("is_abstract", [False, True])
def test_a_node_reports_its_state(tmp_path: Path, is_abstract: bool) -> None:
    ports = free_ports(4)
    (tmp_path / "cluster.toml").write_text(
        '[auth]\nanonymous = "write"\nanonymous_manage = true\n'
        + "".join(
            f'[[node]]\nid = {node + 1}\ndata_dir = "node-{node + 1}"\n'
            f'api = "127.0.0.1:{ports[node]}"\npeer = "127.0.0.1:{ports[node + 2]}"\n'
            for node in range(2)
        )
    )
    name = f"@accord-test-{os.getpid()}" if is_abstract else str(tmp_path / "notify")
    with contextlib.ExitStack() as stack:
        manager = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind(name.replace("@", "\0"))
        manager.settimeout(SOON_S)

        def receive_until(wanted: str) -> list[str]:
            lines: list[str] = []
            while wanted not in lines:
                lines += manager.recv(4096).decode().splitlines()
            return lines

        env = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "400000"}
        node = stack.enter_context(running(program(), "serve", "--node", 1, cwd=tmp_path, env=env))
        alone = receive_until("WATCHDOG=1") + receive_until("WATCHDOG=1")
        assert any(line.startswith("STATUS=Not ready: ") for line in alone)
        assert "READY=1" not in alone

        stack.enter_context(running(program(), "serve", "--node", 2, cwd=tmp_path))
        receive_until("READY=1")
        assert urllib.request.urlopen(f"http://127.0.0.1:{ports[0]}/readyz").status == 200
        receive_until("WATCHDOG=1")

        drain = [str(program()), "cluster", "drain", "1", "--urls", f"127.0.0.1:{ports[1]}"]
        subprocess.run(drain, check=True, timeout=SOON_S)
        receive_until("STATUS=Not ready: this node is draining")

        node.terminate()
        receive_until("STOPPING=1")
        assert node.wait() == 0

        # A drained node is not ready, but `systemctl start` must return.
        stack.enter_context(running(program(), "serve", "--node", 1, cwd=tmp_path, env=env))
        assert receive_until("READY=1")[-1] == "STATUS=Not ready: this node is draining"
