package queue

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// This file joins package succession to the tables and the logs.

// successionPause is how long a job waits before it asks again whether it may start.
const successionPause = time.Second

// awaitsSuccession reports whether a job must not start, because an unread record has replaced it, or because the job that it has
// replaced may still succeed.
func (p *partition) awaitsSuccession(job *jobtable.Job) bool {
	if job.ID == "" {
		return false
	}
	q := p.queue
	q.loadSuccessors()
	return q.lines.IsAnnounced(job.ID) || q.overdue[job.ID] != nil
}

// loadSuccessors brings those of all partitions into memory, with the next rounds that only a receipt knows of. A partition that
// cannot be read holds up no other, and is tried again at the next call.
func (q *Queue) loadSuccessors() {
	if q.hasAllSuccessors {
		return
	}
	q.hasAllSuccessors = true
	for _, t := range q.topics {
		for _, p := range q.usedPartitions(t) {
			err := p.loadSuccessors()
			if err == nil && p.table.Spans(jobtable.InWork.Index()) > 0 {
				err = p.attach()
			}
			q.hasAllSuccessors = q.hasAllSuccessors && err == nil
		}
	}
}

// loadSuccessors brings those of the partition into memory.
func (p *partition) loadSuccessors() error {
	if p.successors != nil {
		return nil
	}
	if err := p.load(); err != nil {
		return err
	}
	stored, err := p.table.Successors()
	if err == nil && len(stored) > 0 {
		err = p.readBounds()
	}
	if err != nil {
		return err
	}

	p.successors = p.queue.lines.Open(successorStore{p}, stored)
	if _, mayLag := p.log.(CopiedLog); !mayLag && len(stored) > 0 && p.restarts == 0 { // a power cut may have taken their records
		p.successors.Remove(p.bounds.OpenedAt, never)
	}
	return nil
}

func (p *partition) unloadSuccessors() {
	if p.successors != nil {
		p.successors.Close()
		p.successors = nil
	}
	p.queue.hasAllSuccessors = false
}

// successorStore implements succession.Store.
type successorStore struct{ p *partition }

func (s successorStore) SetSuccessor(successor jobtable.Successor) {
	s.p.table.SetSuccessor(successor)
	s.p.markUnsaved()
}

func (s successorStore) RemoveSuccessor(offset int64) {
	s.p.table.RemoveSuccessor(offset)
	s.p.markUnsaved()
}

// dropReadSuccessors follows the classifying. It removes those whose records were aborted, or have left the log.
func (p *partition) dropReadSuccessors() error {
	if p.successors == nil || p.successors.IsEmpty() {
		return nil
	}
	unread, err := p.firstUnclassified()
	if err == nil {
		p.successors.Remove(0, unread)
	}
	return err
}

// expectNextRound notes that the record at an offset is the next round of a job.
func (p *partition) expectNextRound(offset int64, of *jobtable.Job) error {
	if err := p.loadSuccessors(); err != nil {
		return err
	}
	hasLostID := of.Is(jobtable.Replaced) || p.queue.lines.IsAnnounced(of.ID)
	p.successors.Expect(jobtable.Successor{Offset: offset, ID: of.ID, IsNextRound: true, IsSuperseded: hasLostID})
	return nil
}

// ReadReplacements precedes the producing of a record that replaces a job. The queue reads those that other partitions have, so
// that none of them can be taken for a later one. It waits for no transaction, and passes over what it cannot read.
func (q *Queue) ReadReplacements(ctx context.Context) error {
	if copying, ok := q.host.(CopyingHost); ok {
		if err := copying.CatchUpToStable(ctx); err != nil {
			return err
		}
	}
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	var catchUps []*catchUp
	for _, t := range q.topics {
		for _, p := range q.usedPartitions(t) {
			if p.isUsable() && !p.hasRead(p.bounds.Durable-1) {
				catchUps = append(catchUps, &catchUp{partition: p, tasks: tasksOfGet, goal: p.goalBehindTxns(p.bounds.Durable)})
			}
		}
	}
	q.unlockAndSave()

	for _, c := range catchUps {
		c.finishIfReplacing(ctx)
	}
	return kafka.ContextError(ctx)
}

// HasOnePartition reports whether the log alone has the order of all records, so that ReadReplacements is needless.
func (q *Queue) HasOnePartition() bool {
	if q.lock() != nil {
		return false
	}
	defer q.unlockAndSave()
	return len(q.settings.Topics) == 1 && len(q.topics[q.settings.Topics[0]].partitions) == 1
}

// Announce follows the producing of a record that replaces the job with an id. No earlier record of the id starts from now on.
// It waits for no backlog and no transaction, but until that is durable.
func (q *Queue) Announce(ctx context.Context, id string, record Place) error {
	if q.readOnly {
		return kafka.ErrReadOnly
	}
	err := q.announce(id, record)
	if copying, ok := q.host.(CopyingHost); ok && errors.Is(err, kafka.ErrUnknownJob) { // the partition is new
		if err = copying.CatchUpToStable(ctx); err == nil {
			err = q.announce(id, record)
		}
	}
	if err != nil {
		return err
	}
	return q.Flush(ctx)
}

func (q *Queue) announce(id string, record Place) error {
	if err := q.lock(); err != nil {
		return err
	}
	defer q.unlockAndSave()
	p := q.partition(record.TopicPartition)
	switch {
	case p == nil || record.Offset < 0 || record.Offset >= jobtable.NoRecord || len(id) > jobtable.MaxID:
		return q.unknownPlace(record)
	case !p.refresh():
		return p.failed()
	}
	q.loadSuccessors()
	if err := p.loadSuccessors(); err != nil {
		return err
	}

	c := catchUp{partition: p, tasks: tasksOfGet, goal: p.goalBehindTxns(min(record.Offset+1, p.bounds.End))}
	c.step()
	job, err := p.table.Get(record.Offset)
	if err != nil {
		return err
	}
	isPending := record.Offset >= p.table.Next() || isUnread(&job)
	if isPending {
		p.successors.Expect(jobtable.Successor{Offset: record.Offset, ID: id})
	}
	// A record that has lost the id already is not the last, however late its announcement comes.
	if isPending && !p.successors.At(record.Offset, id).IsSuperseded || !isPending && job.IsOpen() {
		p.successors.SupersedeEarlier(id)
	}
	return nil
}

// isUnread reports whether a span of a table has records that the queue has yet to classify.
func isUnread(span *jobtable.Job) bool {
	return span.State == jobtable.Unclassified || span.State == jobtable.Uncommitted || span.Is(jobtable.NeverRead)
}
