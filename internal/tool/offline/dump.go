package offline

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"path"
	"regexp"
	"strconv"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Entry is one line of a dump.
type Entry struct {
	Type   string
	Fields []any // names and values in turn
}

// Invalid is the Entry.Type of bytes that cannot be decoded.
const Invalid = "invalid"

// Dumper decodes the files of a log, Runnel's or a Kafka broker's.
type Dumper struct {
	FS     vfs.FS
	Entry  func(Entry) error
	Record func(*batch.Record) error // nil: records are not read; the record is valid during the call

	decoder decoder
}

// dumpName matches the files that can be dumped. Its first group is the extension that gives the format.
var dumpName = regexp.MustCompile(`(\.(?:log|tail|index|timeindex|txnindex|snapshot))(\.[a-z]+)?$`)

var offsetInName = regexp.MustCompile(`(?:^|\.)(\d{20})\.`)

// Dump decodes a file, a partition's directory, or all partitions in a directory. keep selects among the partitions.
// Invalid bytes are entries, not errors. It returns the number of files. A crashed engine's segments are shown with the
// records that only its journal has.
func (d *Dumper) Dump(ctx context.Context, name string, keep func(string, int32) bool) (files int, err error) {
	through := *d
	if through.FS, err = viewJournalAround(d.FS, name); err != nil {
		return 0, err
	}
	return through.dump(ctx, name, keep)
}

func (d *Dumper) dump(ctx context.Context, name string, keep func(string, int32) bool) (files int, _ error) {
	info, err := d.FS.Stat(name)
	if err != nil {
		return 0, err
	}
	if !info.Dir {
		return 1, d.dumpFile(ctx, name)
	}

	infos, err := d.FS.List(name)
	for _, entry := range infos {
		_, isFile := parseFile(name, entry)
		tp, isPartition := parsePartition(entry.Name)
		wanted := isFile || entry.Name == datadir.Topics || path.Base(name) == datadir.Quarantine
		if !wanted && !(isPartition && keep(tp.Topic, tp.Partition)) {
			continue
		}
		n, err := d.dump(ctx, path.Join(name, entry.Name), keep)
		files += n
		if ignoreMissing(err) != nil { // a running engine removes files
			return files, err
		}
	}
	return files, err
}

func (d *Dumper) emit(kind string, fields ...any) error { return d.Entry(Entry{kind, fields}) }

func (d *Dumper) emitInvalid(pos, size int64, reason error) error {
	return d.emit(Invalid, "position", pos, "size", size, "reason", reason.Error())
}

// dumpFile decodes one file. Its name gives the format and the base offset.
func (d *Dumper) dumpFile(ctx context.Context, name string) error {
	m := dumpName.FindStringSubmatch(name)
	if m == nil {
		return fmt.Errorf("%s is not a .log, .index, .timeindex, .txnindex, .snapshot or .tail file", name)
	}

	ext := m[1]
	var base int64
	if m := offsetInName.FindStringSubmatch(path.Base(name)); m != nil {
		base, _ = strconv.ParseInt(m[1], 10, 64)
	}

	return withFile(d.FS, name, func(r *reader) error {
		if err := errors.Join(ctx.Err(), d.emit("file", "name", name, "size", r.Size())); err != nil {
			return err
		}
		if ext == extLog || ext == ".tail" {
			return d.dumpSegment(ctx, r, base)
		}
		data, err := r.read(0, r.Size())
		if err != nil {
			return err
		}
		if ext == extSnapshot {
			return d.dumpSnapshot(data)
		}
		return d.dumpIndex(ext, base, data)
	})
}

func (d *Dumper) dumpSegment(ctx context.Context, r *reader, base int64) error {
	return log.ScanFile(r, base, math.MaxInt64, true, func(span log.Span) error {
		switch zeros, err := r.isReserved(span); {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case zeros:
			return d.emit("reserved", "position", span.Pos, "size", span.Size)
		case span.Size == 0:
			return d.emit("gap", "base_offset", span.From, "last_offset", span.To-1)
		case span.Err != nil:
			return d.emitInvalid(span.Pos, span.Size, cmp.Or(r.checkLegacy(span.Pos), r.failed, span.Err))
		}
		return d.dumpBatch(span)
	})
}

