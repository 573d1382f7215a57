package operator

import (
	"cmp"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Send durably puts a letter into its box, unless it is a repeat, and wakes the job with its id. If the letter has a start and the id
// no open job, it returns once a job has been enqueued. gates are those of the start's topic, or nil.
// Errors: kafka.ErrUnknownJob, ErrBufferFull, ErrDiskFull; ErrInvalidRecord and ErrRecordTooLarge for the limits; ErrInvalidConfig for a
// start in a topic of another queue; those of Letter.TakeRoom.
func (o *Operator) Send(ctx context.Context, letter *mail.Letter, gates *bound.Set) error {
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
	var ticket bound.Ticket
	defer ticket.Settle()
	number, err := o.deliver(*letter, noJob, gates, &ticket)
	mayStart := err == nil && letter.Start != nil
	var pin *mail.Pin
	if mayStart {
		pin = o.starter.Begin(letter.ID)
	}
	q.UnlockAndSave()
	if mayStart {
		err = o.starter.Await(ctx, letter.ID, number, pin)
	}
	if err != nil {
		return err
	}
	return q.Flush(ctx)
}

// deliver stores a letter, and returns the number of the new message, or 0 if the letter is a repeat. noJob is the error from looking up
// the letter's id. Since that lookup, the job may have ended or begun its next round. If the letter starts a job, deliver sets ticket.
func (o *Operator) deliver(letter mail.Letter, noJob error, gates *bound.Set, ticket *bound.Ticket) (number int64, _ error) {
	q := o.queue
	cameWithStart := letter.Start != nil
	if cameWithStart {
		if err := q.CheckTopic(letter.Start.Topic); err != nil {
			return 0, err
		}
	}
	isRepeat, dropped, err := mail.Screen(q, &letter)
	if isRepeat || err != nil {
		return 0, err
	}
	if dropped.HasHadStart() {
		letter.Start = nil
	}

	holder, holderErr := o.ids.OpenHolder(letter.ID)
	isDue, err := o.starter.IsDue(letter.ID)
	switch err := cmp.Or(holderErr, err); {
	case err != nil:
		return 0, err
	case holder.Partition != nil:
		return o.deliverTo(holder, &letter, dropped)
	case isDue || o.ids.HasSuccessor(letter.ID): // a successor may turn out to be no open job
		return o.deliverAhead(&letter, dropped, letter.Start != nil && !isDue)
	case letter.Start != nil:
		if *ticket, err = letter.TakeRoom(gates); err != nil {
			return 0, err
		}
		if err := mail.NoteSentToDead(q, letter.ID); err != nil { // no other job can have left the mail that is there
			return 0, err
		}
		return o.deliverAhead(&letter, dropped, true)
	case cameWithStart:
		q.Drops.Warn("message is dropped again, since a message starts at most one job", "queue", q.Name, "id", letter.ID,
			"box", letter.Box)
		return 0, nil
	case noJob != nil:
		return 0, noJob
	}
	if holder, err = o.ids.DeadHolder(letter.ID); holder.Partition == nil {
		return 0, cmp.Or(err, q.UnknownID(letter.ID))
	}
	return o.deliverTo(holder, &letter, dropped)
}

// deliverAhead stores a letter for a job that does not exist yet. With starts, the letter's own start will create that job.
func (o *Operator) deliverAhead(letter *mail.Letter, dropped *mail.Earlier, starts bool) (number int64, _ error) {
	q := o.queue
	home, err := homeOf(q, letter)
	if home == nil {
		return 0, cmp.Or(err, q.UnknownID(letter.ID))
	}
	if number, err = o.post.Deliver(q, home, letter, dropped); err == nil && starts {
		o.starter.MakeDue(home, letter.ID, number)
	}
	return number, err
}

// homeOf returns the topic for a new mailbox. It prefers the topic of the letter's start, so that the mail is deleted only together with
// its job's topic.
func homeOf(q *ledger.Queue, letter *mail.Letter) (*ledger.Topic, error) {
	return q.FindTopic(func(t *jobtable.Topic) (bool, error) {
		if letter.Start == nil {
			return true, nil
		}
		own := q.Topics[letter.Start.Topic]
		return own == nil || len(own.Partitions) == 0 || own.Jobs == t, nil
	})
}

func (o *Operator) deliverTo(holder ids.Holder, letter *mail.Letter, dropped *mail.Earlier) (number int64, _ error) {
	p := holder.Partition
	// Waking comes first: it does no harm if the letter is refused, and no commit falls between the two.
	job, err := o.notes.Wake(p, holder.Job)
	if err != nil {
		return 0, err
	}
	if number, err = o.post.Deliver(o.queue, p.Topic, letter, dropped); err != nil {
		return 0, err
	}
	// The letter counts, even if these fail.
	_ = notes.AddEvent(p, &job, jobtable.Event{Kind: jobtable.EventMessage, Box: letter.Box, Message: number})
	if job.State.IsDead() {
		_ = mail.NoteSentToDead(o.queue, letter.ID)
	}
	return number, nil
}
