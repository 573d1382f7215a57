package queue

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/overload"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// This file joins a queue to the gate at which its producers meet MaxOpenJobs and MaxWait. Package overload has the rules.

// GatesOf returns the gates of the queues that work on a topic and have a bound, or nil. It takes no lock.
func (c *Coordinator) GatesOf(topic string) *bound.Set {
	value, _ := c.gates.Load(topic)
	set, _ := value.(*bound.Set)
	return set
}

// updateGates brings GatesOf up to date for some topics. c.mu is held.
func (c *Coordinator) updateGates(topics []string) {
	for _, topic := range topics {
		var gates []*bound.Gate
		byName := func(a, b *Queue) int { return cmp.Compare(a.Name(), b.Name()) }
		for _, q := range slices.SortedFunc(slices.Values(c.mu.byTopic[topic]), byName) {
			if q.isBounded.Load() {
				gates = append(gates, q.gate)
			}
		}
		switch {
		case len(gates) == 0:
			c.gates.Delete(topic)
		case !slices.Equal(gates, c.GatesOf(topic).Gates()):
			c.gates.Store(topic, bound.NewSet(gates...))
		}
	}
}

// checkTopics returns an error if a queue cannot work on one of the topics; see Options.CheckTopics.
func (c *Coordinator) checkTopics(queue string, topics []string) error {
	if c.options.CheckTopics == nil {
		return nil
	}
	return c.options.CheckTopics(queue, topics)
}

// Gate returns the queue's gate, which has its counts of refusals. It needs no lock.
func (q *Queue) Gate() *bound.Gate { return q.gate }

// FullError returns the error of one of the queue's bounds, also if it has none. It takes the lock.
func (q *Queue) FullError() kafka.FullError {
	q.ledger.Mu.Lock()
	defer q.ledger.Mu.Unlock()
	return q.bounds().FullError()
}

func (q *Queue) bounds() overload.Bounds {
	s := &q.ledger.Settings
	return overload.Bounds{Queue: q.ledger.Name, MaxOpenJobs: s.MaxOpenJobs, MaxWait: s.MaxWait}
}

// applyBounds makes producers meet the bounds of the queue's settings, which may have changed.
func (q *Queue) applyBounds() {
	q.applyKeyBound()
	isBounded := q.bounds().AreSet() || q.BoundsKeys()
	if wasBounded := q.isBounded.Swap(isBounded); wasBounded != isBounded {
		c := q.coordinator
		c.mu.Lock()
		c.updateGates(q.ledger.Settings.Topics)
		c.mu.Unlock()
	}
	q.gate.Outdate()
}

// notePace tells the estimate of the wait what a round has done. delivered is the count of attempts before the round.
func (q *Queue) notePace(delivered int64, now time.Time) {
	round := overload.Round{
		Started: q.totals.Counts.Delivered - delivered, InWork: int64(q.leases.Len()), HasIdled: q.members.HasIdled(),
		LostToDisk: q.ledger.Clock.Disk.Lost(),
	}
	q.paceAt(now).NoteRound(round, now, cmp.Or(q.ledger.Settings.MaxWait, time.Minute))
}

// noteRun tells the estimate of the wait how long an attempt has taken.
func (q *Queue) noteRun(took time.Duration) {
	if q.isBounded.Load() {
		q.paceAt(q.ledger.Now.Time).NoteRun(took)
	}
}

// paceAt returns the queue's pace, with its samples aged until now.
func (q *Queue) paceAt(now time.Time) *overload.Pace {
	q.workload.Pace.Fade(now, q.ledger.Settings.MaxWait)
	return &q.workload.Pace
}

// noteBusy tells MaxWait whether the workers have anything left to start. Call it after a round has offered them the jobs.
func (q *Queue) noteBusy() {
	busy := &q.workload.Busy
	switch {
	case q.ledger.Settings.MaxWait == 0 || !q.members.HasWorkers():
		busy.NoteIdle(0)
		return
	case q.isUndecided || !q.members.HasIdled():
		busy.NoteBusy(q.ledger.Now.Time)
		return
	}

	var left int64
	for _, t := range q.ledger.Topics {
		for _, p := range t.Partitions {
			if p.IsRecovered {
				left += stats.Offered(p)
			}
		}
	}
	if left > 0 && q.members.MayStartMore() {
		busy.NoteBusy(q.ledger.Now.Time)
		return
	}
	busy.NoteIdle(left)
	q.gate.Changed()
}

// measureRoom returns the room that the queue's bounds leave. It implements bound.Config.Measure.
func (q *Queue) measureRoom(ctx context.Context) (bound.Reading, error) {
	reading, hasUnread, err := q.readRoom()
	if err == nil && hasUnread && reading.Room <= 0 { // those records may turn out to be duplicates, scheduled or held
		_, _ = q.Reader.CatchUpBriefly() // readRoom gets the same error
		reading, _, err = q.readRoom()
	}
	if errors.Is(err, kafka.ErrUnknownGroup) { // the queue has been deleted
		return bound.NoBound(), nil
	}
	if err == nil && reading.Full.Bound != "" {
		q.nameMainKey(ctx, &reading)
	}
	return reading, err
}

// readRoom counts the jobs, and judges them by the bounds. A partition that cannot be read counts as empty, so that it does not stop the
// producers of the others. It takes the lock.
func (q *Queue) readRoom() (_ bound.Reading, hasUnread bool, _ error) {
	if err := q.ledger.Lock(); err != nil {
		return bound.Reading{}, false, err
	}
	defer q.ledger.UnlockAndSave()
	bounds, now := q.bounds(), q.ledger.Now.Time
	if !bounds.AreSet() {
		return bound.NoBound(), false, nil
	}

	census := overload.Census{InWork: int64(q.leases.Len()), Idle: q.members.Idle(), HasWorkers: q.members.HasWorkers()}
	needsOldest := bounds.MaxWait > 0 && q.workload.HasStalled(bounds.MaxWait, now)
	for _, t := range q.ledger.Topics {
		for _, p := range q.ledger.UsedPartitions(t) {
			if !p.IsUsable() {
				continue
			}
			load := stats.LoadOf(p)
			census.Open += load.Open
			census.Ready += load.Ready
			hasUnread = hasUnread || load.HasUnread
			if needsOldest {
				census.OldestReady = max(census.OldestReady, oldestReady(p))
			}
		}
	}
	q.workload.Pace.Fade(now, bounds.MaxWait)
	return bounds.Read(census, &q.workload, now), hasUnread, nil
}

// oldestReady returns how long a job of the partition has waited for a worker alone, as far as that can be read.
func oldestReady(p *ledger.Partition) time.Duration {
	d, _ := own(p).stats(stats.FromStore)
	_ = d.AddFromLog(stats.FromStore)
	return kafka.Elapsed(min(d.ReadySince, p.Queue.Now.Wall), p.Queue.Now.Wall)
}
