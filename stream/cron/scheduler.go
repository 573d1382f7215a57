package cron

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// SchedulerConfig configures Open. The zero value is valid.
type SchedulerConfig struct {
	// Name identifies the set of jobs across restarts and instances; "": "default". It has up to 32 letters, digits,
	// dots, hyphens and underscores.
	Name string
	// Logger gets the errors after which Scheduler.Run retries, warnings, and ticks that are dropped or skipped.
	// Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
	// WallClock is as in Config.
	WallClock func() time.Time
}

// maxSchedulerNameBytes leaves room for the name of a job and for a tick in stream.MaxJobID.
const maxSchedulerNameBytes = 32

// Validate reports an invalid name. The error matches stream.ErrInvalidConfig.
func (c *SchedulerConfig) Validate() error {
	if len(c.Name) > maxSchedulerNameBytes || kafka.CheckTopicName(tablePrefix+c.Name) != nil {
		return fmt.Errorf("%w: the scheduler's Name, %.80q, is not up to %d letters, digits, dots, hyphens and underscores",
			stream.ErrInvalidConfig, c.Name, maxSchedulerNameBytes)
	}
	return nil
}

// Scheduler is a stored set of jobs that may change while the program runs. Its jobs share one producer, and none has a
// goroutine. It writes in transactions, so a consumer must read the jobs with ReadCommitted, as a queue does.
//
// It is safe for concurrent use, also from a job's handler. Any number of instances may open the same name. Each of them can change the
// jobs, and ticks are enqueued as long as one of them is in Run. Any method can return ctx's error, and ErrClosed after Close.
type Scheduler struct {
	name    string
	topicID [16]byte // see source
	client  stream.Client
	clock   clock
	logger  *slog.Logger
	drops   dropLog
	zones   zoneWarning
	probe   probe
	turns   bound.Turns // at full topics
	closed  chan struct{}

	// turn guards the fields below. It is held across waits.
	turn      chans.Mutex
	table     *table
	producer  stream.Producer // nil after an error that leaves its state in doubt
	txnSize   *client.TxnSize
	postponed postponed
	hasWarned bool // that the clock has gone back; reset when it has caught up
}