// dumpBatch emits the header of a valid batch, and its records if Record is set.
func (d *Dumper) dumpBatch(span log.Span) error {
	b := span.Batch
	kind := "batch"
	fields := []any{
		"base_offset", span.From, "last_offset", span.To - 1, "count", b.Count(), "position", span.Pos, "size", span.Size,
		"leader_epoch", b.LeaderEpoch(), "max_timestamp", b.MaxTimestamp(), "compression", b.Codec().String(),
		"producer_id", b.ProducerID(), "producer_epoch", b.ProducerEpoch(), "base_sequence", b.BaseSequence(),
		"transactional", b.Transactional(),
	}
	if b.LogAppendTime() {
		fields = append(fields, "log_append_time", true)
	}
	if ms, ok := b.DeleteHorizon(); ok {
		fields = append(fields, "delete_horizon", ms)
	}
	if b.Control() {
		kind = "control"
		if m, err := b.Marker(); err == nil {
			kind = "marker"
			fields = append(fields, "commit", m.Commit, "coordinator_epoch", m.CoordinatorEpoch)
		}
	}

	err := d.emit(kind, fields...)
	if err != nil || d.Record == nil || b.Control() {
		return err
	}

	bad := d.decoder.eachRecord(b, func(r *batch.Record) {
		if err == nil {
			err = d.Record(r)
		}
	})
	if bad != nil && err == nil {
		return d.emitInvalid(span.Pos, span.Size, bad)
	}
	return err
}

// dumpIndex prints the entries as they are stored, so that a damaged file can be read too.
func (d *Dumper) dumpIndex(ext string, base int64, data []byte) (err error) {
	var size, pos int      // of the current entry, in bytes
	var bad error          // why an engine would refuse the file
	var entry func() error // emits the entry at pos
	i32 := func(at int) int64 { return int64(int32(binary.BigEndian.Uint32(data[pos+at:]))) }
	i64 := func(at int) int64 { return int64(binary.BigEndian.Uint64(data[pos+at:])) }
	switch ext {
	case extIndex:
		_, bad = index.LoadOffsets(base, data)
		size = index.OffsetEntrySize
		entry = func() error { return d.emit("index", "offset", base+i32(0), "position", i32(4)) }
	case extTimeIndex:
		_, bad = index.LoadTimes(base, data)
		size = index.TimeEntrySize
		entry = func() error { return d.emit("time", "timestamp", i64(0), "offset", base+i32(8)) }
	default:
		_, bad = index.LoadAborted(base, data)
		size = index.AbortedEntrySize
		entry = func() error {
			return d.emitAborted(index.AbortedTxn{
				ProducerID: i64(2), FirstOffset: i64(10), LastOffset: i64(18), LastStableOffset: i64(26),
			})
		}
	}

	used := len(bytes.TrimRight(data, "\x00")) // zeros at the end are reserved space
	for ; pos < used && pos+size <= len(data) && err == nil; pos += size {
		err = entry()
	}
	switch {
	case err != nil:
		return err
	case bad != nil:
		return d.emitInvalid(0, int64(len(data)), bad)
	case pos < len(data):
		return d.emit("reserved", "position", pos, "size", len(data)-pos)
	}
	return nil
}

func (d *Dumper) emitAborted(t index.AbortedTxn) error {
	return d.emit("aborted", "producer_id", t.ProducerID, "first_offset", t.FirstOffset, "last_offset", t.LastOffset,
		"last_stable_offset", t.LastStableOffset)
}

func (d *Dumper) dumpSnapshot(data []byte) error {
	snapshot, err := log.DecodeSnapshot(data)
	if err != nil {
		return d.emitInvalid(0, int64(len(data)), err)
	}
	if snapshot.TopicID != "" {
		err = d.emit("owner", "topic_id", snapshot.TopicID, "partition", snapshot.Partition, "offset", snapshot.Offset)
	}
	for i := 0; i < len(snapshot.Producers) && err == nil; i++ {
		p := snapshot.Producers[i]
		err = d.emit("producer", "producer_id", p.ProducerID, "producer_epoch", p.Epoch, "last_sequence", p.LastSequence,
			"last_timestamp", p.LastTimestamp, "coordinator_epoch", p.CoordinatorEpoch, "open_transaction_offset", p.TxnStart)
	}
	for i := 0; snapshot.Aborted != nil && i < snapshot.Aborted.Len() && err == nil; i++ {
		err = d.emitAborted(snapshot.Aborted.At(i))
	}
	return err
}
