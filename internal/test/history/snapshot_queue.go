package history

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// queueSnapshot is the state of an engine's queue.
type queueSnapshot struct {
	now        int64 // the wall clock in ms, before the jobs were read
	topics     []string
	unfinished map[position]bool // the open and dead jobs
	scheduled  map[position]bool // those that are not due yet
}

// readQueue reads the jobs of a queue. That makes it take in the records that it has not seen.
func readQueue(ctx context.Context, b *broker.Broker, name string, info *stream.QueueInfo) (*queueSnapshot, error) {
	s := &queueSnapshot{now: b.NowMillis(), topics: info.Topics, unfinished: map[position]bool{}}
	q, err := b.QueueAdmin.Queue(name)
	if err != nil {
		return nil, err
	}
	for job, err := range q.Reader.Scan(ctx, query.Query{}) {
		if err != nil {
			return nil, err
		}
		tp := stream.TopicPartition{Topic: job.Record.Topic, Partition: job.Record.Partition}
		at := position{tp, job.Status.Offset}
		s.unfinished[at] = true
		if job.Status.State == jobtable.Scheduled && job.Due > s.now {
			put(&s.scheduled, at, true)
		}
	}
	return s, nil
}

// countJobs sums up what a queue has done without a delivery, on all engines of the history. An engine counts a change
// before it is durable, and keeps the count when it crashes, so the sums are upper bounds.
func (h *History) countJobs(name string) (sum stats.Counts) {
	var engines []*broker.Broker
	h.note(func(tick) { engines = slices.Clone(h.engines) })
	for _, b := range engines {
		q := b.Queues().Queue(name)
		if q == nil {
			continue
		}
		d, _ := q.Stats(stats.FromStore) // a closed engine still has the counts
		sum.Duplicates += d.Counts.Duplicates
		sum.Cancelled += d.Counts.Cancelled
		sum.Replaced += d.Counts.Replaced
		sum.Rescheduled += d.Counts.Rescheduled
		sum.Dismissed += d.Counts.Dismissed
		sum.Redriven += d.Counts.Redriven
	}
	return sum
}

// dueTime returns when a queue takes a job to be due, in ms; 0 if it does not say.
func dueTime(b *broker.Broker, name string, p position) int64 {
	q, err := b.QueueAdmin.Queue(name)
	if err != nil {
		return 0
	}
	only := query.Filter{Topic: p.Topic, Partition: &p.Partition, Offset: &p.offset}
	for job, err := range q.Reader.Scan(context.Background(), query.Query{Filter: only}) {
		if err == nil {
			return job.Due
		}
	}
	return 0
}
