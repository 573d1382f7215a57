package log

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// A producer snapshot holds the state of all producers before the offset in its name. It is Kafka's file, version 1,
// with the older remembered batches after the entries and under the same checksum; Kafka's tools stop reading at
// count.
//
//	+-------------+-----------+-----------+----------------------------------+
//	| version i16 | crc u32   | count i32 | count entries of 46 bytes        |
//	| = 1         | CRC-32C   |           |                                  |
//	+-------------+-----------+-----------+----------------------------------+
//	| for each entry: n i8, then n older batches of 24 bytes, oldest first   |
//	+------------------------------------------------------------------------+
//	| if the log has markers: n i32, then n aborted transactions of 34 bytes |
//	+------------------------------------------------------------------------+
//	| inside a segment: its greatest timestamp so far i64, if it is far back |
//	+------------------------------------------------------------------------+
//	| owner: topic id, 22 characters; partition i32; offset i64              |
//	+------------------------------------------------------------------------+
//
//	entry: producer id i64, epoch i16, last sequence i32, last offset i64, offset delta i32, timestamp i64,
//	       coordinator epoch i32 (-1: no marker), first offset of the open transaction i64 (-1: none)
//	older: last sequence i32, last offset i64, offset delta i32, timestamp i64
//
// The aborted transactions are those with markers in the active segment. They repeat its .txnindex, which has no
// checksum.
//
// The checksum covers everything after it. A snapshot only saves time, so it is deleted if it is invalid or its owner
// does not match its directory and name. Kafka's own snapshots have no owner and are not used: they lack the aborted
// transactions.
const (
	snapshotVersion = 1
	snapshotHeader  = 10
	snapshotEntry   = 46
	snapshotOlder   = 24
	snapshotTime    = 8
	snapshotOwner   = metadataID + 12
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errSnapshot = errors.New("broken producer snapshot")

func (q *batchMetadata) appendTo(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(q.lastSequence))
	b = binary.BigEndian.AppendUint64(b, uint64(q.lastOffset))
	b = binary.BigEndian.AppendUint32(b, uint32(q.offsetDelta))
	return binary.BigEndian.AppendUint64(b, uint64(q.timestamp))
}

func readBatchMetadata(b []byte) batchMetadata {
	be := binary.BigEndian
	return batchMetadata{int32(be.Uint32(b)), int64(be.Uint64(b[4:])), int32(be.Uint32(b[12:])), int64(be.Uint64(b[16:]))}
}

// owner identifies a snapshot's partition and offset, so that a copied or renamed file is rejected. It is stored after
// the older batches, under the checksum.
func (l *Log) owner(offset int64) []byte {
	b := append(make([]byte, 0, snapshotOwner), l.o.TopicID...)
	b = binary.BigEndian.AppendUint32(b, uint32(l.o.TopicPartition.Partition))
	return binary.BigEndian.AppendUint64(b, uint64(offset))
}

// encode returns the snapshot's bytes, including the log's markers.
func (ps producers) encode(ms markers, owner []byte) []byte {
	be := binary.BigEndian
	all := ps.sorted()
	b := make([]byte, snapshotHeader, snapshotHeader+len(all)*(snapshotEntry+1+(retainedBatches-1)*snapshotOlder))
	be.PutUint16(b, snapshotVersion)
	be.PutUint32(b[6:], uint32(len(all)))
	for _, p := range all {
		q := batchMetadata{lastSequence: kafka.NoSequence, lastOffset: -1, timestamp: p.time}
		if p.n > 0 {
			q = *p.last()
			q.timestamp = p.time
		}
		b = be.AppendUint64(b, uint64(p.id))
		b = be.AppendUint16(b, uint16(p.epoch))
		b = q.appendTo(b)
		b = be.AppendUint32(b, uint32(p.coordinator))
		b = be.AppendUint64(b, uint64(p.first))
	}
	for _, p := range all {
		older := max(p.n-1, 0)
		b = append(b, byte(older))
		for i := retainedBatches - p.n; i < retainedBatches-1; i++ {
			b = p.batches[i].appendTo(b)
		}
	}
	if ms.any {
		b = ms.appendTo(b)
	}
	if ms.maxTime > 0 {
		b = be.AppendUint64(b, uint64(ms.maxTime))
	}
	b = append(b, owner...)
	be.PutUint32(b[2:], crc32.Checksum(b[6:], castagnoli))
	return b
}

