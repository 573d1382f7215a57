// Package outbox enqueues records in a transaction of SQLite or PostgreSQL, so that a job exists if and only if the
// application's change commits. Add inserts the records as rows of a table, Run relays the rows to a stream.Client, and
// Once lets a handler apply its own change to the database once. The package uses database/sql, and imports no driver.
// docs/guides/outbox.md shows it in use.
//
// # Promises
//
//   - Each committed row is produced once, whatever crashes, and in whatever order the writers commit. Queues and
//     ReadCommitted consumers see no other copy.
//   - If one database transaction commits before another adds its rows, its records are produced first.
//   - After a restore of the engine, the database or both, every row that the database has is in the engine, or is
//     produced again. A row is kept for Config.Keep after it was sent.
//   - A row that cannot be produced stays in the table with its error, and holds up no other row.
//
// # How the relay works
//
// PostgreSQL commits ids out of order, and a restored database uses ids again. So the relay has no cursor, and knows a
// row by its random token. A session is the life of one transactional producer, and has a random id. In each round:
//
//  1. The relay reads the pending rows with the lowest ids.
//  2. One transaction produces their records, and a list of their tokens to the topic _runnel_outbox. The lists of a
//     session are numbered from 1, and compaction keeps the last one.
//  3. The relay marks the rows with the session and the list's number.
//
// Any error ends the session. The next session fences the old producer, and then repairs the marks:
//
//  1. It marks the rows of the newest list, because a crash may have come between steps 2 and 3.
//  2. It takes the mark from each row whose list the engine lacks, because the engine was restored. Numbers alone would
//     not tell that: a restored engine would go on to use the numbers of the lost lists.
//
// docs/dev/format.md describes the tables and the topic.
//
// # Not promised
//
// A database that loses marks, by a restore or because it does not sync its commits, has those rows produced again.
// Once recognizes such a record by its token. A restore of the database also undoes what handlers have written since
// the backup, and the engine does not run a finished job again by itself.
package outbox
