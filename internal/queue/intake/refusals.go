package intake

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
)

// A record whose id belongs to another kind becomes a dead job, since the queue cannot tell whether its producer is waiting. If the
// producer then asks, it gets the reason as an error, and the job is removed.

// maxRecentRefusals is far more than happen while a producer in another process repeats a call.
const maxRecentRefusals = 1024

// takeRefusal returns kafka.ErrInvalidRecord if the record at an offset has been refused, and removes its job. It needs the lock.
func (in *Intake) takeRefusal(p *ledger.Partition, offset int64) error {
	if refusal := in.refusals[p.Key(offset)]; refusal != nil || !p.HasDead() || offset >= p.Table.Next() {
		return refusal
	}
	job, err := p.Table.GetSingle(offset)
	if err != nil || !rules.IsOfOtherKind(&job) {
		return err
	}
	if _, err := p.Apply(job, job, rules.Event{Kind: rules.Dismissed}); err != nil {
		return err
	}
	return in.refuse(p.Key(offset), job.Reason)
}

// refuse returns the error for a record, and remembers it for a call whose reply gets lost. It needs the lock.
func (in *Intake) refuse(record ledger.Key, reason string) error {
	if len(in.refusals) >= maxRecentRefusals || in.refusals == nil {
		in.refusals = map[ledger.Key]error{}
	}
	in.refusals[record] = fmt.Errorf("%w: %s", kafka.ErrInvalidRecord, reason)
	return in.refusals[record]
}

// settleRefusal returns err, and first flushes the queue if that is a refusal. Otherwise the queue might run the record after a crash.
func (in *Intake) settleRefusal(ctx context.Context, err error) error {
	if !errors.Is(err, kafka.ErrInvalidRecord) {
		return err
	}
	return cmp.Or(in.queue.Flush(ctx), err)
}
