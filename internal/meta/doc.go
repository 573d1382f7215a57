// Package meta is Runnel's typed key space on pebble: everything that is not a record. Nothing else in the module
// knows pebble's keys, and nothing above layer 1 imports pebble.
//
// Invariants
//
//   - A synced write returns only after pebble's write-ahead log is on the disk, or in the engine's journal
//     (journal.go). The others are visible at once and durable with the next synced write or flush, in order: if one
//     is lost, so are all later ones.
//   - Every key but those of the engine, of topics, of groups, of transactions and of the names of producers and queues
//     begins with a topic's id and a partition number, so that dropping a topic is one range deletion in each key
//     space, and a topic recreated under the same name sees nothing of the old one.
//   - A partition's recovery point may lag behind what its log has made durable; it never leads. Nor does its log
//     start.
//   - A storage error ends the database, not the store and not the process: every call matches kafka.ErrMetaFailed
//     until Recover has opened the database again. A commit that has met it matches kafka.ErrOutcomeUnknown too. What
//     was synced before is there again. See guard.go for how disk errors are hidden from pebble.
//   - A full disk is not a failure while there is a ballast to give back; Recover takes the space back.
//   - Damage matches kafka.ErrCorrupt, whether pebble marks it as such or not. It does not stop the store.
//   - A damaged table is replaced as soon as a read, a compaction or Verify meets it (isolate.go). One flipped bit in a
//     block is corrected. Worse damage can leave a range of lost keys. Either is listed until a Repair ends it.
//   - A key that may be lost never reads as an older value. It can be written again. See essential in damage.go for the
//     keys that read as an error meanwhile; the others read as absent.
//
// Keys, all integers big-endian:
//
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x00 | "clean"                                  | present: the engine was closed cleanly           |
//	| 0x00 | "incarnation"                            | int32, the leader epoch of new batches           |
//	| 0x00 | "producer-id"                            | int64, first producer id never handed out        |
//	| 0x00 | "clock"                                  | int64 ms, the wall clock, last trusted           |
//	| 0x00 | "cache-id"                               | text, page cache in which the last engine began  |
//	| 0x00 | "due-epoch"                              | int32, see DueEpoch                              |
//	| 0x00 | "outdated"                               | int64 ms: no engine has run on this backup       |
//	| 0x00 | "restored"                               | leader epoch i32, time i64 ms, producer id i64   |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x01 | topic name in lower case                 | JSON: name, id, partitions, config, state        |
//	+------+----------+---------------+-----+---------+--------------------------------------------------+
//	| 0x02 | topic id | partition i32 | 'r' |         | int64, recovery point                            |
//	| 0x02 | topic id | partition i32 | 'p' |         | text, page cache in which it was marked dirty    |
//	| 0x02 | topic id | partition i32 | 's' |         | int64, log start offset                          |
//	| 0x02 | topic id | partition i32 | 'c' |         | int64, cleaner point: compacted up to there      |
//	| 0x02 | topic id | partition i32 | 'd' |         | digest of the log, for metrics (log/digest.go)   |
//	| 0x02 | topic id | partition i32 | 'k' | from    | int64: damage in [from, this) is given up (i64)  |
//	| 0x02 | topic id | partition i32 | 'e' | epoch   | int64, first offset of that leader epoch (i32)   |
//	| 0x02 | topic id | partition i32 | 'l' |         | last loss of the end: epoch i32, time i64 ms     |
//	| 0x02 | topic id | partition i32 | 'o' | group   | committed offset: offset i64, leader epoch i32,  |
//	|      |          |               |     |         | commit time i64 in ms, metadata                  |
//	| 0x02 | topic id | partition i32 | 'n' | name    | named producer: sequence i64, next offset i64    |
//	| 0x02 | topic id | partition i32 | 't' | base    | transaction index of the segment with this base  |
//	|      |          |               |     |         | offset (i64): entries i32, CRC-32C u32           |
//	+------+----------+---------------+-----+---------+--------------------------------------------------+
//	| 0x03 | producer name                            | producer id i64, epoch i16                       |
//	+------+----------+-------------------------------+--------------------------------------------------+
//	| 0x04 | topic id | partition i32                 | present: appended to since the last clean close  |
//	+------+----------+-------------------------------+--------------------------------------------------+
//	| 0x05 | group                                    | JSON: generation, protocol, leader, members      |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x06 | transactional id                         | JSON: state, producer, last decision, partitions |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x07 | topic id                                 | pending deletion, JSON as for 0x01               |
//	| 0x01 | (nothing)                                | JSON: damaged places and their lost key ranges   |
//	| 0xfe | a key in a lost range                    | its last readable value                          |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x08 | queue                                    | JSON: attempts, lease, dead-letter topic, topics |
//	| 0x09 | topic id, partition i32, length u8,      | floor: all below it is finished, i64; cleaner    |
//	|      | queue                                    | point when the queue began, i64; the summary of  |
//	|      |                                          | its job table (jobtable.Summary)                 |
//	| 0x09 | the same, then the first offset i64      | run of an earlier release: end i64, state u8,    |
//	|      |                                          | crashes u8, attempts i32, time i64 ms, delay i64 |
//	|      |                                          | ms, reason                                       |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x0a | length u32, group, member id             | JSON: a member that has changed; empty: it left  |
//	+------+------------------------------------------+--------------------------------------------------+
//	| 0x0b | as a floor's key, then index u8, two i64 | a span of jobs, or an entry of an index          |
//	| 0x0b | the same, then 'k' and a key's hash i64  | the jobs of that key: slots taken, spans held    |
//	| 0x0b | the same, then 'x'                       | int64: a repair sends the queue back to here     |
//	| 0x0b | the same with partition -1, then 'i', id | the job that has that id, or had it last         |
//	| 0x0b | partition -1, then 'd', id, location     | present: a dead job with that id is there        |
//	| 0x0b | partition -1, then 'y' and a number i64  | delta: the changes of one commit                 |
//	+------+------------------------------------------+--------------------------------------------------+
//
// Package jobtable encodes the keys 0x0b, except for 'x'. docs/reference/format.md has their bytes.
//
// Crash behaviour is pebble's: after a crash the store holds every synced write and a prefix of the others. Close
// leaves nothing to pebble's write-ahead log alone.
//
// Open refuses a store whose write-ahead log or manifest is damaged before its end (tornend.go).
//
// Not guaranteed: damage in the last write to either file passes for a torn end. That write is then lost, and no error
// is reported.
package meta