// decodeProducers reads a snapshot; owner is what encode was given, empty in Kafka's own.
func decodeProducers(b []byte) (ps producers, ms markers, owner []byte, err error) {
	be := binary.BigEndian
	broken := func(format string, args ...any) (producers, markers, []byte, error) {
		return nil, markers{}, nil, fmt.Errorf("%w: "+format, append([]any{errSnapshot}, args...)...)
	}
	if len(b) < snapshotHeader {
		return broken("%d bytes", len(b))
	}
	if v := be.Uint16(b); v != snapshotVersion {
		return broken("version %d", v)
	}
	if crc32.Checksum(b[6:], castagnoli) != be.Uint32(b[2:]) {
		return broken("checksum")
	}
	count := int64(int32(be.Uint32(b[6:])))
	entries := b[snapshotHeader:]
	if count < 0 || count*snapshotEntry > int64(len(entries)) {
		return broken("%d entries in %d bytes", count, len(b))
	}
	older := entries[count*snapshotEntry:]
	ps = make(producers, count)
	for i := range count {
		e := entries[i*snapshotEntry:]
		p := newProducer(int64(be.Uint64(e)), int16(be.Uint16(e[8:])))
		p.coordinator, p.first = int32(be.Uint32(e[34:])), int64(be.Uint64(e[38:]))
		ps[p.id] = p
		n := 0
		if len(older) > 0 { // Kafka's own snapshots end with the entries
			n, older = int(older[0]), older[1:]
			if n >= retainedBatches || n*snapshotOlder > len(older) {
				return broken("%d older batches", n)
			}
		}
		for j := range n {
			p.remember(readBatchMetadata(older[j*snapshotOlder:]))
		}
		older = older[n*snapshotOlder:]
		q := readBatchMetadata(e[10:])
		p.time = q.timestamp
		if q.lastSequence != kafka.NoSequence {
			p.remember(q)
			p.at = q.lastOffset
		}
	}
	rest := older
	if n := len(rest) - snapshotOwner; n >= 0 {
		rest, owner = rest[:n], rest[n:]
	} else if len(rest) > 0 {
		return broken("%d bytes behind the end", len(rest))
	}
	if n := len(rest) - snapshotTime; n == 0 || n%index.AbortedEntrySize == 4 {
		rest, ms.maxTime = rest[:n], int64(be.Uint64(rest[n:]))
	}
	if n := len(rest); n > 0 {
		if n < 4 || int64(n-4) != int64(be.Uint32(rest))*index.AbortedEntrySize {
			return broken("%d bytes behind the batches", len(rest))
		}
		ms.any = true
		if ms.aborted, err = index.LoadAborted(0, rest[4:n]); err != nil {
			return broken("%v", err)
		}
	}
	return ps, ms, owner, nil
}

// snapshot is the producer state at an offset.
type snapshot struct {
	end   int64
	state []byte // encoded; nil: not taken
}

// takeSnapshot returns the producer state at the log end. s is the active segment, and inside says that s stays active. Only then may
// the snapshot include the segment's greatest timestamp: older versions discard such a snapshot, and fall back to the snapshot at the
// segment's base. mu is held.
func (l *Log) takeSnapshot(s *segment, inside bool) snapshot {
	l.dropForgotten()
	end := l.end.Load()
	ms := l.markers(s)
	if inside && s.bytesAfterMaxTime() > shortWalk {
		ms.maxTime = s.maxTime.Timestamp
	}
	return snapshot{end, l.mu.producers.encode(ms, l.owner(end))}
}

// snapshotGap is the number of bytes of log after which a flush takes a snapshot of the active segment s. It grows with
// the state, so that snapshots stay a small part of what is written. mu is held.
func (l *Log) snapshotGap(s *segment) int64 {
	entries := int64(len(l.mu.producers) + lenOf(s.aborted.Load()))
	return min(max(1<<20, entries*4<<10), snapshotEvery)
}

// writeSnapshot writes producer state. The log must be durable up to its offset, so that it covers nothing that a power
// cut could lose. The newest few snapshots at segment bases are kept (see dropSnapshot), and the newest of the others.
func (l *Log) writeSnapshot(snap snapshot, sync bool) error {
	end := snap.end
	if err := writeFile(l.o.FS, fileName(l.o.Dir, end, suffixSnapshot), snap.state, sync); err != nil {
		return err
	}
	old, spare := l.mu.lastSnapshot, &l.mu.spareSnapshot
	l.mu.lastSnapshot = end
	if sync {
		err := errors.Join(l.removeSnapshot(old), l.removeSnapshot(spare.offset))
		*spare = spareSnapshot{}
		return err
	}
	if l.mu.snapshot-spare.pos >= snapshotEvery {
		old, *spare = spare.offset, spareSnapshot{old, l.mu.snapshot}
	}
	return l.removeSnapshot(old)
}

