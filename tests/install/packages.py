"""The output of `make dist`, in the folder $DIST. `make test-dist` runs these tests, as root."""

import gzip
import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import (
    ROOT,
    Chat,
    Command,
    Word,
    attempt,
    free_ports,
    inside,
    mounted,
    namespace,
    need,
    run,
    running,
)

pytestmark = pytest.mark.timeout(1800)

DIST = ROOT / os.environ["DIST"]
URLS = "127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083"


def artifact(pattern: str) -> Path:
    names = [line.split()[1] for line in (DIST / "SHA256SUMS").read_text().splitlines()]
    [name] = [name for name in names if Path(name).match(pattern)]
    return DIST / name


def chroot(root: Path, user: str = "0:0") -> list[Word]:
    mounts = mounted(("rw", "/proc", root / "proc"))
    return [*mounts, "chroot", f"--userspec={user}", root]


def run_readme_chat(accord: Command, data: str) -> None:
    """Starts `accord dev` in a private network, and runs the README's quick start against it."""
    need("curl")
    quick_start = (ROOT / "README.md").read_text().split("### Post and subscribe with curl")[1]
    subscribe, post = re.findall(r"```sh\n(.*?)```", quick_start, re.DOTALL)[:2]
    with (
        namespace() as holder,
        running(*inside(holder), *accord, "dev", "--data-dir", data) as cluster,
    ):
        chat = Chat([*inside(holder), *accord], {"ACCORD_URLS": URLS})
        chat.wait_until_healthy()
        # The script ends when the stream has the message. A stream begins with the next message.
        script = f"""
            cd "$(mktemp -d)"; trap 'kill $!; rm -r "$PWD"' EXIT
            {subscribe.replace(" &", " >stream &")}
            until [ -s stream ]; do sleep 0.1; done
            {post}
            until grep -q Hello stream; do sleep 0.1; done
        """
        history = run(*inside(holder), "timeout", "90", "bash", "-ec", script)
        assert history.count('"message":"Hello"') == 2
        cluster.terminate()
        assert cluster.wait() == 0


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    prefix = tmp_path_factory.mktemp("prefix")
    run("tar", "-xf", artifact("*-linux-*.tar.gz"), "--strip-components=1", "-C", prefix)
    return prefix


def test_the_checksums_match() -> None:
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=DIST).count(": OK") == 7


def test_the_notices_cover_what_is_linked() -> None:
    notices = artifact("THIRD-PARTY-NOTICES.txt").read_text()
    embedded = {path.parent.name for path in (ROOT / "web/vendor").glob("*/*.js")}
    for name in ["tokio", "openraft", "ring", "librocksdb-sys", "tikv-jemalloc-sys", *embedded]:
        assert re.search(rf"^{name} ", notices, re.MULTILINE), name
    for owner in ["The LevelDB Authors", "Jason Evans", "Yann Collet"]:
        assert owner in notices


def test_the_tarball_has_a_stripped_program(unpacked: Path) -> None:
    assert ".symtab" not in run("readelf", "--sections", unpacked / "bin/accord")
    page = run("man", "--local-file", unpacked / "share/man/man1/accord-serve.1")
    assert re.search(r"accord +serve .*--config", page)
    unit = (unpacked / "lib/systemd/system/accord.service").read_text()
    assert "ExecStart=/usr/local/bin/accord " in unit
    assert "ExecReload=/usr/local/bin/accord " in unit


def test_lintian_accepts_the_package() -> None:
    need("lintian")
    run("lintian", "--fail-on", "error,warning", artifact("*.deb"))


