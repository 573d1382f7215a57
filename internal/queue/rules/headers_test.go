package rules

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A record is plain exactly if its header changes nothing about its job, since the queue then does not look at it again.
func TestIsPlain(t *testing.T) {
	for _, key := range []string{
		kafka.HeaderJobID, kafka.HeaderDue, kafka.HeaderDeadline, kafka.HeaderChild,
		kafka.HeaderReplace, kafka.HeaderKind, kafka.HeaderOutbox, "traceparent",
	} {
		rec := recordWith(t, kafka.Header{Key: key, Value: []byte("1900000000000")})
		job := kit.Must(JobOf(rec, false))(t)
		deadline := kit.Must(DeadlineOf(rec))(t)
		withoutHeader := kit.Must(JobOf(recordWith(t), false))(t)
		kit.Eq(t, key, IsPlain(rec), job == withoutHeader && deadline == 0)
	}
}

func recordWith(t *testing.T, headers ...kafka.Header) *batch.Record {
	var b batch.Builder
	b.Reset(nil)
	b.Append(1000, nil, nil, headers)
	records := b.Seal(batch.NoProducer()).Iter()
	rec := new(batch.Record)
	kit.Eq(t, "the batch has a record", records.Next(rec), true)
	return rec
}
