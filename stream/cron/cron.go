package cron

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/usercode"
	"github.com/runnelmq/runnel/stream"
)

// Job is a record that is produced at each tick of a schedule. Its bytes must not change until Run returns.
type Job struct {
	// Name identifies the job across restarts and instances, in up to 200 bytes. Under a new name it is a new job.
	Name string
	// Schedule is an expression such as "30 2 * * MON-FRI", "@daily" or "@every 10m"; see Parse.
	Schedule string
	// Location is the schedule's time zone; nil: UTC. The type Schedule has the rule for daylight saving.
	Location *time.Location
	// Topic and Partition say where the records go. The key does not choose the partition: that holds the last tick,
	// and so must stay the same when the topic grows.
	Topic     string
	Partition int32
	// Key is the record's key; nil: Name.
	Key   []byte
	Value []byte
	// Headers come before runnel.tick, which holds the tick in milliseconds since 1970, as decimal text; see Tick.
	Headers []stream.Header
}

// Config configures Run.
type Config struct {
	// Jobs must not be empty.
	Jobs []Job
	// Logger gets the errors that Run waits through, and late jobs; nil: slog.Default.
	Logger *slog.Logger
	// WallClock says when ticks are due; nil: time.Now. For tests that step the clock, as stream.Options.WallClock:
	// timers follow package time. Several goroutines call it.
	WallClock func() time.Time
}

const (
	maxNameBytes = 200
	tickHeader   = "runnel.tick"
)

// Validate reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func (c *Config) Validate() error {
	if len(c.Jobs) == 0 {
		return fmt.Errorf("%w: Jobs is empty", stream.ErrInvalidConfig)
	}
	var errs []error
	named := map[string]bool{}
	for _, job := range c.Jobs {
		wrong := func(bad bool, what string) {
			if bad {
				errs = append(errs, job.describe(fmt.Errorf("%w: %s", stream.ErrInvalidConfig, what)))
			}
		}
		wrong(job.Name == "", "Name is empty")
		wrong(len(job.Name) > maxNameBytes, fmt.Sprintf("Name has more than %d bytes", maxNameBytes))
		wrong(named[job.Name], "another job has the same Name")
		wrong(job.Topic == "", "Topic is empty")
		wrong(job.Topic == startsTopic, "Topic is the one that this package keeps for itself")
		wrong(job.Partition < 0, "Partition is negative")
		if _, err := Parse(job.Schedule, job.Location); err != nil {
			errs = append(errs, job.describe(err))
		}
		named[job.Name] = true
	}
	return errors.Join(errs...)
}

func (j Job) describe(err error) error { return fmt.Errorf("cron job %q: %w", j.Name, err) }

// record returns the job's record for a tick.
func (j Job) record(tick int64) *stream.Record {
	r := &stream.Record{Topic: j.Topic, Partition: j.Partition, Key: j.Key, Value: j.Value, Sequence: tick}
	if r.Key == nil {
		r.Key = []byte(j.Name)
	}
	millis := strconv.AppendInt(nil, tick*1000, 10)
	r.Headers = append(slices.Clip(j.Headers), stream.Header{Key: tickHeader, Value: millis})
	return r
}

// Tick returns the time, in UTC, for which a record was scheduled. It returns false if the record is not from Run.
func Tick(r stream.Record) (time.Time, bool) {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key != tickHeader {
			continue
		}
		if millis, err := strconv.ParseInt(string(h.Value), 10, 64); err == nil {
			return time.UnixMilli(millis).UTC(), true
		}
	}
	return time.Time{}, false
}

// Run enqueues the jobs at their ticks until ctx ends, and returns ctx's error. It creates the topic _runnel_cron,
// which gets a record when a job is new or has changed. It notices a step of the clock, or that the host has slept,
// within a minute. Any number of instances may run the same jobs; one that is left is enough.
//
// After an error that can pass, such as a full disk or a missing topic, Run logs it and tries again, at least once a
// minute. The other jobs go on meanwhile. These errors stop all jobs and are returned: ErrInvalidConfig,
// ErrInvalidTopic, ErrRecordTooLarge, ErrUnsupported, ErrReadOnly and ErrClosed of package stream. A client that has
// been closed is noticed only at the next tick.
func Run(ctx context.Context, client stream.Client, c Config) error {
	if client == nil {
		return fmt.Errorf("%w: the client is nil", stream.ErrInvalidConfig)
	}
	if err := c.Validate(); err != nil {
		return err
	}
	ctx = usercode.OrBackground(ctx)
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	logger := cmp.Or(c.Logger, slog.Default())

	var runners sync.WaitGroup // a goroutine for each job, so that one partition's trouble delays no other
	for _, job := range c.Jobs {
		schedule, _ := Parse(job.Schedule, job.Location) // Validate has seen the error
		r := &runner{
			client: client, job: job, schedule: schedule, clock: newClock(client, c.WallClock),
			logger: logger.With("job", kafka.Printable(job.Name)),
		}
		runners.Go(func() { stop(job.describe(r.run(running))) })
	}
	runners.Wait()
	return cmp.Or(ctx.Err(), context.Cause(running))
}
