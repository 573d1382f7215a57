package ops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// JobsReset counts what a reset does to a queue's jobs. Jobs before the new offset become finished, and all others start anew.
type JobsReset struct {
	Skipped   int64 `json:"skipped"`   // open jobs before it
	Dismissed int64 `json:"dismissed"` // dead ones before it
	Repeated  int64 `json:"repeated"`  // finished ones from it on
	Revived   int64 `json:"revived"`   // dead ones from it on
	Renewed   int64 `json:"renewed"`   // open ones from it on, which lose their attempts and retry delays
}

// resetQueue plans or executes the reset of a queue in an engine.
func (r offsetResetter) resetQueue(ctx context.Context, e *stream.Engine, req ResetRequest, out Out[OffsetReset]) error {
	name, b := string(req.Group), internals.Broker(e)
	q, err := b.QueueAdmin.Queue(name)
	if err != nil {
		return err
	}
	d, err := q.Stats(stats.FromLogs)
	if err != nil {
		return err
	}
	if len(d.Members) > 0 {
		return kafka.QueueIsOpen(name)
	}

	has := map[stream.TopicPartition]stats.Partition{}
	for _, p := range d.Partitions {
		has[p.TopicPartition] = p
	}
	req.Committed = true // a queue sees no aborted records
	ps, err := req.namedPartitions(b.Catalog)
	if len(req.Topics) == 0 {
		ps = partitionsOfGroup(b.Catalog, slices.Collect(maps.Keys(has)), partitionsToReset)
	}
	if err != nil {
		return err
	}
	moves, err := req.plan(ctx, e, ps, out, func(p *broker.Partition) (int64, bool, error) {
		state, ok := has[p.TopicPartition()]
		if state.Floor < 0 {
			return 0, false, cmp.Or(state.Err, stream.ErrCorrupt)
		}
		return state.Floor, ok, nil
	})
	if err != nil {
		return err
	}

	withNotes := countWithNotes(ctx, q, ps)
	for i, p := range ps {
		if _, ok := has[p.TopicPartition()]; !ok {
			moves[i].Jobs = &JobsReset{}
		} else if moves[i].Jobs, err = surveyReset(q, p, moves[i].New); err != nil {
			out.Notef("the jobs of %s cannot be counted: %v", p.TopicPartition(), err) // a reset replaces lost state
		}
	}
	if err := r.applyToQueue(ctx, e, name, d.Settings, moves, out); err != nil {
		return err
	}
	if withNotes > 0 {
		noteTimelines(out, name, count(withNotes, "job"))
	}
	return nil
}

func noteTimelines(o Observer, queue, jobs string) {
	o.Notef("with these offsets %s forgets the timelines and any steps of %s", kafka.Printable(queue), jobs)
}

// applyToQueue calls apply, and sends notes on what the queue forgets.
func (r offsetResetter) applyToQueue(
	ctx context.Context, c stream.Client, name string, settings meta.Queue, moves []OffsetReset, out Out[OffsetReset],
) error {
	if err := r.apply(ctx, c, name, moves, out); err != nil {
		return err
	}
	noteQueueMoves(out, name, settings, moves)
	if slices.ContainsFunc(moves, func(m OffsetReset) bool { return m.Old != nil }) {
		noteHistory(out, name, settings.KeepFinished, " in these partitions")
	}
	return nil
}

// countWithNotes counts the open and dead jobs that have notes in these partitions. It skips what cannot be read, since surveyReset
// reports that.
func countWithNotes(ctx context.Context, q *queue.Queue, partitions []*broker.Partition) (jobs int64) {
	isReset := map[stream.TopicPartition]bool{}
	for _, p := range partitions {
		isReset[p.TopicPartition()] = true
	}
	// A record that the queue has not read yet has no notes. Scanning by state avoids reading such a backlog.
	states := slices.Concat(rules.ReadyStates, rules.DeadStates,
		[]jobtable.State{jobtable.Scheduled, jobtable.Held, jobtable.InWork, jobtable.Retrying})
	for job, err := range q.Reader.Scan(ctx, query.Query{States: states, Order: query.ByState, NoRecords: true}) {
		if err == nil && isReset[job.TopicPartition] && job.Status.Is(jobtable.HasNotes) {
			jobs += job.Status.Len()
		}
	}
	return jobs
}

// surveyReset counts the jobs of a partition on both sides of the offset to.
func surveyReset(q *queue.Queue, p *broker.Partition, to int64) (*JobsReset, error) {
	if p.Topic().UsedPartition(p.TopicPartition().Partition) == nil { // an open log would take memory
		return &JobsReset{}, nil
	}
	unfinished, err := q.Reader.Unfinished(p.TopicPartition())
	if err != nil {
		return nil, err
	}
	records, err := newRecordCounter(p, true)
	if err != nil {
		return nil, err
	}
	var failed failures
	split := func(ranges ...meta.Range) (before, after int64) {
		for _, r := range ranges {
			n, err := records.between(r.From, min(r.To, to))
			failed.add(err)
			before += n
			n, err = records.between(max(r.From, to), r.To)
			failed.add(err)
			after += n
		}
		return before, after
	}

	var jobs JobsReset
	jobs.Skipped, jobs.Renewed = split(unfinished.Open...)
	jobs.Dismissed, jobs.Revived = split(unfinished.Dead...)
	_, known := split(meta.Range{From: to, To: unfinished.Next})
	jobs.Repeated = known - jobs.Renewed - jobs.Revived
	unreadBefore, unreadAfter := split(meta.Range{From: unfinished.Next, To: records.end})
	jobs.Skipped += unreadBefore
	jobs.Renewed += unreadAfter
	if err := failed.err(); err != nil {
		return nil, err
	}
	return &jobs, nil
}

// noteQueueMoves says what a reset makes a queue forget.
func noteQueueMoves(o Observer, name string, settings meta.Queue, moves []OffsetReset) {
	name = kafka.Printable(name)
	var sum JobsReset
	added := map[string]bool{}
	for _, m := range moves {
		if !slices.Contains(settings.Topics, m.Topic) && !added[m.Topic] {
			added[m.Topic] = true
			o.Notef("with these offsets %s gets the new topic %s", name, m.Topic)
		}
		if m.Jobs != nil {
			sum.Skipped += m.Jobs.Skipped
			sum.Dismissed += m.Jobs.Dismissed
			sum.Repeated += m.Jobs.Repeated
			sum.Revived += m.Jobs.Revived
			sum.Renewed += m.Jobs.Renewed
		}
	}
	note := func(n int64, noun, format string) {
		if n > 0 {
			o.Notef("with these offsets %s %s", name, fmt.Sprintf(format, count(n, noun)))
		}
	}
	note(sum.Skipped, "open job", "loses %s")
	note(sum.Dismissed, "dead letter", "loses %s")
	note(sum.Repeated, "finished or cancelled job", "runs %s again")
	note(sum.Revived, "dead letter", "runs %s again")
	note(sum.Renewed, "open job", "forgets any attempts and retry delays of %s")
	hadJobs := slices.ContainsFunc(moves, func(m OffsetReset) bool { return m.Old != nil })
	if settings.DedupWindow > 0 && hadJobs {
		o.Notef("with these offsets %s may forget the ids of the jobs that it has accepted in these partitions", name)
	}
}
