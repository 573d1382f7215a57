package deadletter

import (
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Copy is a record for a dead-letter topic.
type Copy struct {
	Partition  int32 // of the original
	Key, Value []byte
	Headers    []kafka.Header // of the original
	Errors     []kafka.Header // added by the queue
}

// deadJob is a job that needs a copy.
type deadJob struct {
	partition *ledger.Partition
	status    jobtable.Job
	record    records.Record
}

// deadLetter returns the record with the headers that say where and why it died.
func (job *deadJob) deadLetter(queue string) Copy {
	d := &job.record
	header := func(name, value string) kafka.Header {
		return kafka.Header{Key: kafka.ErrorHeaders + name, Value: []byte(value)}
	}
	value, headers := d.Contents()
	_, headers = identity.CutOrigin(headers, d.Offset)
	return Copy{
		Partition: d.Partition, Key: d.Key, Value: value,
		Headers: slices.DeleteFunc(headers, func(h kafka.Header) bool {
			return strings.HasPrefix(h.Key, kafka.ErrorHeaders) // of an earlier death
		}),
		Errors: []kafka.Header{
			header("topic", d.Topic),
			header("partition", strconv.Itoa(int(d.Partition))),
			header("offset", strconv.FormatInt(d.Offset, 10)),
			header("group", queue),
			header("delivery.count", strconv.Itoa(int(job.status.Attempts))),
			header("message", job.status.Reason),
		},
	}
}
