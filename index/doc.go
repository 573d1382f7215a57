// Package index implements the three indexes of a log segment. The offset index leads from an offset to a position in
// the file, and the time index from a time to an offset. Both are sparse: only some batches have an entry. The
// transaction index lists the aborted transactions that end in the segment.
//
// It is exported for reading and carries no promise of compatibility.
//
// # Invariants
//
//   - Entries strictly increase: in an offset index by offset and by position, in a time index by timestamp and by
//     offset.
//   - An entry's offset is the last offset of a batch. In the offset index its position is where that batch starts; in
//     the time index its timestamp is the greatest of that batch, and greater than any earlier one in the segment.
//   - The entries of a transaction index strictly increase by their last offset, which is where the abort marker is.
//     The first offset may lie in an earlier segment.
//   - One goroutine appends; any number read at the same time, without a lock, and see a prefix of what was appended.
//   - An entry of a sparse index is trusted only if the valid batch that it names confirms it (Confirms, ConfirmsTime).
//     A missing entry costs a longer scan, never a wrong result, and the whole index can be rebuilt from the log.
//
// # Format
//
// The files are Kafka's, every integer big-endian, entries back to back. Relative offsets are relative to the
// segment's base offset, which is in the file's name.
//
//	.index      +-----------------+----------+        .timeindex  +-----------+-----------------+
//	  8 bytes   | relative offset | position |          12 bytes  | timestamp | relative offset |
//	            | int32           | int32    |                    | int64 ms  | int32           |
//	            +-----------------+----------+                    +-----------+-----------------+
//
//	.txnindex   +---------+-------------+--------------+-------------+--------------------+
//	  34 bytes  | version | producer id | first offset | last offset | last stable offset |
//	            | int16=0 | int64       | int64        | int64       | int64              |
//	            +---------+-------------+--------------+-------------+--------------------+
//
// An offset or time index file may end in zeros, which is space that Kafka reserves ahead. Loading drops these trailing entries of only
// zeros. A real entry of only zeros would just say that the segment begins at its start, so it is never appended.
//
// A sparse index is full at a size that the log chooses, MaxBytes by default, and a full index makes the log roll its
// segment. The time index keeps room for the last entry that is written as the segment is sealed.
//
// # What is not guaranteed
//
// There is no checksum. Loading a sparse index checks only that its entries increase. Each entry is checked against its
// batch when it is used. That check proves an offset entry. For a time entry it proves that the timestamp is at this
// offset, but not that all earlier timestamps are lower.
//
// A reader trusts a transaction index without a check. If an aborted transaction is missing from it, the reader shows
// that transaction's records. Loading rejects only impossible entries, so a caller that cannot trust the file must
// rebuild it from the log.
package index
