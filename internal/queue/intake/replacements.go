package intake

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// ReadReplacements makes the queue read the replacements that are already in its partitions. Call it before producing a record that
// replaces a job, so that none of them can be mistaken for a later replacement. It waits for no transaction, and skips what it cannot
// read.
func (in *Intake) ReadReplacements(ctx context.Context) error {
	if copying, ok := in.queue.Host.(ledger.CopyingHost); ok {
		if err := copying.CatchUpToStable(ctx); err != nil {
			return err
		}
	}
	return in.reader.ReadReplacements(ctx)
}

// HasOnePartition reports whether the queue has a single partition. Its log then orders all records, and ReadReplacements is not needed.
func (in *Intake) HasOnePartition() bool {
	q := in.queue
	if q.Lock() != nil {
		return false
	}
	defer q.UnlockAndSave()
	return len(q.Settings.Topics) == 1 && len(q.Topics[q.Settings.Topics[0]].Partitions) == 1
}

// Announce tells the queue that a record which has just been produced replaces the job with an id. From then on, no earlier record of the
// id starts. Announce waits until the announcement is durable, but not for a backlog or a transaction. kinds are the names of the
// record's kind. Errors: also kafka.ErrInvalidRecord if the id belongs to another kind.
func (in *Intake) Announce(ctx context.Context, id string, record ledger.Place, kinds []string) error {
	q := in.queue
	if q.IsReadOnly {
		return kafka.ErrReadOnly
	}
	err := in.announce(id, record, kinds)
	if copying, ok := q.Host.(ledger.CopyingHost); ok && errors.Is(err, kafka.ErrUnknownJob) { // the partition is new
		if err = copying.CatchUpToStable(ctx); err == nil {
			err = in.announce(id, record, kinds)
		}
	}
	if err != nil {
		return in.settleRefusal(ctx, err)
	}
	return q.Flush(ctx)
}

func (in *Intake) announce(id string, record ledger.Place, kinds []string) error {
	q := in.queue
	if err := q.Lock(); err != nil {
		return err
	}
	defer q.UnlockAndSave()
	p := q.Partition(record.TopicPartition)
	switch {
	case p == nil || record.Offset < 0 || record.Offset >= jobtable.NoRecord || len(id) > jobtable.MaxID:
		return q.UnknownPlace(record)
	case !p.Refresh():
		return p.Failed()
	}
	in.ids.LoadSuccessors()
	if err := in.ids.LoadSuccessorsOf(p); err != nil {
		return err
	}

	in.reader.CatchUpTo(p, min(record.Offset+1, p.Bounds.End)).Step()
	if err := in.takeRefusal(p, record.Offset); err != nil {
		return err
	}
	refusal, err := in.ids.Announce(p, id, record.Offset, kinds)
	if refusal != "" {
		return in.refuse(p.Key(record.Offset), refusal)
	}
	return err
}
