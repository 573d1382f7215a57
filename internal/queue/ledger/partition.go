package ledger

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// PartitionCore is what the parts of a queue may ask of package queue for one partition.
type PartitionCore interface {
	// Apply applies an event to part, which lies within the table's span old, and returns the changed jobs. The result may be only the
	// first job of part, since a slot is for one job. After an error nothing has changed. An event that ends an attempt needs no read,
	// and cannot fail.
	Apply(old, part jobtable.Job, e rules.Event) (jobtable.Job, error)

	// A partition comes into memory in these three steps. Each can be repeated, also after an error.

	// Load opens its table. That reads only the store, and is enough for metrics.
	Load() error
	// Attach loads the partition, opens its log, and makes the table consistent with the log.
	Attach() error
	// Recover ends the attempts that were running when the last process ended, or resumes their leases. Attach must have succeeded.
	Recover() error

	// Wake has the next round look at all that the partition may have to do. It needs no lock.
	Wake()
	// NeedsMaintenance has the next round do its tasks and set its timer.
	NeedsMaintenance()
	// ReportRemoved reports the unfinished records that have left the log to the counters, the logger and the application.
	ReportRemoved()
	// BlockingError returns an error that holds its jobs back, or nil.
	BlockingError() error
}

// Partition is a table of jobs beside its log.
type Partition struct {
	PartitionCore
	Queue   *Queue
	Topic   *Topic
	TP      kafka.TopicPartition
	ID      meta.PartitionID
	Log     Log
	Records *records.Partition

	Table       *jobtable.Table // nil until it is loaded
	IsAttached  bool
	IsRecovered bool
	IsDeleted   bool  // it is no longer the queue's
	Changes     int64 // calls of MarkUnsaved
	Restarts    int64 // how often it has forgotten all its jobs
	SteadyShift int64 // see Steady
	Removed     int64 // unfinished records that have left the log and are not reported yet

	// The log, as of ReadBounds.
	Bounds   Bounds
	Limit    int64 // the end of what may be delivered
	Staged   int64 // if not 0, records below it are not durable yet, and become so with the next commit
	lookedIn int64 // the turn of the last ReadBounds

	Failure      clock.Fault // the log or the stored state cannot be read
	TableFailure clock.Fault // a job or its record cannot be read; it expires unless the error recurs
	failedAt     int64       // the offset of Failure, which ends when that offset is read; -1: no offset can be read

	timer   wheel.Timer
	timerAt atomic.Int64 // when the timer fires, by Clock.Elapsed; 0: it is not set
}

// Init prepares the partition's record reader and its timer. The caller must have set the fields from PartitionCore to Log.
func (p *Partition) Init() {
	p.Records = p.Queue.Records.Open(p.Log)
	p.timer.Init(func() {
		p.timerAt.Store(0)
		p.Wake()
	})
}

// Suspend stops watching the log, cancels the timer and drops the cached batches. Only deliveries need these.
func (p *Partition) Suspend() {
	p.Log.Watch(false)
	p.Queue.Clock.Cancel(&p.timer)
	p.Records.Drop()
}

// Steady returns the time by which retries are due; see jobtable.Summary.
func (p *Partition) Steady() int64 { return p.Queue.Now.Elapsed + p.SteadyShift }

// Rules returns the partition's rules at the time of the turn.
func (p *Partition) Rules() rules.Rules {
	s := &p.Queue.Settings
	return rules.Rules{
		MaxAttempts: s.MaxAttempts, PerKey: p.Queue.Slots(), IsRateOnly: s.PerKey == 0 && s.RatePerKey > 0,
		HasDeadLetter: s.DeadLetter != "", Wall: p.Queue.Now.Wall, Steady: p.Steady(),
	}
}

// WakeAt makes sure that the partition is woken no later than at, by Clock.Elapsed. It never postpones the timer, since another task may
// depend on it.
func (p *Partition) WakeAt(at int64) {
	if current := p.timerAt.Load(); current == 0 || at < current {
		p.timerAt.Store(at)
		p.Queue.Clock.ScheduleAt(&p.timer, at)
	}
}

