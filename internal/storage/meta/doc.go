// Package meta is the metadata store: typed keys in a pebble database, for everything that is not a record. Nothing
// else in the module knows the keys of this database. The cache of a processor is another pebble database, with keys of its own.
//
// Invariants
//
//   - A synced write returns only after pebble's write-ahead log is on the disk, or in the engine's journal
//     (journal.go). Other writes are visible at once and durable with the next synced write or flush, in order: if one
//     is lost, so are all later ones.
//   - Every key that concerns a partition begins with the topic's id and the partition number. So dropping a topic is
//     one range deletion in each key space, and a topic recreated under the same name sees nothing of the old one.
//   - A partition's recovery point and its log start are never ahead of what its log has made durable.
//   - A storage error stops the pebble database, but not the process. Every call then returns kafka.ErrMetaFailed,
//     until Recover has opened the database again with all that was synced. The commit that met the error also matches
//     kafka.ErrOutcomeUnknown. See guard.go for how disk errors are hidden from pebble.
//   - The ballast is a file that reserves space. A full disk is no failure while the store can free that space. Recover
//     reserves it again.
//   - Damage matches kafka.ErrCorrupt, whether pebble marks it as such or not. It does not stop the store.
//   - A damaged table is replaced as soon as a read, a compaction or Verify meets it (isolate.go). One flipped bit in a
//     block is corrected. Worse damage can leave a range of lost keys. The store lists both kinds of damage until a
//     Repair.
//   - A key that may be lost never reads as an older value. It can be written again. Until then, reading it returns an error if
//     the function essential (damage.go) lists the key, and otherwise the key reads as absent.
//   - Every write goes through changes.go, which records it for the remote copy.
//
// docs/dev/format.md lists all keys and their values. Package jobtable encodes those of the job tables.
//
// Crash behaviour is pebble's: after a crash the store has every synced write and a prefix of the others. After
// Close, no write is only in pebble's write-ahead log.
//
// Open refuses a store whose write-ahead log or manifest is damaged before its end (tornend.go).
//
// Not guaranteed: damage in the last write to either file looks like a write that a crash has cut short. That write is
// then lost, and no error is reported.
package meta
