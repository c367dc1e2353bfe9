"""Machines on which the manual's commands run as written.

Each is a root shell with its own network, /etc and /var. The package's files are in /var/opt.
"""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support import ROOT, Command, mounted, program, until

SETUP = """
    chmod -R a+rX /etc /var/opt/systemd
    chmod 755 /var /var/* /var/opt/bin
    install -D /var/opt/systemd/backup /var/opt/libexec/accord/backup
    install -d -g accord -m 750 /etc/accord
    install -d -o accord -g accord -m 700 /var/lib/accord{,-backup} /var/backups/accord
    cd /var/home
"""


class Machine:
    def __init__(
        self, root: Path, network: Command, shell: subprocess.Popen[str], keys: int
    ) -> None:
        self.root, self.network, self.shell, self.keys = root, network, shell, keys
        self.home, self.output = root / "var/home", root / "var/output"

    def attempt(self, script: str) -> bool:
        """Runs a script in the shell, and returns whether all its commands succeeded."""
        assert self.shell.stdin
        assert self.shell.stdout
        (self.root / "var/script").write_text(script)
        line = "failed=0; . /var/script <&$TERMINAL &>/var/output; echo $failed"
        print(line, file=self.shell.stdin, flush=True)
        return int(self.shell.stdout.readline()) == 0

    def run(self, script: str, answer: str = "") -> str:
        """Runs a script that must succeed, types `answer` at its prompt, and returns its output."""
        os.write(self.keys, answer.encode())
        assert self.attempt(script), f"{self.root.name}:\n{script}\n{self.output.read_text()}"
        return self.output.read_text()

    def wait_for(self, script: str) -> None:
        until(f"this succeeds on {self.root.name}: {script}", lambda: self.attempt(script))


@contextlib.contextmanager
def machine(root: Path, network: Command, hosts: dict[str, str]) -> Iterator[Machine]:
    """Starts the machine named like the folder `root`. `hosts` maps names to addresses."""
    write_files(root, hosts)
    mounts = mounted(
        ("rw", root / "etc", "/etc"),
        ("rw", root / "var", "/var"),
        ("ro", program(), "/var/opt/bin/accord"),
    )
    keys, terminal = os.openpty()
    with subprocess.Popen(
        list(map(str, [*network, *mounts, "bash"])),
        env={"PATH": f"/var/opt/bin:{os.environ['PATH']}", "TERMINAL": str(terminal)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        pass_fds=[terminal],
        start_new_session=True,
        umask=0o022,
    ) as shell:
        started = Machine(root, network, shell, keys)
        try:
            started.run(Path(__file__).with_name("machine.sh").read_text() + SETUP)
            yield started
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
            os.close(keys)
            os.close(terminal)
            for log in [*root.glob("var/log/*.log"), *root.glob("var/output")]:
                print(f"==> {log}", *log.read_text().splitlines()[-20:], sep="\n")


def write_files(root: Path, hosts: dict[str, str]) -> None:
    for folder in ["etc", "var/backups", "var/home", "var/lib", "var/log", "var/opt/bin"]:
        (root / folder).mkdir(parents=True)
    # Debian resolves a machine's own name to 127.0.1.1.
    hosts = hosts | {"localhost": "127.0.0.1", root.name: "127.0.1.1"}
    for file, text in {
        "etc/hosts": "".join(f"{address} {name}\n" for name, address in hosts.items()),
        "etc/nsswitch.conf": "hosts: files\n",
        "etc/passwd": "root:x:0:0::/:/bin/sh\naccord:x:990:990::/:/bin/sh\n",
        "etc/group": "root:x:0:\naccord:x:990:\n",
        "var/opt/bin/accord": "",
    }.items():
        (root / file).write_text(text)
    shutil.copy("/etc/ld.so.cache", root / "etc")
    shutil.copytree(ROOT / "packaging/systemd", root / "var/opt/systemd")
