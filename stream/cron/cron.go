package cron

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Config configures Run.
type Config struct {
	// Jobs must not be empty.
	Jobs []Job
	// Logger gets the errors after which Run retries, warnings, late jobs, and ticks that are dropped or skipped.
	// Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
	// WallClock says when ticks are due; nil: time.Now. Like stream.Options.WallClock, it is for tests that step the clock; timers still
	// use package time. Several goroutines call it.
	WallClock func() time.Time
}

// Validate reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func (c *Config) Validate() error {
	if len(c.Jobs) == 0 {
		return fmt.Errorf("%w: Jobs is empty", stream.ErrInvalidConfig)
	}
	return validateJobs(c.Jobs)
}

var errNilClient = fmt.Errorf("%w: the client is nil", stream.ErrInvalidConfig)

// Run enqueues the jobs at their ticks until ctx ends, and returns ctx's error. It creates the topic _runnel_cron, which gets a record
// when a job is new or has changed. It notices a step of the clock, or that the host has slept, within a minute. Any number of instances
// may run the same jobs; ticks are enqueued as long as one of them runs.
//
// Each job has a goroutine and a producer of its own. For more than about a hundred jobs, or for jobs that change while
// the program runs, use a Scheduler.
//
// After a temporary error, such as a full disk or a missing topic, Run logs it and tries again, at least once a minute. The other jobs
// continue meanwhile. These errors stop all jobs and are returned: ErrInvalidConfig, ErrInvalidTopic, ErrRecordTooLarge, ErrUnsupported,
// ErrReadOnly and ErrClosed of package stream. A client that has been closed is noticed only at the next tick.
func Run(ctx context.Context, client stream.Client, c Config) error {
	if usercode.IsNil(client) {
		return errNilClient
	}
	if err := c.Validate(); err != nil {
		return err
	}
	ctx = usercode.OrBackground(ctx)
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	logger := loggerOrDefault(c.Logger)
	new(zoneWarning).check(logger, c.Jobs)
	wall := clock{wall: c.WallClock}
	drops := &dropLog{logger: logger}
	defer drops.flush()

	var runners sync.WaitGroup // a goroutine for each job, so that one partition's trouble delays no other
	for _, job := range c.Jobs {
		schedule, _ := Parse(job.Schedule, job.Location) // Validate has seen the error
		warnOfJobs(logger, slices.Values([]Job{job}), wall.now())
		r := &runner{
			client: client, job: job, schedule: schedule, clock: wall, drops: drops,
			logger: logger.With("job", kafka.Printable(job.Name)),
		}
		runners.Go(func() { stop(job.describe(r.run(running))) })
	}
	runners.Wait()
	return cmp.Or(ctx.Err(), context.Cause(running))
}
