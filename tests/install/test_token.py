"""`accord token` with the configuration of `accord dev`."""

import json
import urllib.request
from pathlib import Path

from support import Chat, attempt, free_ports, program, run, running

TOKEN = ["token", "--user", "ada", "--allow", "manage"]


def test_the_token_works_in_the_local_cluster(tmp_path: Path) -> None:
    api, peer = map(str, free_ports(2))
    dev = [str(program()), "dev", "--nodes", "1", "--api-port", api, "--peer-port", peer]
    chat = Chat([program()], {"ACCORD_URLS": f"127.0.0.1:{api}"})
    # A checkout has this example, which has no secret, beside data/dev.
    run(program(), "init", cwd=tmp_path)
    example = (tmp_path / "cluster.toml").read_text()
    with running(*dev, cwd=tmp_path) as cluster:
        chat.wait_until_healthy()
        first = attempt(program(), *TOKEN, cwd=tmp_path)
        assert first.returncode == 0
        assert "restart" in first.stderr
        cluster.terminate()
        cluster.wait()
    assert (tmp_path / "cluster.toml").read_text() == example

    (tmp_path / "cluster.toml").unlink()
    with running(*dev, cwd=tmp_path):
        chat.wait_until_healthy()
        second = attempt(program(), *TOKEN, cwd=tmp_path)
        assert second.stderr == ""
        for token in [first.stdout, second.stdout]:
            # Listing grants always needs a token.
            headers = {"Authorization": f"Bearer {token.strip()}"}
            request = urllib.request.Request(f"http://127.0.0.1:{api}/api/grants", headers=headers)
            assert json.load(urllib.request.urlopen(request)) == []
        chat.create()
        run(program(), "check", cwd=tmp_path)


def test_other_configurations_are_not_edited(tmp_path: Path) -> None:
    run(program(), "init", cwd=tmp_path)
    before = (tmp_path / "cluster.toml").read_text()
    done = attempt(program(), *TOKEN, cwd=tmp_path)
    assert done.returncode == 1
    assert "hmac_secret_file" in done.stderr
    assert (tmp_path / "cluster.toml").read_text() == before


def test_a_local_file_with_a_secret_takes_precedence(tmp_path: Path) -> None:
    run(program(), "init", "--hosts", "a", cwd=tmp_path)
    folder = tmp_path / "cluster" / "a"
    (folder / "data/dev").mkdir(parents=True)
    (folder / "data/dev/cluster.toml").write_text("not a configuration")
    run(program(), *TOKEN, cwd=folder)