def test_the_package_works_in_a_clean_root(tmp_path: Path) -> None:
    need("debootstrap", root=True)
    root = tmp_path / "root"
    release = dict(re.findall(r"(\w+)=(.*)", Path("/etc/os-release").read_text()))
    # debootstrap mounts /proc in the root. The private mount namespace keeps that from staying.
    options = ["--variant=minbase", "--include=systemd"]
    run("unshare", "--mount", "debootstrap", *options, release["VERSION_CODENAME"], root)
    shutil.copy(artifact("*.deb"), root / "accord.deb")
    as_root, as_service = chroot(root), chroot(root, "accord:accord")
    run(*as_root, "dpkg", "--install", "/accord.deb")

    units = ["accord.service", "accord-backup.service", "accord-backup.timer"]
    verified = attempt(*as_root, "systemd-analyze", "verify", "--man=no", *units)
    assert (verified.returncode, verified.stdout, verified.stderr) == (0, "", "")
    for unit in units[:2]:
        run(*as_root, "systemd-analyze", "security", "--offline=yes", "--threshold=20", unit)
    assert not list((root / "etc/systemd").rglob("accord*")), "nothing is enabled"
    assert b".TH accord" in gzip.decompress((root / "usr/share/man/man1/accord.1.gz").read_bytes())
    assert (root / "usr/share/bash-completion/completions/accord").is_file()

    # The steps of docs/operate/install.md, for one machine.
    run(*as_root, "accord", "init", "--hosts", "127.0.0.1", "--out", "/root/cluster")
    run(*as_root, "sh", "-c", "install -g accord -m 640 -t /etc/accord /root/cluster/127.0.0.1/*")
    run(*as_service, "accord", "check", "--strict")

    def started_by(unit: str) -> list[str]:
        text = (root / "lib/systemd/system" / unit).read_text()
        variables = " ".join(re.findall(r"^Environment=(.*)", text, re.MULTILINE)).split()
        variables += (root / "etc/accord/node.env").read_text().split()
        [command] = re.findall(r"^ExecStart=(.*)", text, re.MULTILINE)
        return ["env", *variables, *command.split()]

    with namespace() as holder:
        service = [*inside(holder), *as_service]
        token = run(*as_service, "accord", "token", "--user", "ada", "--allow", "manage")
        env = {"ACCORD_URLS": "https://127.0.0.1:8081", "ACCORD_CA_FILE": "/etc/accord/ca.pem"}
        chat = Chat([*service, "accord"], env | {"ACCORD_TOKEN": token})
        with running(*service, *started_by("accord.service")):
            chat.wait_until_healthy()
            chat.create()
            chat.send("Hello")
            run(*service, *started_by("accord-backup.service"))
    run(*as_service, "accord", "backup", "verify", "/var/backups/accord")

    run_readme_chat([*as_service, "accord"], "/var/lib/accord/dev")

    def kept() -> dict[Path, int]:
        folders = ["etc/accord", "var/lib/accord", "var/backups/accord"]
        return {path: path.stat().st_size for name in folders for path in (root / name).rglob("*")}

    before = kept()
    assert root / "var/lib/accord/node-1/db" in before
    for action in [["--install", "/accord.deb"], ["--remove", "accord"], ["--purge", "accord"]]:
        run(*as_root, "dpkg", *action)
        assert kept() == before, action
    assert not (root / "usr/bin/accord").exists()
    shutil.rmtree(root)


def test_the_image_runs_without_root(tmp_path: Path) -> None:
    need("umoci", "skopeo", root=True)
    archive, bundle = artifact("*.oci.tar"), tmp_path / "bundle"
    for transport in ["oci-archive", "docker-archive"]:
        run("skopeo", "copy", f"{transport}:{archive}", f"oci:{tmp_path}/image:{transport}")
    run("umoci", "unpack", "--image", f"{tmp_path}/image:oci-archive", bundle)
    process = json.loads((bundle / "config.json").read_text())["process"]
    uid, gid = process["user"]["uid"], process["user"]["gid"]
    assert uid != 0
    accord = [*chroot(bundle / "rootfs", f"{uid}:{gid}"), process["args"][0]]
    run_readme_chat(accord, f"{process['cwd']}/dev")
    assert (bundle / "rootfs/var/lib/accord/dev/node-1").stat().st_uid == uid


@pytest.fixture
def node_url(unpacked: Path, tmp_path: Path) -> Iterator[str]:
    api, peer = free_ports(2)
    accord, url = unpacked / "bin/accord", f"http://127.0.0.1:{api}"
    with running(accord, "dev", "--nodes", 1, "--api-port", api, "--peer-port", peer, cwd=tmp_path):
        Chat([accord], {"ACCORD_URLS": url}).wait_until_healthy()
        yield url


def test_the_npm_package_works_outside_the_checkout(tmp_path: Path, node_url: str) -> None:
    manifest = json.loads((ROOT / "clients/js/package.json").read_text())
    peers = [f"{name}@{manifest['devDependencies'][name]}" for name in manifest["peerDependencies"]]
    script = f"""
        import {{ Accord }} from "accord-client";
        const accord = new Accord(["{node_url}"], {{ username: "ada" }});
        const server = await accord.createServer("Sample");
        const {{ id }} = await accord.createChannel(server.id, "general");
        console.log((await accord.channel(server.id, id).send("Hello")).seq);
        process.exit();
    """
    (tmp_path / "package.json").write_text("{}")
    install = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund"]
    node = ["node", "--experimental-websocket", "--input-type=module"]
    run(*install, artifact("*.tgz"), cwd=tmp_path)
    assert run(*node, text=script, cwd=tmp_path).strip() == "1"

    run(*install, *peers, cwd=tmp_path)
    for entry, files in manifest["exports"].items():
        run(*node, text=f'import "accord-client{entry[1:]}";', cwd=tmp_path)
        assert (tmp_path / "node_modules/accord-client" / files["types"]).is_file()


def test_the_wheel_works_outside_the_checkout(tmp_path: Path, node_url: str) -> None:
    script = f"""if True:
        from accord_client import Accord
        with Accord("{node_url}", username="ada") as accord:
            general = accord.channel("Sample", "general", create=True)
            general.send("Hello")
            print([message.message for message in general.history()])
    """
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    run(tmp_path / "venv/bin/pip", "install", artifact("*.whl"))
    assert run(tmp_path / "venv/bin/python", "-Ic", script, cwd=tmp_path).strip() == "['Hello']"