// Open reads the jobs of a scheduler from the compacted topic _runnel_schedules.<Name>, which it creates if it is
// missing. Nothing is enqueued until Scheduler.Run. Errors: ErrInvalidConfig, ErrReadOnly, ErrCorrupt and other storage
// errors.
func Open(ctx context.Context, client stream.Client, c SchedulerConfig) (*Scheduler, error) {
	if usercode.IsNil(client) {
		return nil, errNilClient
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	ctx = usercode.OrBackground(ctx)
	name := cmp.Or(c.Name, "default")
	s := &Scheduler{
		name: name, client: client, clock: clock{wall: c.WallClock}, txnSize: newTxnSize(client),
		logger: loggerOrDefault(c.Logger).With("scheduler", name),
		closed: make(chan struct{}), turn: make(chans.Mutex, 1), table: newTable(client, name),
	}
	s.drops.logger = s.logger
	if err := s.prepareTopic(ctx); err != nil {
		return nil, err
	}
	if err := s.update(ctx, func() error { return nil }); err != nil {
		s.release(ctx)
		return nil, err
	}
	// Set is silent about a job that is stored already, so each start repeats its warnings here.
	warnOfJobs(s.logger, s.table.usableJobs, s.clock.now())
	return s, nil
}

func (s *Scheduler) topic() string { return tablePrefix + s.name }

// Set adds jobs, or replaces those with the same names: durably, and all or none. A job that is stored already costs no
// write, so a program may set all its jobs at each start. Pass many jobs in one call, since each call waits for the disk. On a
// cluster, the changes of one call must cross the network within 10 seconds.
//
// A job that is new, or whose schedule or zone changes, gets no tick from before the call. After any other change, a tick that was missed
// is still enqueued.
//
// Location is stored by its name or its fixed offset. So it cannot be time.Local, which differs between hosts.
//
// Errors: ErrInvalidConfig, ErrUnsupported, ErrRecordTooLarge and storage errors. Nothing has changed then, unless the
// error matches ErrOutcomeUnknown. The call can be repeated.
func (s *Scheduler) Set(ctx context.Context, jobs ...Job) error {
	if err := validateJobs(jobs); err != nil {
		return err
	}
	s.zones.check(s.logger, jobs) // also if they are stored already, where no Location and time.UTC look the same
	ctx = usercode.OrBackground(ctx)
	var changed []Job
	err := s.update(ctx, func() error {
		changed = nil
		var records []stream.Record
		var drops []drop
		now := s.clock.now()
		for _, job := range jobs {
			value, missed, err := s.valueFor(job, now)
			if err != nil {
				return err
			}
			if value != nil {
				changed = append(changed, job)
				drops = append(drops, missed...)
				records = append(records, s.tableRecord(job.Name, value))
			}
		}
		err := s.commit(ctx, records)
		if mayHaveWritten(err) {
			for _, d := range drops {
				s.drops.add(d)
			}
		}
		return err
	})
	warnOfJobs(s.logger, slices.Values(changed), s.clock.now()) // also after an error, whose outcome may be unknown
	return err
}

// valueFor returns what Set has to store for a valid job, or nil if the job is stored as it is. It also returns the missed
// ticks that this drops.
func (s *Scheduler) valueFor(job Job, now int64) (value []byte, missed []drop, err error) {
	if err := s.checkJob(job); err != nil {
		return nil, nil, err
	}
	definition := encodeJob(job)
	old := s.table.entries[job.Name]
	switch {
	case old == nil:
		return encodeEntry(now, 0, definition), nil, nil
	case old.definition == definition:
		return nil, nil, nil
	}
	schedule, _ := Parse(job.Schedule, job.Location) // validateJobs has seen the error
	if old.err == nil && schedule.hasSameTicks(old.schedule) {
		return encodeEntry(old.done, old.last, definition), nil, nil
	}
	if old.err == nil && old.next <= now {
		missed = []drop{old.missed(rescheduled, now)}
	}
	return encodeEntry(max(now, old.last), old.last, definition), missed, nil
}

// checkJob returns an error for a job that only Run could take, or that would fail at each tick.
func (s *Scheduler) checkJob(job Job) error {
	zone := zoneName(job.Location)
	switch {
	case job.Partition != 0:
		return job.invalid("Partition is set, but a Scheduler lets the key choose")
	case zone == localName:
		return job.invalid("Location is time.Local, which changes with the host: name the zone with time.LoadLocation")
	}
	if err := kafka.CheckTopicName(job.Topic); err != nil {
		return job.invalid(err.Error())
	}
	if _, err := s.table.zones.load(zone); err != nil {
		return job.describe(err)
	}
	if err := s.probe.checkSupport(job); err != nil {
		return job.describe(err)
	}
	return nil
}

// Remove removes jobs: durably, and all or none. It ignores names that are not there. No tick of these jobs is enqueued
// after it has returned, but their records stay in the queue. A job that is set again later is a new job.
//
// Errors: storage errors. Nothing has changed then, unless the error matches ErrOutcomeUnknown. The call can be repeated.
func (s *Scheduler) Remove(ctx context.Context, names ...string) error {
	ctx = usercode.OrBackground(ctx)
	return s.update(ctx, func() error {
		var tombstones []stream.Record
		for _, name := range names {
			if s.table.entries[name] != nil {
				tombstones = append(tombstones, s.tableRecord(name, nil))
			}
		}
		return s.commit(ctx, tombstones)
	})
}

// Get returns the job with this name. Errors: stream.ErrUnknownJob.
func (s *Scheduler) Get(ctx context.Context, name string) (Status, error) {
	var found *entry
	if err := s.view(usercode.OrBackground(ctx), func() { found = s.table.entries[name] }); err != nil {
		return Status{}, err
	}
	if found == nil {
		return Status{}, fmt.Errorf("%w: %.300q in the scheduler %q", stream.ErrUnknownJob, name, s.name)
	}
	return found.status(s.name), nil
}

// List yields the jobs by name, as they were when the loop began. The loop's body may change them. An error ends it.
func (s *Scheduler) List(ctx context.Context) iter.Seq2[Status, error] {
	return func(yield func(Status, error) bool) {
		var entries []*entry
		if err := s.view(usercode.OrBackground(ctx), func() { entries = s.table.sorted() }); err != nil {
			yield(Status{}, err)
			return
		}
		for _, e := range entries {
			if !yield(e.status(s.name), nil) {
				return
			}
		}
	}
}

// Close waits for a write that is under way, ends Run, and releases the producer. The jobs stay stored. It is idempotent.
// If ctx has already ended, it still waits for up to a second.
func (s *Scheduler) Close(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	if ctx.Err() != nil { // the client's producers may need their 5 s after this, and Docker allows 10
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(client.WithoutGrace(context.WithoutCancel(ctx)), time.Second)
		defer cancel()
	}
	err := s.inTurn(ctx, func() error {
		close(s.closed)
		s.release(ctx)
		return nil
	})
	if errors.Is(err, stream.ErrClosed) {
		return nil
	}
	return err
}

func (s *Scheduler) release(ctx context.Context) {
	s.dropProducer(ctx)
	s.table.forget(ctx)
	s.drops.flush()
}
