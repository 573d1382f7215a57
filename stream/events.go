package stream

import (
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
)

// Events tells the program what happened to its data. Nil funcs are skipped. A panic in one is recovered and logged.
//
// The funcs run one at a time, in order, on a goroutine of the engine. The work that caused an event waits for it, often with
// locks held, so a func should return quickly and not call the engine. If a func takes more than a second, that work continues,
// and up to 100 000 later events are queued. Open waits up to Options.CloseTimeout for the events of recovery.
type Events struct {
	// TailCut: after an unclean shutdown or a failed sync, recovery found the log's end at offset end. The n bytes after
	// it, including reserved space, were moved to the file quarantine, which is "" if a failing disk prevented the copy.
	// If they include whole batches, the file name ("….12-batches.tail") and BatchesCut say how many.
	TailCut func(tp TopicPartition, end, n int64, quarantine string)
	// IndexRebuilt: a missing or invalid index was rebuilt from the log. That alone loses no record; Engine.Verify tells
	// whether the records are damaged too.
	IndexRebuilt func(tp TopicPartition, baseOffset int64, reason error)
	// PartitionState: a partition's state has changed. err is the cause, nil with PartitionOK. See Admin.Health.
	PartitionState func(tp TopicPartition, s PartitionState, err error)
	// MetaFailed: a storage error has stopped the metadata store. Until MetaRecovered, commits, topic changes, first
	// appends, new segments and new producers fail with ErrMetaFailed. Other appends and reads still work. The engine
	// reopens the store when the disk works again.
	MetaFailed    func(err error)
	MetaRecovered func()
	// StrayDirectory: a partition directory that belongs to no topic has been renamed. If that fails, to equals from
	// and the engine retries.
	StrayDirectory func(from, to string)
	// OffsetClamped: an offset was past the log's end and was moved to the end. This happens to a committed offset if the
	// directory was assembled from copies of different ages, and to a consumer's position if a failed partition was
	// reopened without its last records.
	OffsetClamped func(group string, tp TopicPartition, from, to int64)
	// Corrupt: damage has been found, by a reader or in the background; once for each piece of damage. See
	// Engine.SkipCorrupt.
	Corrupt func(err *CorruptError)
	// Quarantined: a file that cannot be used has been moved to the quarantine directory.
	Quarantined func(tp TopicPartition, file, to string, reason error)
	// Expired: retention has removed the oldest segments of a partition; logStart is its log start offset now.
	Expired func(tp TopicPartition, segments int, bytes, logStart int64)
	// Compacted: the records between offsets from and to were compacted together with the earlier ones. before and after
	// are the old and new size in bytes of the replaced segments.
	Compacted func(tp TopicPartition, from, to, before, after int64)
	// ClockJumped: the wall clock has jumped ahead of elapsed time by more than an hour, as it may when a virtual machine
	// resumes. It is also called if the directory was closed for more than a week, which the engine cannot tell from a jump.
	//
	// Records that the engine has appended since Open keep the age that they had. Older segments that expire only because of the jump are
	// deleted slowly: a tenth of a partition's segments every five minutes. That limit applies until the engine has run for a day with the
	// new time, added up over restarts. If the engine was running when the clock jumped, it keeps those segments for a day, also across
	// restarts. Until then they are deleted only for RetentionBytes, when the disk is nearly full, or when later records have expired too.
	ClockJumped func(by time.Duration)
	// BatchesCut: recovery has cut whole batches from the end of a log. It is called after TailCut, with the number of batches
	// and of records. Whole batches are cut if a power cut keeps a later page of the file and loses an earlier one, or if records
	// that were synced just before it are damaged. Engine.Verify reports the file quarantine until it is removed.
	BatchesCut func(tp TopicPartition, end, batches, records int64, quarantine string)
	// PollTimeout: a member was removed from its group because it had not polled for elapsed; see
	// ConsumerConfig.MaxPollInterval. tp and offset name its last record; offset is -1 if it had none. Its uncommitted
	// records are delivered again, so a handler that is always too slow repeats them forever.
	PollTimeout func(group, member string, tp TopicPartition, offset int64, elapsed time.Duration)
	// QueueRecordsRemoved: retention, DeleteRecords or compaction has removed records that a queue had not accepted, dead ones
	// included. They count as finished. For the part of the log that the queue had not read yet, records counts offsets, so it
	// includes markers and aborted records. A removal by compaction in that part is reported when the queue reads it.
	QueueRecordsRemoved func(queue string, tp TopicPartition, records int64)
	// TakenOver: the engine has closed itself, because another instance writes to its remote copy now. Calls return ErrClosed.
	// handedOver says that the other instance has all data. Otherwise the changes that had not been uploaded exist only in this
	// directory.
	TakenOver func(handedOver bool)
	// RecordsSkipped: a consumer of this engine has jumped from offset from to offset to, because retention or DeleteRecords had
	// removed the record at its position. The argument removed says how many of the skipped offsets are no longer in the log. The
	// rest are still there, and were skipped because of ResetLatest. The offsets include markers and aborted records. group is ""
	// for a consumer without one.
	RecordsSkipped func(group string, tp TopicPartition, from, to, removed int64)
}

// runOn wraps each function so that it runs on queue, and logs a panic. Most events happen under locks.
func (e *Events) runOn(queue *usercode.Queue, logger *slog.Logger) {
	fields := reflect.ValueOf(e).Elem()
	for i := range fields.NumField() {
		field, name := fields.Field(i), fields.Type().Field(i).Name
		if field.IsNil() {
			continue
		}
		fn := reflect.ValueOf(field.Interface())
		field.Set(reflect.MakeFunc(fn.Type(), func(args []reflect.Value) []reflect.Value {
			args = slices.Clone(args) // the call may come after this one has returned
			queued := queue.Notify(func() {
				defer func() {
					if v := recover(); v != nil {
						logger.Error("event callback panicked", "event", name, "panic", v)
					}
				}()
				fn.Call(args)
			})
			if !queued {
				logger.Error("event dropped: an earlier event callback has not returned", "event", name)
			}
			return nil
		}))
	}
}
