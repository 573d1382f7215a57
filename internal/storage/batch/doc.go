// Package batch is Kafka's RecordBatch v2: it encodes, compresses, checks, reads and filters the bytes that a
// partition's log is made of. Nothing else in Runnel knows this layout.
//
// # Invariants
//
//   - A batch that a Builder seals passes Check and Validate, provided that Validate accepts its Stamp. An Iter over it yields
//     the appended records, in order.
//   - Reading never panics, never reads outside the batch and never allocates per record, whatever the bytes are.
//     Malformed bytes end in an error that matches one of the sentinels.
//   - The records that an Iter yields have strictly increasing offsets between BaseOffset and LastOffset.
//   - Base offset and leader epoch lie outside the checksum: SetOffset changes them in place and the batch stays valid.
//   - Decompressing never returns or allocates much more than the caller's limit, whatever the bytes are or claim.
//   - A filtered batch covers the same offsets as before, and its remaining records keep their offsets and timestamps.
//     Filler makes an empty batch that covers the offsets of removed batches. Both kinds pass Check.
//   - A Series holds the same records that Spans would find. A partial read returns only bytes that have not changed since their
//     batch passed Check.
//   - No function keeps a slice that it was given, except Builder.Reset (until the next Reset) and Batch.Iter (the records alias
//     the batch). The result of Decompress aliases its buffer, and the result of Filter.Apply aliases the filter's memory.
//
// # Format
//
// Every integer of the header is big-endian. The checksum is CRC-32C (Castagnoli) of everything from the attributes to
// the end of the batch.
//
//	byte  0       8            12           16     17     21          23               27
//	     +-------+------------+------------+------+------+-----------+----------------+--
//	     | base  | length of  | leader     | magic| CRC  | attributes| last offset    |
//	     | offset| what       | epoch      | = 2  |      |           | delta          |
//	     | int64 | follows    | int32      | int8 |uint32| int16     | int32          |
//	     |       | int32      |            |      |      |           |                |
//	     +-------+------------+------------+------+------+-----------+----------------+--
//	byte 27         35         43         51         53         57      61
//	   --+----------+----------+----------+----------+----------+-------+---------
//	     | base     | max      | producer | producer | base     | record| records
//	     | timestamp| timestamp| id       | epoch    | sequence | count | ...
//	     | int64 ms | int64 ms | int64    | int16    | int32    | int32 |
//	   --+----------+----------+----------+----------+----------+-------+---------
//
//	attributes    15 ... 7        6          5         4          3         2 .. 0
//	             +-----------+---------+---------+-----------+----------+---------+
//	             | 0         | delete  | control | trans-    | log      | codec   |
//	             |           | horizon |         | actional  | append   |         |
//	             |           |         |         |           | time     |         |
//	             +-----------+---------+---------+-----------+----------+---------+
//
// A record is a sequence of zigzag varints and bytes; the length counts what follows it, a length of -1 is null:
//
//	+--------+------+-----------+--------+---------+-----+-----------+-------+---------+--------------------------+
//	| length | 0    | timestamp | offset | key     | key | value     | value | headers | {key length, key,        |
//	| varint | int8 | delta     | delta  | length  |     | length    |       | varint  |  value length, value}... |
//	|        |      | varlong   | varint | varint  |     | varint    |       |         |                          |
//	+--------+------+-----------+--------+---------+-----+-----------+-------+---------+--------------------------+
//
// A record's offset is the base offset plus its offset delta. Its timestamp is the base timestamp plus its timestamp delta,
// unless the batch has log append time, which gives every record the max timestamp. With the delete horizon set, the base
// timestamp is the horizon and the deltas are relative to it, so that the same sum holds.
//
// # Compression
//
// The codec applies to the records; the header is never compressed. gzip (RFC 1952) and zstd (RFC 8878) are written without
// options, lz4 as one LZ4 frame of independent blocks, and snappy in the frame that snappy.go shows. Reading also accepts other
// block sizes, checksums, several frames, and snappy without a frame.
//
// # What is not guaranteed
//
// A valid checksum protects against accidents, not against forgery. Check parses no record; Iter parses each record as it reaches
// it. As in Kafka, three things are ignored: the record's own attributes byte, a base sequence without a producer id, and the
// length of a varint (an overlong one is accepted). The checksum covers the bytes as they are stored, so the result of Decompress
// does not pass Check. No codec requires a checksum of its own, so damage that a codec misses is found by Iter, or not at all.
//
// Compressed batches have the same format as those of Kafka's Java client, but not the same bytes, because encoders and
// their levels differ.
package batch
