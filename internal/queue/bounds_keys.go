package queue

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/stats"
)

// This file joins a queue to the gate at which its producers meet MaxOpenJobsPerKey, and finds the key that has filled a queue.

const (
	// keysHoldFor is how long producers go by one count. They add their own records to it, so it lacks only the jobs that pass no
	// gate, such as those of Kafka clients.
	keysHoldFor = 500 * time.Millisecond
	// maxCrowded is the most keys that a reading lists. With more, producers have to ask for each key.
	maxCrowded = 4096
)

// applyKeyBound makes producers meet the MaxOpenJobsPerKey of the queue's settings, which may have changed.
func (q *Queue) applyKeyBound() {
	limit := q.ledger.Settings.MaxOpenJobsPerKey
	q.tally.SetLimit(limit)
	q.keyGate.Switch(limit > 0)
}

// BoundsKeys reports whether the queue has MaxOpenJobsPerKey. It needs no lock.
func (q *Queue) BoundsKeys() bool { return q.keyGate.IsOn() }

// resetTally has the keys' open jobs counted again, because a partition has dropped its jobs.
func (q *Queue) resetTally() {
	q.tally.Reset()
	q.keyGate.Outdate()
}

// MeasureKeys counts the open jobs of keys. It implements bound.KeyConfig.Measure.
//
// Only a record that the queue has read has a key, so it first reads all that have arrived. A partition that cannot be read counts as
// empty, so that it does not stop the producers of the others.
func (q *Queue) MeasureKeys(ctx context.Context, asked bound.KeyQuery) (bound.KeyReading, error) {
	behind, err := q.partitionsBehind(ctx)
	for _, p := range behind {
		_ = q.Reader.BeginCatchUp(ctx, p, query.TasksOfGet).Finish(ctx) // readKeys gets the errors that matter
	}
	reading := bound.KeyReading{HoldsFor: keysHoldFor}
	for more := err == nil; more; {
		more, err = q.readKeys(ctx, asked, &reading)
	}
	if errors.Is(err, kafka.ErrUnknownGroup) { // the queue has been deleted
		return reading, nil
	}
	return reading, err
}

// partitionsBehind returns the partitions whose tables lack jobs or keys, or have jobs whose records are gone. It takes the lock.
func (q *Queue) partitionsBehind(ctx context.Context) (behind []*ledger.Partition, _ error) {
	if err := q.ledger.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer q.ledger.UnlockAndSave()
	if q.ledger.Settings.MaxOpenJobsPerKey == 0 {
		return nil, nil
	}
	for _, p := range q.usablePartitions() {
		hasLostRecords := own(p).trimAt < p.Bounds.Start
		if !p.HasRead(p.Bounds.End-1) || !own(p).parts.grouping.IsCurrent() || hasLostRecords {
			behind = append(behind, p)
		}
	}
	return behind, nil
}

// readKeys completes the tally and fills the reading, unless the budget runs out first. It takes the lock.
func (q *Queue) readKeys(ctx context.Context, asked bound.KeyQuery, reading *bound.KeyReading) (more bool, _ error) {
	if err := q.ledger.LockWithin(ctx); err != nil {
		return false, err
	}
	defer q.ledger.UnlockAndSave()
	limit := q.ledger.Settings.MaxOpenJobsPerKey
	if limit == 0 {
		return false, nil
	}
	partitions := q.usablePartitions()
	for _, p := range partitions {
		more, err := q.tally.Complete(p)
		if err != nil {
			p.FailTable(err)
		}
		if more {
			return true, nil
		}
	}

	reading.Limit = limit
	reading.Others = limit
	reading.Open = map[int64]int64{}
	uncommitted := q.tally.CountUncommitted(q.ledger, partitions)
	if crowded := q.tally.Crowded(); asked.ListsCrowded && len(crowded) <= maxCrowded {
		maps.Copy(reading.Open, crowded)
		reading.Others = q.tally.AmpleUpTo()
		for key, jobs := range uncommitted {
			if open := q.tally.Open(key) + jobs; open > reading.Others {
				reading.Open[key] = open
			}
		}
	}
	for _, key := range asked.Keys {
		reading.Open[key] = q.tally.Open(key) + uncommitted[key]
	}
	q.keyLines.Serve(asked, reading)
	return false, nil
}

// mainKey is the key that had most of the queue's open jobs when the queue was last full. The gate's measuring lock guards it.
type mainKey struct {
	key   string // "": there was none
	until time.Time
	among openJobs // zero if the census has failed
}

// openJobs changes whenever a job is added or ends.
type openJobs struct {
	count   int64
	logEnds int64 // their sum
}

const (
	// restPerStep is how long the main key is remembered for each step that its census has taken. So a queue that stays full spends
	// less than a hundredth of its time on it.
	restPerStep = time.Second
	// maxMainKey is the length to which the main key is cut, since each refusal carries it.
	maxMainKey = 1024
)

// nameMainKey adds the key that has most of the queue's open jobs, if there is one, to the error of a reading.
func (q *Queue) nameMainKey(ctx context.Context, reading *bound.Reading) {
	if !time.Now().Before(q.mainKey.until) {
		if reading.Room > 0 {
			q.mainKey = mainKey{}
		} else if open := q.countOpen(); open != q.mainKey.among { // a full queue at rest must not read its jobs again and again
			q.mainKey = q.findMainKey(ctx, open)
		}
	}
	reading.Full.Key = q.mainKey.key
}

func (q *Queue) findMainKey(ctx context.Context, open openJobs) mainKey {
	busiest, steps, err := q.Reader.BusiestKeys(ctx, 1)
	if err != nil {
		return mainKey{} // the refusal is right without a key too
	}
	found := mainKey{until: time.Now().Add(time.Duration(steps) * restPerStep), among: open}
	if len(busiest) > 0 && busiest[0].Jobs > open.count/2 {
		key := busiest[0].Record.Key
		found.key = string(key[:min(len(key), maxMainKey)])
	}
	return found
}

// countOpen takes the lock.
func (q *Queue) countOpen() (open openJobs) {
	if q.ledger.Lock() != nil {
		return openJobs{}
	}
	defer q.ledger.UnlockAndSave()
	for _, p := range q.usablePartitions() {
		open.count += stats.LoadOf(p).Open
		open.logEnds += p.Bounds.End
	}
	return open
}

// usablePartitions returns the partitions that may have jobs, and can be read.
func (q *Queue) usablePartitions() (usable []*ledger.Partition) {
	for _, t := range q.ledger.Topics {
		usable = append(usable, q.ledger.UsedPartitions(t)...)
	}
	return slices.DeleteFunc(usable, func(p *ledger.Partition) bool { return !p.IsUsable() })
}
