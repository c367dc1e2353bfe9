"""The mirror ends up equal to fresh reads, although it and a node are killed."""

import os
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from accord_client import Accord, Retention
from support import ANONYMOUS_MANAGE, Cluster

HERE = Path(__file__).parent
WAIT_S_MAX = 120

os.environ["no_proxy"] = "127.0.0.1"


class Mirror:
    def __init__(self, cluster):
        self.file = cluster.folder / "mirror.db"
        self._environment = os.environ | {"ACCORD_URLS": ",".join(cluster.urls)}
        self._environment.pop("ACCORD_TOKEN", None)
        self.start()

    def start(self):
        command = [sys.executable, HERE / "mirror.py", self.file]
        self.process = subprocess.Popen(command, env=self._environment)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def rows(self):
        with closing(sqlite3.connect(self.file)) as db, suppress(sqlite3.OperationalError):
            return set(db.execute("SELECT channel, seq, username, text FROM messages"))

    def wait_until_equal(self, accord):
        deadline = time.monotonic() + WAIT_S_MAX
        while self.rows() != read_all(accord) and time.monotonic() < deadline:
            assert self.process.poll() is None
            time.sleep(0.1)
        assert self.rows() == read_all(accord)

    def search(self, *words):
        command = [sys.executable, HERE / "search.py", self.file, *words]
        lines = subprocess.check_output(command, text=True).splitlines()
        return [line.partition(": ")[2] for line in lines]


def read_all(accord):
    return {
        (channel.id, message.seq, message.username, message.message)
        for server in accord.servers()
        for channel in accord.channels(server.id)
        for message in accord.channel(server.id, channel.id).history(limit=1000)
        if not message.deleted
    }


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, ANONYMOUS_MANAGE) as cluster:
        yield cluster


@pytest.fixture
def accord(cluster):
    with Accord(cluster.urls, username="ada", timeout=WAIT_S_MAX) as accord:
        yield accord


@pytest.fixture
def mirror(cluster):
    mirror = Mirror(cluster)
    yield mirror
    mirror.kill()


def write(channel, label):
    """Posts three messages. One is edited, one deleted and one streamed."""
    edited, deleted = channel.send_many([f"draft {label}", f"secret {label}"])
    with channel.stream() as stream:
        for token in ("stream", "ed ", label):
            stream.write(token)
            stream.flush()
    channel.edit(edited.seq, f"final {label}")
    channel.delete(deleted.seq)


def trim(accord, channel):
    accord.update_channel(channel.server_id, channel.id, retention=Retention(max_messages=1))
    while len(channel.history()) > 1:
        time.sleep(0.05)


def test_the_index_follows_all_changes_through_crashes(cluster, accord, mirror):
    channels = [accord.channel("Tests", f"room {n}", create=True) for n in range(4)]
    kept, trimmed, overtaken, deleted = channels
    for channel in channels:
        write(channel, "early")
    with kept.stream() as stream:
        stream.write("Lunch at the ")
        stream.flush()
        mirror.wait_until_equal(accord)
        trim(accord, trimmed)
        mirror.wait_until_equal(accord)
        # These change messages that the index already has.
        kept.edit(1, "revised early")
        kept.delete(3)
        stream.write("café?")
    mirror.kill()

    write(overtaken, "missed")
    trim(accord, overtaken)
    accord.delete_channel(deleted.server_id, deleted.id)
    write(kept, "unseen")
    mirror.start()
    write(kept, "late")
    cluster.kill(1)
    write(accord.channel("Other", "new", create=True), "last")
    mirror.wait_until_equal(accord)

    assert mirror.search("lunch", "cafe") == ["[Lunch] at the [café]?"]
    assert sorted(mirror.search("early")) == ["revised [early]", "streamed [early]"]
    assert mirror.search("secret") == mirror.search("draft") == mirror.search('"OR') == []
    mirror.process.terminate()
    assert mirror.process.wait() == 0

    mirror.file.unlink()
    mirror.start()
    mirror.wait_until_equal(accord)


def test_the_index_follows_a_restore(cluster, accord, mirror):
    kept, revived = (accord.channel("Tests", name, create=True) for name in ("kept", "revived"))
    write(kept, "saved")
    write(revived, "saved")
    mirror.wait_until_equal(accord)
    cluster.command("backup", "create", "backups", "--urls", ",".join(cluster.urls))
    write(kept, "lost")
    write(accord.channel("Tests", "lost", create=True), "lost")
    accord.delete_channel(revived.server_id, revived.id)
    mirror.wait_until_equal(accord)

    cluster.kill(1, 2, 3)
    for node in (1, 2, 3):
        shutil.rmtree(cluster.folder / f"node-{node}")
        cluster.command("restore", "backups", "--node", str(node), "--yes")
    cluster.start(1, 2, 3)
    write(kept, "reused")
    mirror.wait_until_equal(accord)
    assert mirror.search("lost") == []
    assert len(mirror.search("saved")) == 4
