package operator

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file tells a move what a queue has yet to do beside its jobs.

// HasMail reports whether an id has unread messages.
func (o *Operator) HasMail(ctx context.Context, id string) (bool, error) {
	if err := o.queue.LockWithin(ctx); err != nil {
		return false, err
	}
	defer o.queue.Unlock()
	return mail.HasUnread(o.queue, id)
}

// CountDueStarts returns for how many ids a message is about to start a job.
func (o *Operator) CountDueStarts(ctx context.Context) int { return len(o.starter.ListDue(ctx)) }

// CountUndoing counts the cancelled or replaced jobs whose undos are not over, in the partition of from and beginning at its offset.
func (o *Operator) CountUndoing(ctx context.Context, from ledger.Place) (jobs int64, err error) {
	for hasMore := true; hasMore && err == nil; {
		err = o.reader.WithPartition(ctx, from, func(p *ledger.Partition) error {
			ending, ok, err := p.Table.EndingFrom(from.Offset)
			hasMore = ok
			if !ok {
				return err
			}
			from.Offset = ending.Offset + 1
			totals, err := p.Table.NoteTotals(ending.Offset)
			verdict, _, verdictErr := p.Table.Verdict(ending.Offset)
			if totals.Undos > 0 && (!ending.SkipsUndo || verdict.Runs != jobtable.NoUndos) {
				jobs++
			}
			return cmp.Or(err, verdictErr)
		})
	}
	return jobs, err
}
