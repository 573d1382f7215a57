package elected

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// Kafka has no DeleteFinished, and any retention would delete jobs while no keeper is up to copy them. So the keepers delete the
// records that all queues have copied and all groups have read. Kafka takes no setting that it does not know, so a retention that never
// ends marks the topic.
const (
	// FinishedRetention is the retention.ms that stands for DeleteFinished. It is 100 years.
	FinishedRetention = "3155760000000"
	// keptForGroups is how long records are kept even though all queues have copied them, since a group that has no offset yet may
	// read them. It goes by their timestamps.
	keptForGroups = 7 * 24 * time.Hour
	// weekRetention is Kafka's default, and on a stored topic it may stand for DeleteFinished.
	weekRetention = "604800000"

	deletionInterval = time.Hour
	// firstRetry is the delay after the first failed attempt to delete. By then, queues that have started together have reported
	// how far they have copied.
	firstRetry = 2 * time.Minute
)

// deletion is what a term knows of its attempts to delete the old records of one topic.
type deletion struct {
	hasWarned, hasFailed bool // the last attempt
	awaitsQueue          bool // see otherQueue.isAwaited
}

// deleteFinished runs until the term ends, and tries to delete old records each deletionInterval. In between it looks each minute at
// the hidden queues that have to be seen running, since those may run only briefly.
func (t *term) deleteFinished() {
	deletions := map[string]deletion{}
	var next time.Time
	for chans.Sleep(t.ctx, cmp.Or(t.DeletionInterval, t.slowed(maintenanceInterval))) {
		if time.Now().Before(next) {
			t.watchAwaitedQueues(deletions)
			continue
		}
		next = time.Now().Add(cmp.Or(t.DeletionInterval, deletionInterval))
		var entries []string
		for _, topic := range t.mirror.Topics() {
			settings, err := t.Cluster.Settings(t.ctx, topic) // reading them takes a right that a queue does not need
			retention := settings["retention.ms"]
			var ends []int64
			if retention == FinishedRetention || err != nil { // another queue may have the right, and wait for this one
				ends = t.confirmedEnds(topic)
			}
			if ends != nil {
				entries = append(entries, t.copiedEntry(topic, ends))
			}
			last := deletions[topic]
			deletions[topic] = t.applyRetention(topic, retention, ends, last)
			if deletions[topic].hasFailed && !last.hasFailed {
				next = time.Now().Add(cmp.Or(t.DeletionInterval, firstRetry))
			}
		}
		t.copiedEntries.Store(&entries)
	}
}

// applyRetention deletes a topic's old records if its retention is FinishedRetention. It logs a warning if the retention is
// weekRetention, with which the topic can lose jobs, or if deleting fails twice in a row. It does not repeat the warning while the
// problem lasts.
func (t *term) applyRetention(topic, retention string, ends []int64, last deletion) (d deletion) {
	var warning string
	var err error
	details := []any{"queue", t.queue, "topic", topic}
	switch {
	case retention == weekRetention:
		warning = "the topic keeps records for 7 days, so jobs are lost if no instance runs for that long; set retention.ms=" +
			FinishedRetention + " to have the queue delete them instead"
	case retention == FinishedRetention && len(ends) > 0:
		// The other queues are looked up even if no record is old yet. By the time a record is old, Kafka has forgotten their groups.
		var others []otherQueue
		if err = t.checkAllGroups(); err == nil {
			others, err = t.otherQueuesOf(topic)
		}
		d.awaitsQueue = hasAwaited(others)
		if err == nil {
			err = t.deleteCopied(topic, ends, others)
		}
		if err != nil && last.hasFailed { // at first, another queue may have yet to tell its ends
			warning = "cannot delete the old records of the topic, so it grows; will retry"
			details = append(details, "error", err)
		}
	}
	if warning != "" && !last.hasWarned && t.ctx.Err() == nil {
		t.Logger.Warn(warning, details...)
	}
	d.hasWarned = warning != ""
	d.hasFailed = err != nil
	return d
}

// checkAllGroups returns an error unless the keeper can see every group, and so every queue, that may need records.
func (t *term) checkAllGroups() error {
	err := t.Cluster.CheckAllGroups(t.ctx)
	if errors.Is(err, keeper.ErrAccessDenied) {
		return fmt.Errorf("%w: the queue needs Describe on all groups, to see which of them still need the records", keeper.ErrAccessDenied)
	}
	return err
}

func (t *term) watchAwaitedQueues(deletions map[string]deletion) {
	for _, topic := range t.mirror.Topics() {
		d := deletions[topic]
		if !d.awaitsQueue {
			continue
		}
		if others, err := t.otherQueuesOf(topic); err == nil { // the next attempt to delete reports a lasting error
			d.awaitsQueue = hasAwaited(others)
			deletions[topic] = d
		}
	}
}

func hasAwaited(queues []otherQueue) bool {
	return slices.ContainsFunc(queues, func(q otherQueue) bool { return q.isAwaited })
}

// confirmedEnds returns how far the state topic has copies of each partition of a topic. It returns nil if the term has ended.
func (t *term) confirmedEnds(topic string) (ends []int64) {
	for _, p := range t.mirror.Partitions(topic) {
		end, _ := p.End()
		ends = append(ends, end)
	}
	if t.writer.Confirm(t.ctx) != nil {
		return nil
	}
	return ends
}

// deleteCopied deletes the old records of a topic that all its queues have copied, and all its groups have read. ends says how far this
// queue has copied each partition.
func (t *term) deleteCopied(topic string, ends []int64, others []otherQueue) error {
	before := map[stream.TopicPartition]int64{}
	for n, end := range ends {
		before[stream.TopicPartition{Topic: topic, Partition: int32(n)}] = end
	}
	tps := slices.Collect(maps.Keys(before))
	admin := t.Cluster.Admin()
	starts, startsErr := admin.StartOffsets(t.ctx, tps...)
	young, youngErr := admin.OffsetsForTime(t.ctx, time.Now().Add(-keptForGroups), tps...)
	if err := cmp.Or(startsErr, youngErr); err != nil {
		return err
	}

	// keepFrom spares a partition's records from an offset on. before has only partitions in which some are left to delete.
	keepFrom := func(tp stream.TopicPartition, offset int64) {
		before[tp] = min(before[tp], offset)
		if before[tp] <= starts[tp].Offset {
			delete(before, tp)
		}
	}
	for tp, first := range young {
		keepFrom(tp, first.Offset)
	}
	for _, other := range others {
		theirs := other.report.copiedEnds(t.copiedPrefix(topic))
		for tp := range before {
			if int(tp.Partition) >= len(theirs) {
				return other.mayNeedError()
			}
			keepFrom(tp, theirs[tp.Partition])
		}
	}
	if len(before) == 0 {
		return nil
	}

	positions, err := t.Cluster.GroupPositions(t.ctx, tps) // last, since it takes a request for each group
	if err != nil {
		return fmt.Errorf("cannot see whether a group needs them: %w", err)
	}
	for tp, offset := range positions {
		keepFrom(tp, offset)
	}
	if len(before) == 0 {
		return nil
	}
	return admin.DeleteRecords(t.ctx, before)
}
