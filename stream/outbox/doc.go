// Package outbox enqueues jobs in a transaction of SQLite or PostgreSQL, so that a job exists if and only if the application's change
// commits. Enqueue and Add insert rows into a table, Run relays the rows to a stream.Client, and Once lets a handler apply its own change
// to the database once. The package uses database/sql, and imports no driver. See [the guide to the outbox].
//
// # Promises
//
//   - Each committed row is produced once, whatever crashes, and in whatever order the writers commit. Queues and
//     ReadCommitted consumers see no other copy.
//   - If one database transaction commits before another adds its rows, its records are produced first. The exception is a topic
//     at a bound: its rows stay pending in their order, and those of other topics go ahead.
//   - After a restore of the engine, the database or both, every row that the database has is in a living engine, or is
//     produced again. A row is kept for Config.Keep after it was sent.
//   - A row that cannot be produced stays in the table with its error, and holds up no other row. A row that waits for its topic to be
//     created is produced before the newer rows of that topic.
//
// # How the relay works
//
// PostgreSQL commits ids out of order, and a restored database uses ids again. So the relay has no cursor, and knows a
// row by its random token. A session is the life of one transactional producer, and has a random id. In each round:
//
//  1. The relay reads the pending rows with the lowest ids. It reads those of a full topic separately, when its turn has come.
//  2. One transaction produces their records, and a list of their tokens to the topic _runnel_outbox. The lists of a
//     session are numbered from 1, and compaction keeps the last one.
//  3. The relay marks the rows with the session and the list's number.
//
// Any error ends the session. The next session fences the old producer, and then repairs the marks:
//
//  1. It marks the rows of the newest list, because a crash may have come between steps 2 and 3.
//  2. It removes the mark from each row whose list the engine lacks, because the engine was restored. Numbers without sessions could not
//     show that, since a restored engine would reuse the numbers of the lost lists.
//
// # Several instances
//
// Only the relay that holds the lease has a session. On one engine, fencing keeps the rounds of two relays apart, and the lease only
// stops them from fencing each other again and again. Relays with different engines cannot fence each other, so they coordinate through
// the database:
//
//  1. Every relay, leader or not, stores a claim with each heartbeat (beat): the lists that its engine has. The leader claims all lists
//     of its session in advance. A restart of the leader limits that claim to the lists that exist, before it takes the lease.
//  2. A mark is lost only if no claim covers it. A claim counts while its relay beats, and for Config.Grace after that. If a new engine
//     finds only one other engine in the database, and never sees it beat, it assumes that it replaces that engine, and does not wait for
//     Config.Grace.
//  3. While another engine is there, the leader writes each list into the lease before it commits. That write fails if it has lost the
//     lease. The next leader marks those rows, and they lose their marks again if the claim turns out to lack the list.
//
// All this needs reads from the primary database. Behind a proxy, the relay phrases its queries so that they go to the primary, and it
// refuses the answers of a standby.
//
// The tables and the topic are described in [the page on stored formats].
//
// # Not promised
//
// If a database loses marks, by a restore or because it does not sync its commits, those rows are produced again. Once recognizes such a
// record by its token. Rows are also produced again if the database is restored to a time before the last 500 sessions whose rows have
// been pruned.
//
// A restore of the database also undoes what handlers have written since the backup, and the engine does not run a finished job again by
// itself. Rows that go to different engines have no order.
//
// [the guide to the outbox]: https://github.com/runnelmq/runnel/blob/main/docs/guides/outbox.md
// [the page on stored formats]: https://github.com/runnelmq/runnel/blob/main/docs/dev/format.md
package outbox
