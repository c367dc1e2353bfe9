PRAGMA journal_mode = WAL;
-- A batch is acknowledged after its commit, so the commit must be on disk.
PRAGMA synchronous = FULL;
PRAGMA foreign_keys = ON;

-- `pos` is the end of the last batch that was applied. It is NULL once the channel is deleted.
CREATE TABLE IF NOT EXISTS channels (id TEXT PRIMARY KEY, server TEXT, cluster_era TEXT, era TEXT, pos TEXT);

-- `updated` is the position of the last change that the message included when it arrived.
CREATE TABLE IF NOT EXISTS messages (
    id INTEGER PRIMARY KEY,
    channel TEXT REFERENCES channels ON DELETE CASCADE,
    seq INTEGER,
    username TEXT,
    text TEXT,
    updated TEXT,
    UNIQUE (channel, seq)
);

-- The triggers keep the index equal to the table.
CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5(text, content = messages, content_rowid = id);

CREATE TRIGGER IF NOT EXISTS after_insert AFTER INSERT ON messages BEGIN
    INSERT INTO search (rowid, text) VALUES (new.id, new.text);
END;

CREATE TRIGGER IF NOT EXISTS after_update AFTER UPDATE ON messages BEGIN
    INSERT INTO search (search, rowid, text) VALUES ('delete', old.id, old.text);
    INSERT INTO search (rowid, text) VALUES (new.id, new.text);
END;

CREATE TRIGGER IF NOT EXISTS after_delete AFTER DELETE ON messages BEGIN
    INSERT INTO search (search, rowid, text) VALUES ('delete', old.id, old.text);
END;
