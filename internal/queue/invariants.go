package queue

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// CheckInvariants returns an error if the queue breaks an invariant of the package doc. It reads all jobs, and is for
// tests.
func (q *Queue) CheckInvariants() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.checkInvariants(never)
}

// checkInvariants checks partitions until they have that many spans together. It passes over those that it cannot read.
func (q *Queue) checkInvariants(maxSpans int64) error {
	openIDs := map[string]bool{}
	for _, t := range q.topics {
		for _, p := range t.partitions {
			if !p.isRecovered {
				continue
			}
			maxSpans -= 1 + p.table.Spans(jobtable.ByOffset)
			if maxSpans < 0 {
				return nil
			}
			err := p.checkInvariants(openIDs)
			if err != nil && !errors.Is(err, kafka.ErrMetaFailed) && !errors.Is(err, kafka.ErrCorrupt) {
				return fmt.Errorf("%s: %w", p.tp, err)
			}
		}
	}
	return nil
}

func (p *partition) checkInvariants(openIDs map[string]bool) error {
	spans, err := p.table.Check()
	if err != nil {
		return err
	}
	for _, job := range spans {
		if err := p.checkJob(&job, openIDs); err != nil {
			return fmt.Errorf("%+v: %w", job, err)
		}
	}
	for key, l := range p.queue.leases {
		if key.partition != p {
			continue
		}
		if job, err := p.table.Get(l.Offset); err == nil && job != l.job {
			return fmt.Errorf("a lease has %+v, and the table %+v", l.job, job)
		}
	}
	return nil
}

func (p *partition) checkJob(job *jobtable.Job, openIDs map[string]bool) error {
	q := p.queue
	_, isCandidate := p.candidates[job.Offset]
	switch {
	case job.End() > p.table.Next():
		return fmt.Errorf("it lies beyond %d", p.table.Next())
	case job.State == jobtable.InWork && q.leases[leaseKey{p, job.Offset}] == nil:
		return errors.New("it has no lease")
	case job.State == jobtable.PoisonCandidate && !isCandidate:
		return errors.New("it is not among the poison candidates")
	case job.Is(jobtable.HasSlot) && (job.Key == 0 || job.State == jobtable.Held || job.State.IsDead()):
		return errors.New("it has a slot")
	}

	if job.State == jobtable.Held && p.perKey == int64(q.settings.PerKey) {
		queue, err := p.table.KeyQueue(job.Key)
		if err != nil {
			return err
		}
		if q.hasFreeSlot(queue.Slots) || q.settings.PerKey == 0 {
			return fmt.Errorf("it is held, and only %d slots are taken", queue.Slots)
		}
	}

	if job.ID == "" || !job.IsOpen() {
		return nil
	}
	if openIDs[job.ID] {
		return errors.New("another open job has its id")
	}
	openIDs[job.ID] = true
	owner, _, err := p.topic.jobs.Owner(job.ID)
	if err == nil && (!owner.IsOpen() || owner.Location != jobtable.Location{Partition: p.tp.Partition, Offset: job.Offset}) {
		return fmt.Errorf("its id belongs to %+v", owner)
	}
	return err
}
