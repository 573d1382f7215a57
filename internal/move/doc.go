// Package move copies an engine's topics to a Kafka cluster, and then switches groups, queues and named producers over.
// It links no Kafka client: package stream/cluster implements Target.
//
// Records are not written in transactions. A kill would leave aborted ones, which consumers with the default isolation
// would read as duplicates. These rules make a move exact instead:
//
//   - A chunk of source records is one batch on the target, so it is written whole or not at all.
//   - The journal, a topic on the target, describes each chunk before it is sent. A partition has one chunk in flight.
//   - A run fences earlier runs in the journal before it reads it, and in a partition before it reads or writes that.
//     So only a partition's last chunk can be in doubt, and reading the partition decides it for good.
//   - Every offset of a target partition is read back once. A record that the journal does not describe is an error.
//   - Until the switch, the target's topics have neither retention nor compaction.
//   - The first error ends a run. All recovery is that of the next run.
//
// The journal also maps source offsets to target offsets, so the source's records are not needed for that.
package move
