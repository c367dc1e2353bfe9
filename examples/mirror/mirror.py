"""Keeps a full-text index of all channels of a cluster in SQLite. Usage: mirror.py FILE"""

import os
import signal
import sqlite3
import sys
from pathlib import Path

import accord_client as ac

NODES = os.getenv("ACCORD_URLS", ",".join(f"http://127.0.0.1:808{n}" for n in (1, 2, 3)))
NAME = os.getenv("MIRROR_SUBSCRIPTION", "mirror")


def apply_batch(batch: ac.Batch) -> None:
    # A restore or a recovery has replaced the history, which is now sent again from its start.
    if db.execute("SELECT cluster_era FROM channels").fetchone() != (batch.cluster_era,):
        db.execute("DELETE FROM channels")
    replaced = "DELETE FROM channels WHERE id = ? AND era != ? AND pos IS NOT NULL"
    db.execute(replaced, (batch.channel, batch.era))
    channel = (batch.channel, batch.server, batch.cluster_era, batch.era)
    db.execute("INSERT OR IGNORE INTO channels VALUES (?, ?, ?, ?, '0')", channel)
    [pos] = db.execute("SELECT pos FROM channels WHERE id = ?", [batch.channel]).fetchone()
    if pos is not None:
        newest = max(pos, batch.pos, key=ac.Position.parse)
        db.execute("UPDATE channels SET pos = ? WHERE id = ?", (newest, batch.channel))
        for event in batch.events_after(pos):
            apply_event(batch.channel, event)


def apply_event(channel: str, event: ac.BatchEvent) -> None:
    match event:
        case ac.Message(deleted=False):
            row = (channel, event.seq, event.username, event.message, event.updated or "0")
            db.execute("INSERT INTO messages VALUES (NULL, ?, ?, ?, ?, ?)", row)
        case ac.Edited() | ac.Appended():
            find = "SELECT id, text, updated FROM messages WHERE channel = ? AND seq = ?"
            for key, text, updated in db.execute(find, (channel, event.seq)).fetchall():
                # The message may have arrived with this change already in it.
                if ac.Position.parse(event.pos) > ac.Position.parse(updated):
                    text = event.message if isinstance(event, ac.Edited) else text + event.text
                    db.execute("UPDATE messages SET text = ? WHERE id = ?", (text, key))
        case ac.Deleted(seq=seq):
            db.execute("DELETE FROM messages WHERE channel = ? AND seq = ?", (channel, seq))
        case ac.Trimmed(oldest=oldest) | ac.Gap(oldest=int(oldest)):
            db.execute("DELETE FROM messages WHERE channel = ? AND seq < ?", (channel, oldest))
        case ac.ChannelDeleted():
            db.execute("DELETE FROM messages WHERE channel = ?", [channel])
            db.execute("UPDATE channels SET pos = NULL WHERE id = ?", [channel])


db = sqlite3.connect(sys.argv[1])
db.executescript(Path(__file__).with_name("schema.sql").read_text())
with ac.Accord(NODES, token=os.getenv("ACCORD_TOKEN"), timeout=None) as accord:
    if not db.execute("SELECT 1 FROM channels").fetchone():
        accord.delete_subscription(NAME)  # A new file also needs what an earlier one acknowledged.
    accord.set_subscription(NAME, from_="start")
    with accord.consume(NAME, lease_ms=10_000) as batches:
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: batches.stop())
        for batch in batches:
            with db:  # Commits the events with their position, before the batch is acknowledged.
                apply_batch(batch)
