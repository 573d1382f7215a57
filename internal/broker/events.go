package broker

import (
	"time"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Events holds the owner's callbacks. Nil ones are skipped. They must not call the broker.
type Events struct {
	TailCut        func(tp kafka.TopicPartition, end, bytes int64, quarantine string)
	IndexRebuilt   func(tp kafka.TopicPartition, base int64, reason error)
	PartitionState func(tp kafka.TopicPartition, s kafka.PartitionState, err error)
	MetaFailed     func(err error)
	MetaRecovered  func()
	StrayDirectory func(from, to string)
	OffsetClamped  func(group string, tp kafka.TopicPartition, from, to int64)
	Corrupt        func(err *kafka.CorruptError)
	Quarantined    func(tp kafka.TopicPartition, file, to string, reason error)
	Expired        func(tp kafka.TopicPartition, segments int, bytes, logStart int64)
	Compacted      func(tp kafka.TopicPartition, from, to, before, after int64)
	ClockJumped    func(by time.Duration)
	BatchesCut     func(tp kafka.TopicPartition, end, batches, records int64, quarantine string)
	PollTimeout    func(group, member string, tp kafka.TopicPartition, offset int64, elapsed time.Duration)

	QueueRecordsRemoved func(queue string, tp kafka.TopicPartition, records int64)
	// Package stream calls these.
	TakenOver      func(handedOver bool)
	RecordsSkipped func(group string, tp kafka.TopicPartition, from, to, removed int64)
}

// logEvents returns the callbacks that all logs share. Partition.logEvents adds those of one partition.
func (o *Options) logEvents() log.Events {
	ev, lg := o.Events, o.Logger
	isReadOnly := o.ReadOnly
	return log.Events{
		TailCut: func(tp kafka.TopicPartition, c log.Cut) {
			lg.Warn("torn tail cut", "partition", tp, "end", c.End, "file", c.File, "pos", c.Pos, "bytes", c.Bytes,
				"whole_batches", c.Batches, "records", c.Records, "quarantine", c.Quarantine)
			if ev.TailCut != nil {
				ev.TailCut(tp, c.End, c.Bytes, c.Quarantine)
			}
			if ev.BatchesCut != nil && c.Batches > 0 {
				ev.BatchesCut(tp, c.End, c.Batches, c.Records, c.Quarantine)
			}
		},
		IndexRebuilt: func(tp kafka.TopicPartition, base int64, reason error) {
			report := lg.Warn
			if isReadOnly { // a healthy writer replaces the indexes whenever it compacts
				report = lg.Info
			}
			report("index rebuilt", "partition", tp, "segment", base, "reason", reason)
			if ev.IndexRebuilt != nil {
				ev.IndexRebuilt(tp, base, reason)
			}
		},
		Quarantined: func(tp kafka.TopicPartition, file, to string, reason error) {
			lg.Error("file moved to quarantine", "partition", tp, "file", file, "to", to, "reason", reason)
			if ev.Quarantined != nil {
				ev.Quarantined(tp, file, to, reason)
			}
		},
	}
}
