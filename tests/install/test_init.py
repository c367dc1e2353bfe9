"""`accord init --hosts`."""

import tomllib
from pathlib import Path

import pytest

from support import attempt, program, run


def files(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def test_a_folder_holds_only_its_own_keys(tmp_path: Path) -> None:
    run(program(), "init", "--hosts", "A.example., 192.0.2.1,[2001:db8::1]", cwd=tmp_path)
    out = tmp_path / "cluster"
    folders = ["a.example", "192.0.2.1", "2001_db8__1"]
    assert {path.name for path in out.iterdir()} == {"ca.key", "ca.pem", *folders}
    assert (out / "ca.key").stat().st_mode & 0o077 == 0
    for node, name in enumerate(folders, 1):
        secrets = {"token.secret", f"node-{node}.key"}
        public = {"cluster.toml", "node.env", "ca.pem", f"node-{node}.pem"}
        assert {path.name for path in (out / name).iterdir()} == secrets | public
        assert all((out / name / file).stat().st_mode & 0o077 == 0 for file in secrets)
    config = tomllib.loads((out / folders[0] / "cluster.toml").read_text())
    peers = [node["peer"] for node in config["node"]]
    assert peers == ["a.example:9081", "192.0.2.1:9081", "[2001:db8::1]:9081"]


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (["--hosts", "a,b,A"], "twice"),
        (["--hosts", "localhost,127.0.0.1"], "twice"),
        (["--hosts", "::ffff:10.0.0.1,10.0.0.1"], "twice"),
        (["--hosts", "a,localhost,c"], "loopback"),
        (["--hosts", "a", "--config", "my.toml"], "--out"),
        (["--hosts", "a,,b"], "host name"),
        (["--hosts", ""], "host name"),
        (["--hosts", "a:8081"], "--api-port"),
        (["--hosts", "https://a"], "only a host name"),
        (["--hosts", "../a"], "only a host name"),
        (["--hosts", ".."], "host name"),
        (["--hosts", 'a"b'], "host name"),
        (["--hosts", "10.0.0.256"], "host name"),
        (["--hosts", "0.0.0.0"], "one machine"),
        (["--hosts", "a,ca.pem"], "cannot create"),
        (["--hosts", ",".join(f"n{i}" for i in range(65))], "64"),
        (["--hosts", "a", "--name", "two words"], "cluster.name"),
        (["--hosts", "a", "--peer-port", "8081"], "peer"),
        (["--hosts", "a", "--api-port", "0"], "port"),
        (["--out", "somewhere"], "--hosts"),
    ],
)
def test_bad_input_writes_nothing(tmp_path: Path, arguments: list[str], cause: str) -> None:
    done = attempt(program(), "init", *arguments, cwd=tmp_path)
    assert done.returncode != 0
    assert cause in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_second_run_changes_nothing(tmp_path: Path) -> None:
    run(program(), "init", "--hosts", "a,b,c", cwd=tmp_path)
    before = files(tmp_path)
    again = attempt(program(), "init", "--hosts", "d,e,f", cwd=tmp_path)
    assert again.returncode == 1
    assert "exists" in again.stderr
    assert files(tmp_path) == before


def test_a_joining_node_gets_only_the_shared_secrets(tmp_path: Path) -> None:
    run(program(), "init", "--hosts", "a,b,c", "--peer-port", 70, "--data-dir", "x", cwd=tmp_path)
    old, new = tmp_path / "cluster/a", tmp_path / "cluster/d"
    options = ["--config", "../a/cluster.toml", "--out", ".."]
    run(program(), "init", "--hosts", "d", "--join", 7, *options, cwd=old)
    shared = {"cluster.toml", "ca.pem", "token.secret"}
    assert {path.name for path in new.iterdir()} == shared | {
        "node.env",
        "node-7.pem",
        "node-7.key",
    }
    assert all((old / name).read_text() == (new / name).read_text() for name in shared)
    inherited = 'peer = "d:70"\ndata_dir = "${ACCORD_CONFIG_DIR}/x/node-7"'
    assert inherited in (new / "cluster.toml").read_text()
    assert (new / "token.secret").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("--hosts d,e --join 4", "one machine"),
        ("--hosts d --join 2", "already has node 2"),
        ("--hosts b --join 2", "exists"),
        ("--hosts b --join 4", "b:"),
        ("--hosts d --join 4 --out .", "no ca.key"),
        ("--hosts d --join 4 --out other", "does not trust"),
        ("--hosts d --join 4 --config cluster.toml", "needs --config"),
        ("--hosts d --join 4 --config cluster/c/cluster.toml", "token.secret"),
    ],
)
def test_a_failed_join_changes_nothing(tmp_path: Path, arguments: str, cause: str) -> None:
    for out in ["cluster", "other"]:
        run(program(), "init", "--hosts", "a,b,c", "--out", out, cwd=tmp_path)
    (tmp_path / "cluster/c/token.secret").unlink()
    before, env = files(tmp_path), {"ACCORD_CONFIG": "cluster/a/cluster.toml"}
    done = attempt(program(), "init", *arguments.split(), cwd=tmp_path, env=env)
    assert done.returncode == 1
    assert cause in done.stderr
    assert files(tmp_path) == before
