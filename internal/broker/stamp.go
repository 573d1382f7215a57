package broker

import (
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// RecordAt returns the timestamp and the leader epoch of the record at an offset, whatever has become of its transaction. ok is false if
// the log has no such record, or if it is damaged.
func (f *LogHandle) RecordAt(offset int64) (found log.TimeOffset, ok bool, err error) {
	if err := f.p.b.beginCall(); err != nil {
		return found, false, err
	}
	defer f.p.b.endCall()
	cursor := f.NewCursor(offset)
	defer cursor.Close()
	cursor.Check = log.CheckAlways

	b, err := cursor.Next(f.EndOffset())
	if b != nil {
		found, ok, err = findRecord(cursor, b, offset)
	}
	if errors.Is(err, kafka.ErrOffsetOutOfRange) || errors.Is(err, kafka.ErrCorrupt) {
		return found, false, nil
	}
	return found, ok, f.ReadError(err)
}

func findRecord(cursor *log.Cursor, b batch.Batch, offset int64) (found log.TimeOffset, ok bool, err error) {
	defer vfs.Catch(vfs.Arm(), cursor.File(), &err)
	_, err = new(batch.Decompressor).EachRecord(b, new([]byte), log.MaxDecompressed, func(r *batch.Record) bool {
		found = log.TimeOffset{Offset: r.Offset, Timestamp: r.Timestamp, LeaderEpoch: b.LeaderEpoch()}
		ok = r.Offset == offset
		return r.Offset < offset
	})
	if err != nil {
		return found, false, cursor.Unreadable(b, err)
	}
	return found, ok, nil
}
