package queue

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// CheckInvariants returns an error if the queue breaks an invariant of the package doc. It reads all jobs, and is for
// tests.
func (q *Queue) CheckInvariants() error {
	q.ledger.Mu.Lock()
	defer q.ledger.Mu.Unlock()
	return q.checkInvariants(ledger.Never)
}

// checkInvariants checks one partition after the other, and stops before their spans would exceed maxSpans in total. It skips the
// partitions that it cannot read.
func (q *Queue) checkInvariants(maxSpans int64) error {
	openIDs := map[string]bool{}
	for _, t := range q.ledger.Topics {
		for _, p := range t.Partitions {
			if !p.IsRecovered {
				continue
			}
			maxSpans -= 1 + p.Table.Spans(jobtable.ByOffset)
			if maxSpans < 0 {
				return nil
			}
			err := own(p).checkInvariants(openIDs)
			if err != nil && !errors.Is(err, kafka.ErrMetaFailed) && !errors.Is(err, kafka.ErrCorrupt) {
				return fmt.Errorf("%s: %w", p.TP, err)
			}
		}
	}
	return nil
}

func (p *partition) checkInvariants(openIDs map[string]bool) error {
	spans, err := p.Table.Check()
	if err != nil {
		return err
	}
	for _, job := range spans {
		if err := p.checkJob(&job, openIDs); err != nil {
			return fmt.Errorf("%+v: %w", job, err)
		}
	}
	for l := range p.queue.leases.All() {
		if l.Key().Partition != p.Partition {
			continue
		}
		if job, err := p.Table.Get(l.Offset); err == nil && job != *l.Job() {
			return fmt.Errorf("a lease has %+v, and the table %+v", *l.Job(), job)
		}
	}
	return nil
}

func (p *partition) checkJob(job *jobtable.Job, openIDs map[string]bool) error {
	q := p.queue
	_, isCandidate := q.poison.WaitingAt(p.Key(job.Offset))
	switch {
	case job.End() > p.Table.Next():
		return fmt.Errorf("it lies beyond %d", p.Table.Next())
	case job.State == jobtable.InWork && q.leases.At(p.Key(job.Offset)) == nil:
		return errors.New("it has no lease")
	case job.State == jobtable.PoisonCandidate && !isCandidate:
		return errors.New("it is not among the poison candidates")
	case job.Is(jobtable.HasSlot) && (job.Key == 0 || job.State == jobtable.Held || job.State.IsDead()):
		return errors.New("it has a slot")
	}

	if job.State == jobtable.Held {
		if err := p.parts.grouping.CheckHeld(job); err != nil {
			return err
		}
	}

	if job.ID == "" || !job.IsOpen() {
		return nil
	}
	if openIDs[job.ID] {
		return errors.New("another open job has its id")
	}
	openIDs[job.ID] = true
	owner, _, err := p.Topic.Jobs.Owner(job.ID)
	if err == nil && (!owner.IsOpen() || owner.Location != jobtable.Location{Partition: p.TP.Partition, Offset: job.Offset}) {
		return fmt.Errorf("its id belongs to %+v", owner)
	}
	return err
}
