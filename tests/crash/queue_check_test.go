package crash

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var deadJobs = stream.JobFilter{States: []stream.JobState{stream.JobDead}}

// A queueView is what an engine at rest shows of a queue and its topics.
type queueView struct {
	dead    []stream.Job
	records map[stream.TopicPartition][]stream.Record // committed ones
}

// viewQueue lists the dead records first, because their copies must exist by then. That may load the queue, which then
// writes pending copies: awaitRest waits for them.
func viewQueue(
	ctx context.Context, eng *stream.Engine, awaitRest func(), tps ...stream.TopicPartition,
) (v queueView, err error) {
	for d, err := range eng.Jobs(queueName).List(ctx, deadJobs) {
		if err != nil {
			return v, fmt.Errorf("G1: dead letters: %w", err)
		}
		v.dead = append(v.dead, d)
	}
	awaitRest()
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return v, fmt.Errorf("G1: end offsets: %w", err)
	}
	v.records, err = readAs(ctx, eng, tps, ends, stream.ReadCommitted)
	return v, err
}

// isFinished reports whether a queue has no open jobs.
func isFinished(s stream.QueueStats) bool { return s.Ready+s.InWork+s.Waiting+s.Held+s.Scheduled == 0 }

// awaitQueue polls until the queue is done.
func awaitQueue(
	ctx context.Context, eng *stream.Engine, done func(stream.QueueStats) bool, every, limit time.Duration,
) error {
	for begin := time.Now(); kit.Pause(ctx, every); {
		gs, err := eng.Admin().Groups(ctx, queueName)
		if err == nil {
			s := gs[0].Queue.QueueStats
			if done(s) {
				return nil
			}
			err = fmt.Errorf("%+v", s)
		}
		if time.Since(begin) > limit {
			why, explainErr := eng.Admin().Explain(ctx, queueName)
			return fmt.Errorf("G1: not finished after %v: %w: %v", limit, errors.Join(err, explainErr), why)
		}
	}
	return ctx.Err()
}

// checkView compares a view with the model. If the queue is idle, every record must be accepted or dead.
func (m *queueModel) checkView(v queueView, idle bool) {
	stored := map[*queueJob]queuePosition{}
	for _, tp := range queueParts {
		for _, r := range v.records[tp] {
			stored[m.jobs[string(r.Value)]] = positionOf(&r)
		}
	}
	for at, j := range m.at {
		if stored[j] != at {
			m.failJob(j, "G2: delivered, but not in the log")
		}
	}
	copied := m.checkCopies(v.records[queueCopies], stored)
	dead := map[*queueJob]bool{}
	for _, d := range v.dead {
		j := m.onDeadLetter(&d)
		if j == nil {
			return
		}
		if dead[j] {
			m.failJob(j, "G1: listed twice")
		}
		dead[j] = true
		if m.deadLetter != "" && !copied[queueCopy{j, fmt.Sprint(d.Attempts), d.LastError}] {
			m.failJob(j, "G7: dead without a copy")
		}
	}
	for _, j := range m.jobs {
		_, inLog := stored[j]
		switch {
		case j.durable && !inLog:
			m.failJob(j, "A2: acknowledged, but not in the log")
		case idle && inLog && !dead[j] && (j.last == nil || j.last.answer != ackAccept):
			m.failJob(j, "G1: neither accepted nor dead")
		}
	}
	if idle {
		m.stats.Dead += len(dead)
	}
}

type queueCopy struct {
	job              *queueJob
	attempts, reason string
}

// checkCopies checks the records of the dead-letter topic, and returns them as a set.
func (m *queueModel) checkCopies(rs []stream.Record, stored map[*queueJob]queuePosition) map[queueCopy]bool {
	copied := map[queueCopy]bool{}
	for _, r := range rs {
		j := m.jobs[string(r.Value)]
		get := func(name string) string { return headerOf(&r, "__dlq.errors."+name) }
		got := fmt.Sprintln(string(r.Key), headerOf(&r, "id"),
			get("topic"), get("partition"), get("offset"), get("group"))
		if at := stored[j]; j == nil || got != fmt.Sprintln(j.id, j.id, at.Topic, at.Partition, at.offset, queueName) {
			m.fail("G7: a wrong copy of %q: %s", r.Value, got)
		} else if !j.mayCopy {
			m.failJob(j, "G7: copied, but never dead")
		}
		copied[queueCopy{j, get("delivery.count"), get("message")}] = true
	}
	return copied
}
