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
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/vfs"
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

var dumpName = regexp.MustCompile(`(\.(?:log|tail|index|timeindex|txnindex|snapshot))(\.[a-z]+)?$`)

var offsetInName = regexp.MustCompile(`(?:^|\.)(\d{20})\.`)

// Dump decodes a file, a partition's directory, or all partitions in a directory. keep selects among the partitions.
// Invalid bytes are entries, not errors. It returns the number of files.
func (d *Dumper) Dump(ctx context.Context, name string, keep func(string, int32) bool) (files int, _ error) {
	info, err := d.FS.Stat(name)
	if err != nil {
		return 0, err
	}
	if !info.Dir {
		return 1, d.file(ctx, name)
	}
	infos, err := d.FS.List(name)
	for _, i := range infos {
		_, isFile := parseFile(name, i)
		tp, isPartition := parsePartition(i.Name)
		if isFile || i.Name == dirTopics || path.Base(name) == dirQuarantine ||
			isPartition && keep(tp.Topic, tp.Partition) {
			n, err := d.Dump(ctx, path.Join(name, i.Name), keep)
			if files += n; ignoreMissing(err) != nil { // a running engine removes files
				return files, err
			}
		}
	}
	return files, err
}

func (d *Dumper) emit(kind string, fields ...any) error { return d.Entry(Entry{kind, fields}) }

func (d *Dumper) invalid(pos, size int64, reason error) error {
	return d.emit(Invalid, "position", pos, "size", size, "reason", reason.Error())
}

func (d *Dumper) file(ctx context.Context, name string) error {
	m := dumpName.FindStringSubmatch(name)
	if m == nil {
		return fmt.Errorf("%s is not a .log, .index, .timeindex, .txnindex, .snapshot or .tail file", name)
	}
	var base int64
	if m := offsetInName.FindStringSubmatch(path.Base(name)); m != nil {
		base, _ = strconv.ParseInt(m[1], 10, 64)
	}
	return withFile(d.FS, name, func(r *reader) error {
		if err := errors.Join(ctx.Err(), d.emit("file", "name", name, "size", r.Size())); err != nil {
			return err
		}
		if m[1] == extLog || m[1] == ".tail" {
			return d.segment(ctx, r, base)
		}
		data, err := r.read(0, r.Size())
		if err != nil {
			return err
		}
		if m[1] == extSnapshot {
			return d.snapshot(data)
		}
		return d.index(m[1], base, data)
	})
}

func (d *Dumper) segment(ctx context.Context, r *reader, base int64) error {
	return log.ScanFile(r, base, math.MaxInt64, true, func(s log.Span) error {
		switch zeros, err := r.reserved(s); {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case zeros:
			return d.emit("reserved", "position", s.Pos, "size", s.Size)
		case s.Size == 0:
			return d.emit("gap", "base_offset", s.From, "last_offset", s.To-1)
		case s.Err != nil:
			return d.invalid(s.Pos, s.Size, cmp.Or(r.checkLegacy(s.Pos), r.failed, s.Err))
		}
		return d.batch(s)
	})
}

func (d *Dumper) batch(s log.Span) error {
	b, kind := s.Batch, "batch"
	fields := []any{
		"base_offset", s.From, "last_offset", s.To - 1, "count", b.Count(), "position", s.Pos, "size", s.Size,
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
			kind, fields = "marker", append(fields, "commit", m.Commit, "coordinator_epoch", m.CoordinatorEpoch)
		}
	}
	err := d.emit(kind, fields...)
	if err != nil || d.Record == nil || b.Control() {
		return err
	}
	if bad := d.decoder.each(b, func(r *batch.Record) {
		if err == nil {
			err = d.Record(r)
		}
	}); bad != nil && err == nil {
		return d.invalid(s.Pos, s.Size, bad)
	}
	return err
}

// index prints the entries as they are stored, so that a damaged file can be read too.
func (d *Dumper) index(ext string, base int64, data []byte) (err error) {
	var size, pos int
	var bad error
	var entry func() error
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
		size, entry = index.AbortedEntrySize, func() error {
			return d.aborted(index.AbortedTxn{
				ProducerID: i64(2), FirstOffset: i64(10), LastOffset: i64(18), LastStableOffset: i64(26),
			})
		}
	}
	for used := len(bytes.TrimRight(data, "\x00")); pos < used && pos+size <= len(data) && err == nil; pos += size {
		err = entry()
	}
	switch {
	case err != nil:
		return err
	case bad != nil:
		return d.invalid(0, int64(len(data)), bad)
	case pos < len(data):
		return d.emit("reserved", "position", pos, "size", len(data)-pos)
	}
	return nil
}

func (d *Dumper) aborted(t index.AbortedTxn) error {
	return d.emit("aborted", "producer_id", t.ProducerID, "first_offset", t.FirstOffset, "last_offset", t.LastOffset,
		"last_stable_offset", t.LastStableOffset)
}

func (d *Dumper) snapshot(data []byte) error {
	s, err := log.DecodeSnapshot(data)
	if err != nil {
		return d.invalid(0, int64(len(data)), err)
	}
	if s.TopicID != "" {
		err = d.emit("owner", "topic_id", s.TopicID, "partition", s.Partition, "offset", s.Offset)
	}
	for i := 0; i < len(s.Producers) && err == nil; i++ {
		p := s.Producers[i]
		err = d.emit("producer", "producer_id", p.ProducerID, "producer_epoch", p.Epoch, "last_sequence", p.LastSequence,
			"last_timestamp", p.LastTimestamp, "coordinator_epoch", p.CoordinatorEpoch, "open_transaction_offset", p.TxnStart)
	}
	for i := 0; s.Aborted != nil && i < s.Aborted.Len() && err == nil; i++ {
		err = d.aborted(s.Aborted.At(i))
	}
	return err
}
