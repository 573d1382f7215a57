package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// resetOnCluster resets the offsets of a queue on a cluster, as resetQueue does on an engine. It counts records by reading them.
func (r offsetResetter) resetOnCluster(ctx context.Context, b backendClient, req ResetRequest, out Out[OffsetReset]) error {
	name := string(req.Group)
	if !req.Queue {
		return errNeedsEngine
	}
	info, err := b.describeQueue(ctx, name)
	if err != nil {
		return err
	}
	if info.Open > 0 {
		return kafka.QueueIsOpen(name)
	}
	groups, err := b.client.Admin().Groups(ctx, name)
	if err != nil {
		return err
	}
	isShareGroup, err := b.isShareGroup(ctx, name)
	if err != nil {
		return err
	}
	consumer, err := b.client.NewConsumer(ctx, stream.ConsumerConfig{
		Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, Reuse: true, MaxWait: countWait,
	})
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx)) // it has nothing to commit

	plan := clusterReset{backendClient: b, req: req, floors: groups[0].Offsets, consumer: consumer, observer: out}
	if err := plan.addMoves(ctx); err != nil {
		return err
	}
	if isShareGroup {
		if err := r.apply(ctx, b.client, name, plan.moves, out); err != nil {
			return err
		}
		noteMoves(out, name, plan.moves)
		return nil
	}
	if err := plan.countJobs(ctx); err != nil {
		return err
	}
	settings := meta.Queue{Topics: info.Topics}
	meta.CopyQueueSettings(&settings, &info)
	if err := r.applyToQueue(ctx, b.client, name, settings, plan.moves, out); err != nil {
		return err
	}
	if plan.hasJobs { // a listing does not show which of them have a timeline
		noteTimelines(out, name, "its jobs in these partitions")
	}
	return nil
}

// countWait is how long a poll takes that finds only the markers of transactions.
const countWait = 20 * time.Millisecond

// clusterReset plans the reset of a queue.
type clusterReset struct {
	backendClient
	req      ResetRequest
	floors   stream.Offsets // of the queue
	consumer stream.Consumer
	observer Observer
	read     int64 // records

	moves    []OffsetReset
	counters []recordCounter // for each move
	hasJobs  bool            // that are open or dead, in those partitions
}

// partitions returns the partitions whose offsets the reset moves, in order.
func (c *clusterReset) partitions(ctx context.Context) (tps []stream.TopicPartition, _ error) {
	numbers := c.req.Topics
	if len(numbers) == 0 {
		numbers = map[string][]int32{}
		for tp := range c.floors {
			numbers[tp.Topic] = nil
		}
	}
	if len(numbers) == 0 {
		return nil, errors.New("no offset would move")
	}
	topics, err := c.client.Admin().Topics(ctx, slices.Sorted(maps.Keys(numbers))...)
	for _, t := range topics {
		for _, n := range numbers[t.Name] {
			if int(n) >= t.Partitions {
				return nil, fmt.Errorf("%w: %s has partitions 0 to %d", stream.ErrUnknownTopic, t.Name, t.Partitions-1)
			}
		}
		for n := range int32(t.Partitions) {
			if len(numbers[t.Name]) == 0 || slices.Contains(numbers[t.Name], n) {
				tps = append(tps, stream.TopicPartition{Topic: t.Name, Partition: n})
			}
		}
	}
	return tps, err
}

func (c *clusterReset) addMoves(ctx context.Context) error {
	tps, err := c.partitions(ctx)
	if err != nil {
		return err
	}
	starts, err := c.client.Admin().StartOffsets(ctx, tps...)
	if err != nil {
		return err
	}
	ends, err := c.client.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return err
	}
	for _, tp := range tps {
		records, err := c.newCounter(ctx, tp, starts[tp].Offset)
		if err != nil {
			return err
		}
		resolve := func(to stream.OffsetSpec) (int64, error) {
			return internals.ResolveOffset(to, -1, starts[tp].Offset, ends[tp].Offset, func(t time.Time) (int64, bool, error) {
				found, err := c.client.Admin().OffsetsForTime(ctx, t, tp)
				return found[tp].Offset, len(found) > 0, err
			})
		}
		m := OffsetReset{Group: c.req.Group, Topic: tp.Topic, Partition: tp.Partition}
		floor, hasFloor := c.floors[tp]
		if hasFloor {
			m.Old = &floor.Offset
		}
		if m.New, err = c.req.newOffset(resolve, records, floor.Offset); err != nil {
			return err
		}
		m.Records = distance(records, floor.Offset, m.New)
		c.moves = append(c.moves, m)
		c.counters = append(c.counters, records)
	}
	return ctx.Err()
}

// newCounter returns a counter for the committed records of a partition. The counter works until ctx ends.
func (c *clusterReset) newCounter(ctx context.Context, tp stream.TopicPartition, start int64) (recordCounter, error) {
	if err := errors.Join(c.consumer.Assign(tp), c.consumer.SeekToEnd(tp)); err != nil {
		return recordCounter{}, err
	}
	stable, err := c.consumer.Position(tp)
	backlog := func(from, to int64, _ bool) (records, _ int64, err error) {
		records, err = c.countRecords(ctx, span{tp, from, to})
		return records, kafka.NoTimestamp, err
	}
	return recordCounter{backlog: backlog, committed: true, start: start, end: stable}, err
}

func (c *clusterReset) countRecords(ctx context.Context, s span) (n int64, _ error) {
	if s.from >= s.to {
		return 0, nil
	}
	if err := errors.Join(c.consumer.Assign(s.tp), c.consumer.Seek(s.tp, s.from)); err != nil {
		return 0, err
	}
	read := internals.CatchUp{Admin: c.client.Admin(), Consumer: c.consumer}
	read.Visit = func(records []stream.Record) error {
		for i := 0; i < len(records) && records[i].Offset < s.to; i++ {
			n++
		}
		c.read += int64(len(records))
		c.observer.Progress(Progress{What: "records", Done: c.read})
		return nil
	}
	err := read.To(ctx, stream.Offsets{s.tp: {Offset: s.to}})
	return n, err
}

// countJobs sets the Jobs of the moves.
func (c *clusterReset) countJobs(ctx context.Context) error {
	byPartition := map[stream.TopicPartition]*OffsetReset{}
	for i := range c.moves {
		c.moves[i].Jobs = &JobsReset{}
		byPartition[c.moves[i].topicPartition()] = &c.moves[i]
	}
	for job, err := range c.ListJobs(ctx, string(c.req.Group), stream.JobFilter{States: unfinishedStates}) {
		if err != nil {
			return fmt.Errorf("cannot count the queue's jobs: %w", err)
		}
		m := byPartition[placeOf(&job).TopicPartition]
		if m == nil {
			continue
		}
		m.Jobs.add(&job, m.New)
		c.hasJobs = true
	}
	for i, m := range c.moves {
		if m.Old == nil {
			continue
		}
		later, err := c.counters[i].between(m.New, c.counters[i].end)
		if err != nil {
			return err
		}
		m.Jobs.Repeated = max(later-m.Jobs.Renewed-m.Jobs.Revived, 0)
	}
	return nil
}

// add counts an open or a dead job of a partition that is reset to an offset.
func (jobs *JobsReset) add(job *stream.Job, to int64) {
	switch isDead := job.State == stream.JobDead; {
	case job.Offset < to && isDead:
		jobs.Dismissed++
	case job.Offset < to:
		jobs.Skipped++
	case isDead:
		jobs.Revived++
	default:
		jobs.Renewed++
	}
}
