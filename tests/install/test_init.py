"""`accord init --hosts`."""

import contextlib
import shutil
import tomllib
from pathlib import Path

import pytest

from support import Chat, Word, attempt, mounted, network, program, run, running


def test_the_folders_form_a_cluster_that_survives_a_kill(tmp_path: Path) -> None:
    hosts, addresses = ["a", "b.example", "10.0.0.3"], ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    run(program(), "init", "--hosts", ",".join(hosts), "--data-dir", "data", cwd=tmp_path)
    for host in hosts:
        shutil.move(tmp_path / "cluster" / host, tmp_path / "machines" / host)

    def resolver(own: str) -> list[Word]:
        # Debian resolves a machine's own name to 127.0.1.1.
        names = zip(hosts[:2], addresses, strict=False)
        file = tmp_path / f"hosts-{own}"
        file.write_text("".join(f"{'127.0.1.1' if n == own else a} {n}\n" for n, a in names))
        return mounted(("ro", file, "/etc/hosts"))

    with network(addresses) as (client, machines), contextlib.ExitStack() as stack:
        folders = [tmp_path / "machines" / host for host in hosts]
        accords = [[*at, *resolver(h), program()] for at, h in zip(machines, hosts, strict=True)]

        def serve(index: int) -> contextlib.AbstractContextManager[object]:
            return running(*accords[index], "serve", "--node", index + 1, cwd=folders[index])

        for accord, folder in zip(accords, folders, strict=True):
            run(*accord, "check", "--strict", cwd=folder)
        stack.enter_context(serve(1))
        stack.enter_context(serve(2))
        env = dict(line.split("=") for line in (folders[0] / "node.env").read_text().split())
        env["ACCORD_CA_FILE"] = str(tmp_path / "cluster" / "ca.pem")
        token = run(program(), "token", "--user", "ada", "--allow", "manage", cwd=folders[2])
        chat = Chat([*client, *resolver("client"), program()], env | {"ACCORD_TOKEN": token})
        urls = env["ACCORD_URLS"].split(",")

        with serve(0):
            chat.wait_until_healthy()
            chat.create()
            chat.send("before")
            assert attempt(*chat.accord, "servers", env=env).returncode == 4, "needs a token"
            assert attempt(*chat.accord, "servers", "--urls", "a:8081", env=chat.env).returncode
            run(*accords[0], "check", "--strict", cwd=folders[0])
        chat.send("during")
        with serve(0):
            chat.wait_until_healthy()
            for url in urls:
                assert chat.read(url) == ["before", "during"]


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


def test_certificates_can_be_renewed_from_the_output(tmp_path: Path) -> None:
    hosts = "127.0.0.1,127.0.0.2,127.0.0.3"
    run(program(), "init", "--hosts", hosts, "--out", ".", "--data-dir", "data", cwd=tmp_path)
    config = "127.0.0.2/cluster.toml"
    assert run(program(), "cert", "new", "--config", config, "--out", ".", cwd=tmp_path) == ""
    for name in ["node-2.pem", "node-2.key"]:
        (tmp_path / name).replace(tmp_path / "127.0.0.2" / name)
    run(program(), "check", "--strict", "--config", config, cwd=tmp_path)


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
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    run(program(), "init", "--hosts", "a,b,c", cwd=tmp_path)
    before = files()
    again = attempt(program(), "init", "--hosts", "d,e,f", cwd=tmp_path)
    assert again.returncode == 1
    assert "exists" in again.stderr
    assert files() == before
