package cron

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

const (
	namePrefix = "cron." // of a job's producer

	closeTimeout = 5 * time.Second

	// tolerance is how late a job, or how far behind the clock, may be before that is logged.
	tolerance = minute
)

// sessionBackoff gives the pauses after sessions that fail.
var sessionBackoff = kafka.Backoff{First: time.Second, Longest: time.Minute}

// permanent are the errors that waiting does not cure.
var permanent = []error{
	stream.ErrClosed, stream.ErrReadOnly, stream.ErrUnsupported,
	stream.ErrInvalidConfig, stream.ErrInvalidTopic, stream.ErrRecordTooLarge,
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// jitter shortens a pause at random, which keeps instances from fencing each other in step.
func jitter(pause time.Duration) time.Duration { return pause - rand.N(pause/2) }

// runner enqueues one job. Only its goroutine uses it.
type runner struct {
	client   stream.Client
	job      Job
	schedule *Schedule
	clock    clock
	logger   *slog.Logger
	drops    *dropLog

	source    source // known once done is
	probe     probe
	turns     bound.Turns
	producer  stream.Producer // of the current session
	began     int64           // when run was called
	done      int64           // no tick up to this instant is owed; 0 until the first start is known
	accounted int64           // each tick up to this instant has been enqueued, or logged as dropped; it may be behind done
	backoff   time.Duration   // after the last error; 0 if a job has been enqueued since
}

func (r *runner) destination() stream.TopicPartition {
	return stream.TopicPartition{Topic: r.job.Topic, Partition: r.job.Partition}
}

// run returns when ctx ends, or with a permanent error.
func (r *runner) run(ctx context.Context) error {
	r.began = r.clock.now()
	for {
		err := r.session(ctx)
		if ctx.Err() != nil || isAny(err, permanent...) {
			return err
		}
		if errors.Is(err, stream.ErrFenced) {
			// The next session fences the other instance in turn, and enqueues the tick in case that instance is gone.
			r.logger.Debug("cron: another instance runs the job too")
		} else {
			r.logger.Warn("cron: cannot enqueue the job; trying again", "error", kafka.Printable(err.Error()))
		}
		r.pauseAfter(ctx, err)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// pauseAfter waits until the next session should follow one that has failed.
func (r *runner) pauseAfter(ctx context.Context, err error) {
	full := r.turns.Refused() // a wrapper of the client may have given the job's topic another name
	if errors.Is(err, stream.ErrFull) && len(full) > 0 {
		r.turns.Await(ctx, sessionBackoff.Longest, full...)
		return
	}
	r.backoff = sessionBackoff.Next(r.backoff)
	chans.Sleep(ctx, jitter(r.backoff))
}

// session enqueues ticks with one producer, until the first error. After that the producer may be fenced, or refuse
// later ticks until the failed one is sent again; a new one has neither problem.
func (r *runner) session(ctx context.Context) error {
	config := stream.ProducerConfig{Name: namePrefix + r.job.Name, Partitioner: stream.ManualPartitioner()}
	var err error
	if r.producer, err = r.probe.newProducer(ctx, r.client, config, &r.turns); err != nil {
		return err
	}
	defer closeSoon(ctx, r.producer.Close) // a tick that it still holds is sent again by the next session
	if err := r.probe.checkSupport(r.job); err != nil {
		return err
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	for {
		tick, err := r.awaitTick(ctx)
		if err != nil {
			return err
		}
		after := max(r.done, r.accounted)
		err = r.handle(ctx, tick)
		if mayHaveWritten(err) {
			r.drops.add(drop{cause: merged, job: r.job.Name, schedule: r.schedule, after: after, upTo: tick - 1})
			r.accounted = max(r.accounted, tick-1)
		}
		if err != nil {
			return err
		}
		r.turns.Done(r.turns.Refused()...)
	}
}

// mayHaveWritten reports whether a write has succeeded, or may have. Missed ticks are logged at that point. Before the write of the
// latest tick, another instance may have enqueued them unnoticed. After it, nothing that is stored shows that they were missed.
func mayHaveWritten(err error) bool { return err == nil || errors.Is(err, stream.ErrOutcomeUnknown) }

// closeSoon closes a producer or a consumer whose work no longer matters, even if ctx has ended.
func closeSoon(ctx context.Context, closeIt func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_ = closeIt(ctx)
}

// resume finds out from where ticks are owed.
func (r *runner) resume(ctx context.Context) error {
	if r.done == 0 { // only once: two versions that run side by side must not take turns at being new
		start, err := r.firstStart(ctx, r.began)
		if err != nil {
			return err
		}
		if r.source, err = r.findSource(ctx); err != nil {
			return err
		}
		r.done = start
		r.warnOfKey(ctx)
	} else if err := r.noteSkipsOfOthers(ctx); err != nil {
		return err
	}
	last, err := r.producer.LastSequence(ctx, r.destination())
	if errors.Is(err, stream.ErrUnknownTopic) { // not an error yet: producing may create the topic
		r.logger.Info("cron: the job's partition does not exist yet", "partition", kafka.Printable(r.destination().String()))
		return nil
	}
	if err != nil {
		return err
	}
	// The last tick stays owed, since its record may not be durable. Sending it again waits for that.
	r.done = max(r.done, min(last, lastInstant)-1)
	r.accounted = max(r.accounted, min(last, lastInstant))
	return nil
}

// noteSkipsOfOthers keeps the ticks that another instance has skipped from being logged as missed.
func (r *runner) noteSkipsOfOthers(ctx context.Context) error {
	if !r.job.maySkip() {
		return nil
	}
	mark, err := r.loadMark(ctx)
	if err == nil && mark.hash() == r.hash() {
		r.accounted = max(r.accounted, mark.instant())
	}
	return err
}

// warnOfKey logs that the job's key does not choose its partition, if the topic has several.
func (r *runner) warnOfKey(ctx context.Context) {
	if r.job.Key == nil || r.job.Partition != 0 {
		return
	}
	if _, err := r.producer.LastSequence(ctx, stream.TopicPartition{Topic: r.job.Topic, Partition: 1}); err == nil {
		r.logger.Warn("cron: Run sends the job to partition 0 whatever its Key, so it is not in order with the key's " +
			"other records; a Scheduler lets the key choose")
	}
}

// awaitTick waits until a tick is owed and due. If several are, it returns the latest.
func (r *runner) awaitTick(ctx context.Context) (int64, error) {
	next := r.schedule.next(r.done)
	warned := false
	for {
		now := r.clock.now()
		if now >= next {
			return r.schedule.latest(next, now), nil
		}
		if now < r.done-tolerance && !warned {
			warned = true
			r.logger.Warn("cron: the clock moved back, so the job is paused; rename the job to resume it now",
				"now", r.schedule.timeOf(now), "until", r.schedule.timeOf(next))
		}
		if !chans.Sleep(ctx, r.clock.until(next, r.probe.inVirtualTime())) {
			return 0, ctx.Err()
		}
	}
}

// handle enqueues or skips a tick that is due.
func (r *runner) handle(ctx context.Context, tick int64) error {
	if !r.job.maySkip() {
		return r.enqueue(ctx, tick)
	}
	last, err := r.producer.LastSequence(ctx, r.destination())
	if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	if tick <= last { // it is there, and sending it again only waits until it is durable
		return r.enqueue(ctx, tick)
	}
	reason, err := r.probe.reasonToSkip(ctx, r.job, "", last, tick, r.clock.now())
	if err != nil {
		return err
	}
	if reason == "" {
		return r.enqueue(ctx, tick)
	}
	// Without the mark, the next start would take the tick for one that was missed.
	if err := r.storeMark(ctx, newStartMark(tick, r.hash())); err != nil {
		return err
	}
	r.drops.add(skipOf(r.job.Name, r.schedule, tick, reason))
	r.done = tick
	r.backoff = 0
	return nil
}

func (r *runner) enqueue(ctx context.Context, tick int64) error {
	record := r.job.record(r.source, tick)
	record.Sequence = tick
	if sabotage.On(sabotage.TickTwice) {
		record.Sequence = r.clock.now()
	}
	receipt, err := r.producer.ProduceSync(ctx, &record)
	if err != nil {
		return err
	}
	if late := r.clock.now() - tick; late > tolerance && !receipt.Duplicate {
		r.logger.Info("cron: enqueued a late job", "tick", r.schedule.timeOf(tick), "late", time.Duration(late)*time.Second)
	}
	r.done = tick
	r.backoff = 0
	return nil
}
