-- Outbox.Schema of release 9c9eeab6.
CREATE TABLE IF NOT EXISTS "runnel_outbox" (
	id      INTEGER PRIMARY KEY,
	token   TEXT NOT NULL,
	topic   TEXT NOT NULL,
	record  BLOB NOT NULL,
	session INTEGER,
	list    INTEGER,
	sent_at INTEGER,
	error   TEXT
) STRICT;
CREATE INDEX IF NOT EXISTS runnel_outbox_pending ON "runnel_outbox" (id) WHERE session IS NULL AND error IS NULL;
CREATE INDEX IF NOT EXISTS runnel_outbox_marked ON "runnel_outbox" (session, list) WHERE session IS NOT NULL;
CREATE INDEX IF NOT EXISTS runnel_outbox_sent_at ON "runnel_outbox" (sent_at) WHERE session IS NOT NULL;
CREATE INDEX IF NOT EXISTS runnel_outbox_failed ON "runnel_outbox" (error, topic) WHERE error IS NOT NULL;
CREATE TABLE IF NOT EXISTS "runnel_outbox_once" (
	job        TEXT PRIMARY KEY,
	handled_at INTEGER NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS runnel_outbox_handled_at ON "runnel_outbox_once" (handled_at);
