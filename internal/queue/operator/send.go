package operator

import (
	"cmp"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Send durably puts a letter into its box, unless it is a repeat, and wakes the job with its id.
// Errors: kafka.ErrUnknownJob, ErrBufferFull, ErrDiskFull; ErrInvalidRecord and ErrRecordTooLarge for the limits.
func (o *Operator) Send(ctx context.Context, letter *mail.Letter) error {
	q := o.queue
	if q.IsReadOnly {
		return kafka.ErrReadOnly
	}
	if err := letter.Check(); err != nil {
		return err
	}
	_, noJob := o.reader.PlaceOf(ctx, letter.ID) // the queue reads the records that may have the id
	if noJob != nil && !errors.Is(noJob, kafka.ErrUnknownJob) {
		return noJob
	}
	if err := q.LockWithin(ctx); err != nil {
		return err
	}
	err := o.deliver(letter, noJob)
	q.UnlockAndSave()
	if err != nil {
		return err
	}
	return q.Flush(ctx)
}

// deliver follows the lookup of the letter's id, which has returned noJob. The job may have ended since, or begun its next round.
func (o *Operator) deliver(letter *mail.Letter, noJob error) error {
	q := o.queue
	if isRepeat, err := mail.IsRepeat(q, letter); isRepeat || err != nil {
		return err
	}
	holder, err := o.ids.OpenHolder(letter.ID)
	hasSuccessor := o.ids.HasSuccessor(letter.ID)
	if holder.Partition == nil && err == nil && !hasSuccessor && noJob == nil {
		holder, err = o.ids.DeadHolder(letter.ID)
	}
	switch {
	case err != nil:
		return err
	case holder.Partition != nil:
		return o.deliverTo(holder, letter)
	case !hasSuccessor:
		return cmp.Or(noJob, q.UnknownID(letter.ID))
	}
	home, err := q.FindTopic(func(*jobtable.Topic) (bool, error) { return true, nil })
	if home == nil {
		return cmp.Or(err, q.UnknownID(letter.ID))
	}
	_, err = o.post.Deliver(q, home, letter)
	return err
}

func (o *Operator) deliverTo(holder ids.Holder, letter *mail.Letter) error {
	p := holder.Partition
	// Waking comes first: it does no harm if the letter is refused, and no commit falls between the two.
	job, err := o.notes.Wake(p, holder.Job)
	if err != nil {
		return err
	}
	number, err := o.post.Deliver(o.queue, p.Topic, letter)
	if err != nil {
		return err
	}
	// The letter counts, even if these fail.
	_ = notes.AddEvent(p, &job, jobtable.Event{Kind: jobtable.EventMessage, Box: letter.Box, Message: number})
	if job.State.IsDead() {
		_ = mail.NoteSentToDead(o.queue, letter.ID)
	}
	return nil
}
