// Package move copies an engine's topics to a Kafka cluster, and then switches groups, queues and named producers over.
// It links no Kafka client: package stream/cluster implements Target.
//
// Records are not written in transactions. A kill would leave aborted ones, which consumers with the default isolation
// would read as duplicates. And a marker has the present time, so Kafka's seek by time would stop at it, however old
// the records after it are. These rules make a move exact instead:
//
//   - A chunk of source records is one batch on the target, so it is written whole or not at all.
//   - The move's journal, a topic on the target, describes each chunk before it is sent. A partition has one chunk in
//     flight.
//   - A run fences earlier runs in the journal before it reads it. So only a partition's last chunk can be in doubt.
//   - A chunk that has not arrived may still do so. Its replacement gets the same producer id, epoch and sequence, so
//     the broker accepts only one of the two, which are called rivals. Reading the partition shows which.
//   - A batch that may have arrived is never sent again: Kafka forgets the producer of old records within minutes.
//   - The switch fences the partitions that have had rivals. This writes a marker, but only after all records.
//   - Every offset of a target partition is read back once. A record that the journal does not describe is an error.
//   - Until the switch, the target's topics have neither retention nor compaction. Before it copies, each pass has
//     the cluster validate the change to their final settings.
//   - The first error ends an attempt. The next attempt does all recovery, starting from the journal.
//
// The journal also maps source offsets to target offsets, so the source's records are not needed for that.
//
// A queue becomes a share group, which gets only its start (queues.go), or it moves whole (fullqueues.go). Either way, a record
// of its topics that gets another offset names its first one in a header (origin.go).
//
// The topics of the outbox and of package cron are shared with other services, and these rules do not apply to them (shared.go).
package move