// spareSnapshot is an older snapshot inside the active segment, kept as a fallback. The newest snapshot is not synced, and is replaced
// too soon to reach the disk by itself. Without a spare, a power cut would cause a replay of the whole segment.
type spareSnapshot struct {
	offset int64 // 0 or less: none
	pos    int64 // size of the segment when it became the spare
}

// removeSnapshot removes a snapshot, unless it is the newest or lies at a segment's base.
func (l *Log) removeSnapshot(offset int64) error {
	if offset <= 0 || offset == l.mu.lastSnapshot || l.isBase(offset) {
		return nil
	}
	return removeFile(l.o.FS, fileName(l.o.Dir, offset, suffixSnapshot))
}

// keptSnapshots is how many snapshots at segment bases are kept. The older ones are fallbacks if the newest is damaged.
// With many producers, keeping all would take more space than the records.
const keptSnapshots = 3

// dropSnapshot removes the snapshot at an older segment's base that exceeds keptSnapshots, now that a snapshot has been written at the
// end of s.
func (l *Log) dropSnapshot(s *segment) error {
	old := l.segments.Load().before(s.base, keptSnapshots-1)
	if old == nil || l.pins.Load() > 0 { // an Image may need it; it goes with its segment, or at the next Open
		return nil
	}
	return removeFile(l.o.FS, fileName(l.o.Dir, old.base, suffixSnapshot))
}

func (l *Log) isBase(offset int64) bool { return l.segments.Load().at(offset) != nil }

// loadSnapshot loads the newest readable snapshot at or below end, and returns the offset from which to replay batches.
// It deletes later and unreadable snapshots, and older ones that are not at a segment base or exceed keptSnapshots.
// offsets lists the existing snapshots in ascending order.
func (l *Log) loadSnapshot(offsets []int64, end int64) (from int64, err error) {
	from = -1
	kept := 0
	for _, at := range slices.Backward(offsets) {
		name := fileName(l.o.Dir, at, suffixSnapshot)
		if at <= end && from < 0 {
			b, err := readFile(l.o.FS, name)
			// A snapshot inside a segment may never have been synced; the one at the segment's base is its fallback.
			if err != nil && (l.isBase(at) || vfs.IsTooManyOpen(err)) {
				return 0, err
			}
			if ps, ms, owner, err := decodeProducers(b); err == nil && bytes.Equal(owner, l.owner(at)) {
				l.mu.producers = ps
				l.mu.lastSnapshot = at
				from = at
				l.restoreTxns(ms)
				kept = 1
				continue
			}
		}
		if kept++; !l.o.ReadOnly && (from < 0 || !l.isBase(at) || kept > keptSnapshots) {
			if err := removeFile(l.o.FS, name); err != nil {
				return 0, err
			}
		}
	}
	if from < 0 {
		l.mu.producers = producers{}
		from = l.start.Load()
		// The log start may lie within its segment.
		if first := l.segments.Load().first(); first != nil {
			from = min(from, first.base)
		}
	}
	return from, nil
}

// readSnapshot returns the contents of the snapshot at offset. The producers are nil if there is no valid one.
func (l *Log) readSnapshot(offset int64) (producers, markers, error) {
	b, err := readFile(l.o.FS, fileName(l.o.Dir, offset, suffixSnapshot))
	if b == nil || err != nil {
		return nil, markers{}, err
	}
	if ps, ms, owner, err := decodeProducers(b); err == nil && bytes.Equal(owner, l.owner(offset)) {
		return ps, ms, nil
	}
	return nil, markers{}, nil
}

// readTimeBound returns what the newest usable snapshot says of the timestamps of s, the last segment. offsets lists
// the snapshots in ascending order.
func (l *Log) readTimeBound(s *segment, offsets []int64) timeBound {
	for i := len(offsets) - 1; i >= 0 && offsets[i] > s.base; i-- {
		if _, ms, _ := l.readSnapshot(offsets[i]); ms.maxTime > 0 {
			return timeBound{offsets[i], ms.maxTime}
		}
	}
	return timeBound{}
}
