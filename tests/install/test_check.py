"""`accord check`."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from support import attempt, program, run


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    hosts = "127.0.0.1,127.0.0.2,127.0.0.3"
    run(program(), "init", "--hosts", hosts, "--data-dir", "data", cwd=tmp_path)
    return tmp_path / "cluster" / "127.0.0.1"


def replace(folder: Path, old: str, new: str) -> None:
    text = (folder / "cluster.toml").read_text()
    assert old in text
    (folder / "cluster.toml").write_text(text.replace(old, new, 1))


def add(folder: Path, section: str) -> None:
    replace(folder, "[tls]", f"{section}\n[tls]")


def use_other_certificate(folder: Path, *extensions: str) -> None:
    for extension in extensions:
        shutil.copy(folder / f"../127.0.0.2/node-2.{extension}", folder / f"node-1.{extension}")


def occupy_store(folder: Path) -> None:
    (folder / "data/node-1/db").mkdir(parents=True)
    (folder / "data/node-1/db/notes.txt").touch()


AGENT = '[[agent]]\nname = "hook"\nkind = "webhook"\nurl = "http://127.0.0.1:1"\nsecret_file = "x"'
FAULTS: dict[str, Callable[[Path], object]] = {
    "unknown field": lambda folder: replace(folder, "[limits]", "[limits]\nsocket_max = 1"),
    "cluster.replication": lambda folder: replace(folder, "name =", "replication = 5\nname ="),
    "token.secret does not exist": lambda folder: (folder / "token.secret").unlink(),
    "32 bytes": lambda folder: (folder / "token.secret").write_text("short"),
    "node-1.key": lambda folder: (folder / "node-1.key").unlink(),
    "ca.pem": lambda folder: (folder / "ca.pem").write_text("nothing"),
    "cannot be used with the first": lambda folder: use_other_certificate(folder, "key"),
    'agent "hook"': lambda folder: add(folder, AGENT),
    "audit.file": lambda folder: add(folder, '[audit]\nfile = "missing/audit.log"'),
    "not part of an Accord store": occupy_store,
    "Not a directory": lambda folder: (folder / "data").touch(),
}


@pytest.mark.parametrize("cause", FAULTS)
def test_check_and_serve_report_the_same_fault(folder: Path, cause: str) -> None:
    FAULTS[cause](folder)
    # `serve` opens the store after it has bound its ports, which other programs may be using.
    needs_ports = cause in ("not part of an Accord store", "Not a directory")
    for command in [["check"]] if needs_ports else [["check"], ["serve", "--node", "1"]]:
        done = attempt(program(), *command, cwd=folder)
        assert done.returncode == 1
        assert cause in done.stderr


def test_all_faults_are_reported_at_once(folder: Path) -> None:
    causes = ["32 bytes", "node-1.key", "audit.file"]
    for cause in causes:
        FAULTS[cause](folder)
    error = attempt(program(), "check", cwd=folder).stderr
    assert all(cause in error for cause in [*causes, "3 errors"]), error


def test_a_certificate_for_another_host_is_an_error(folder: Path) -> None:
    replace(folder, "127.0.0.1:9081", "127.0.0.9:9081")
    done = attempt(program(), "check", cwd=folder)
    assert done.returncode == 1
    assert "other nodes would reject" in done.stderr


def test_a_check_writes_nothing(folder: Path) -> None:
    add(folder, '[audit]\nfile = "audit.log"')
    before = set(folder.rglob("*"))
    assert "no errors, no warnings" in run(program(), "check", cwd=folder)
    assert set(folder.rglob("*")) == before


WARNINGS: dict[str, Callable[[Path], object]] = {
    "all users may read": lambda folder: (folder / "token.secret").chmod(0o644),
    "not an address of this machine": lambda f: replace(f, "127.0.0.1:8081", "192.0.2.1:8081"),
    "a public one in [tls.public]": lambda f: replace(f, "127.0.0.1:8081", "127.0.0.9:8081"),
    "DNS rebinding": lambda folder: replace(folder, 'anonymous = "none"', 'anonymous = "read"'),
    "allow_plain": lambda folder: replace(folder, "[tls.peer]", "[tls.peer]\nallow_plain = true"),
}


@pytest.mark.parametrize("cause", WARNINGS)
def test_a_warning_fails_only_a_strict_check(folder: Path, cause: str) -> None:
    WARNINGS[cause](folder)
    for arguments, code in [([], 0), (["--strict"], 1)]:
        done = attempt(program(), "check", *arguments, cwd=folder)
        assert done.returncode == code
        assert cause in done.stderr


def test_without_a_node_all_nodes_are_checked(folder: Path, tmp_path: Path) -> None:
    (folder / "node.env").unlink()
    error = attempt(program(), "check", cwd=folder).stderr
    assert all(part in error for part in ["node-2.pem", "node-3.pem", "--node"]), error
    run(program(), "check", "--node", 1, cwd=folder)

    run(program(), "init", cwd=tmp_path)
    run(program(), "check", "--strict", cwd=tmp_path)
