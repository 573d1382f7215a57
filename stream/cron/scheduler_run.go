package cron

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Run enqueues the jobs at their ticks until ctx ends, and returns ctx's error. It picks up the changes that any instance makes, and
// notices a step of the clock, or that the host has slept, within a minute.
//
// No job stops the others. If a record cannot be enqueued, because its topic is missing or for any other reason, Run logs
// that and tries again, at least once a minute. It returns early only with ErrClosed, when the scheduler or its client
// has been closed.
func (s *Scheduler) Run(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	defer s.drops.flush()
	changed := make(chan struct{}, 1)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watching, stop := context.WithCancel(ctx)
	defer stop()
	watcher.Go(func() { s.watch(watching, changed) })

	for backoff := time.Duration(0); ; {
		wait, err := s.step(ctx)
		wake := changed
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, stream.ErrClosed):
			return err
		case err == nil:
			backoff = 0
		default:
			if isConflict(err) {
				s.logger.Debug("cron: another instance runs the jobs too")
			} else {
				s.logger.Warn("cron: cannot enqueue jobs; trying again", "error", kafka.Printable(err.Error()))
			}
			backoff = sessionBackoff.Next(backoff)
			wait, wake = jitter(backoff), nil // the commits of a rival must not end the pause
		}
		s.pause(ctx, wait, wake)
	}
}

func (s *Scheduler) pause(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-s.closed:
	case <-ctx.Done():
	}
}

// step enqueues some of the ticks that are due, and returns how long to wait before the next step.
func (s *Scheduler) step(ctx context.Context) (wait time.Duration, err error) {
	var full, called []string
	for _, topic := range s.turns.Refused() {
		if s.turns.Ask(ctx, topic) {
			called = append(called, topic)
		} else {
			full = append(full, topic)
		}
	}
	defer s.turns.Done(called...)

	var isDue bool
	err = s.view(ctx, func() {
		s.retryPostponed(len(called) > 0)
		wait = s.clock.until(s.table.due.next(), s.probe.inVirtualTime())
		wait = s.turns.Shorten(s.postponed.shorten(wait), full...)
		now := s.clock.now()
		isDue = s.table.due.next() <= now
		s.warnOfClock(now)
	})
	if err != nil || !isDue {
		return wait, err
	}
	return 0, s.tryUpdate(ctx, func() error { return s.enqueueDue(ctx) })
}

func (s *Scheduler) warnOfClock(now int64) {
	isBehind := now < s.table.latestDone-tolerance
	if isBehind && !s.hasWarned {
		s.logger.Warn("cron: the clock moved back, so jobs are paused; remove a job and set it again to resume it now",
			"now", time.Unix(now, 0).UTC(), "until", time.Unix(s.table.latestDone, 0).UTC())
	}
	s.hasWarned = isBehind
}

// watch signals each commit to the scheduler's topic, whichever instance has made it, until ctx ends. It also signals
// its errors, which the next step then meets and reports.
func (s *Scheduler) watch(ctx context.Context, changed chan<- struct{}) {
	signal := func() { chans.Signal(changed) }
	for backoff := time.Duration(0); ctx.Err() == nil; {
		s.watchUntilError(ctx, signal)
		signal()
		backoff = sessionBackoff.Next(backoff)
		chans.Sleep(ctx, backoff)
	}
}

func (s *Scheduler) watchUntilError(ctx context.Context, signal func()) {
	r := reader{client: s.client, partition: stream.TopicPartition{Topic: s.topic()}}
	end, err := r.end(ctx)
	if err != nil {
		return
	}
	consumer, err := r.newConsumer(ctx, end, 0)
	if err != nil {
		return
	}
	defer closeSoon(ctx, consumer.Close)
	signal() // for the commits between the last step and end
	for _, err := range consumer.Batches(ctx, 0, 0) {
		if err != nil {
			return
		}
		signal()
	}
}