// MarkUnsaved makes the next commit store the partition's table. Call it after each change of the table.
func (p *Partition) MarkUnsaved() {
	p.Changes++
	p.Queue.uses++
	p.Queue.MarkUnsaved(p.Topic)
}

// ReadBounds opens the log if needed, and reads its bounds.
func (p *Partition) ReadBounds() error {
	bounds, err := p.Log.Bounds()
	if err != nil {
		return err
	}
	if bounds.Start > p.Bounds.Start {
		p.Records.Drop()
		p.NeedsMaintenance()
	}
	p.Bounds = bounds
	p.lookedIn = p.Queue.Turn
	if p.Staged <= bounds.Durable {
		p.Staged = 0
	}
	p.Limit = min(max(bounds.Durable, p.Staged), bounds.Stable)
	if sabotage.On(sabotage.AcceptAhead) {
		p.Limit = bounds.Stable
	}
	return nil
}

// OutdateBounds has the next Look or IsUsable read the bounds again.
func (p *Partition) OutdateBounds() { p.lookedIn = 0 }

// Look calls ReadBounds, unless the bounds have been read in this turn. It reports whether the bounds are known.
func (p *Partition) Look() bool { return p.lookedIn == p.Queue.Turn || p.ReadBounds() == nil }

// Refresh reads the log's bounds, and brings the state into memory if needed. It reports whether it could.
func (p *Partition) Refresh() bool {
	err := p.ReadBounds()
	if err == nil && !p.IsRecovered {
		err = p.Attach()
		if err == nil {
			err = p.Recover()
		}
	}
	if err != nil {
		p.lookedIn = 0
		p.Fail(-1, err)
		return false
	}
	if p.failedAt < p.Bounds.Start {
		p.Failure = clock.Fault{}
	}
	return true
}

// IsUsable refreshes the partition once in a turn, and reports whether its jobs can be read and changed.
func (p *Partition) IsUsable() bool {
	isFresh := p.lookedIn == p.Queue.Turn && p.IsRecovered && p.Failure.Err == nil
	return (isFresh || p.Refresh()) && p.Queue.Now.Elapsed >= p.TableFailure.RetryAt
}

// Fail records that the partition cannot be read at an offset for now, and schedules a retry if the queue is open. The offset -1 means
// that nothing can be read.
func (p *Partition) Fail(offset int64, err error) {
	p.failedAt = offset
	first := p.Failure.Note(err, p.Queue.Clock.Elapsed())
	if first && !errors.Is(err, kafka.ErrUnknownTopic) {
		p.Queue.Logger.Error("queue cannot read partition; will retry", "queue", p.Queue.Name, "partition", p.TP,
			"error", err)
	}
	if p.Queue.IsOpen {
		p.WakeAt(p.Failure.RetryAt)
	}
}

// FailTable notes that a job, or its record, cannot be read for now. Nothing is tried until the pause ends.
func (p *Partition) FailTable(err error) {
	q := p.Queue
	p.TableFailure.Expire(q.Now.Elapsed)
	first := p.TableFailure.Note(err, q.Now.Elapsed)
	if first && !errors.Is(err, kafka.ErrUnknownTopic) {
		q.Logger.Error("queue cannot read its jobs; will retry", "queue", q.Name, "partition", p.TP, "error", err)
	}
	if q.IsOpen {
		p.WakeAt(p.TableFailure.RetryAt)
	}
}

// EndFailure clears the partition's Failure if its offset lies in [from, to), which the caller has just read.
func (p *Partition) EndFailure(from, to int64) {
	if from <= p.failedAt && p.failedAt < to {
		p.Failure = clock.Fault{}
	}
}

// Failed returns why the partition's jobs could not be read lately, or nil.
func (p *Partition) Failed() error {
	p.TableFailure.Expire(p.Queue.Now.Elapsed)
	return cmp.Or(p.Failure.Err, p.TableFailure.Err)
}

// WrapError adds the partition's name to an error, unless that is nil. It needs no lock.
func (p *Partition) WrapError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", p.TP, err)
}
