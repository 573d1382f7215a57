package cron

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/stream"
)

const (
	namePrefix = "cron." // of a job's producer

	closeTimeout = 5 * time.Second

	// tolerance is how late a job, or how far behind the clock, may be without a line in the log.
	tolerance = minute
)

// sessionBackoff gives the pauses after sessions that fail.
var sessionBackoff = kafka.Backoff{First: time.Second, Longest: time.Minute}

// permanent are the errors that waiting does not cure.
var permanent = []error{
	stream.ErrClosed, stream.ErrReadOnly, stream.ErrUnsupported,
	stream.ErrInvalidConfig, stream.ErrInvalidTopic, stream.ErrRecordTooLarge,
}

// runner enqueues one job. Only its goroutine uses it.
type runner struct {
	client   stream.Client
	job      Job
	schedule *Schedule
	clock    clock
	logger   *slog.Logger

	producer stream.Producer // of the current session
	began    int64           // when run was called
	done     int64           // no tick up to this instant is owed; 0 until the first start is known
	backoff  time.Duration   // after the last error; 0 if a job has been enqueued since
}

func (r *runner) destination() stream.TopicPartition {
	return stream.TopicPartition{Topic: r.job.Topic, Partition: r.job.Partition}
}

// run returns when ctx ends, or with a permanent error.
func (r *runner) run(ctx context.Context) error {
	r.began = r.clock.now()
	for {
		err := r.session(ctx)
		if ctx.Err() != nil || slices.ContainsFunc(permanent, func(p error) bool { return errors.Is(err, p) }) {
			return err
		}
		if errors.Is(err, stream.ErrFenced) {
			// The next session fences the other instance in turn, and enqueues the tick in case that one is gone.
			r.logger.Debug("cron: another instance runs the job too")
		} else {
			r.logger.Warn("cron: cannot enqueue the job; trying again", "error", kafka.Printable(err.Error()))
		}
		r.backoff = sessionBackoff.Next(r.backoff)
		// The random part keeps instances from fencing each other in step.
		if err := sleep(ctx, r.backoff-rand.N(r.backoff/2)); err != nil {
			return err
		}
	}
}

// session enqueues ticks with one producer, until the first error. After that the producer may be fenced, or refuse
// later ticks until the failed one is sent again; a new one has neither problem.
func (r *runner) session(ctx context.Context) error {
	config := stream.ProducerConfig{Name: namePrefix + r.job.Name, Partitioner: stream.ManualPartitioner()}
	var err error
	if r.producer, err = r.client.NewProducer(ctx, config); err != nil {
		return err
	}
	defer r.closeProducer(ctx)
	if err := r.resume(ctx); err != nil {
		return err
	}
	for {
		tick, err := r.awaitTick(ctx)
		if err != nil {
			return err
		}
		if err := r.enqueue(ctx, tick); err != nil {
			return err
		}
	}
}

func (r *runner) closeProducer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_ = r.producer.Close(ctx) // a tick that it still holds is sent again by the next session
}

// resume finds out from where ticks are owed.
func (r *runner) resume(ctx context.Context) error {
	if r.done == 0 { // only once: two versions that run side by side must not take turns at being new
		start, err := r.firstStart(ctx, r.began)
		if err != nil {
			return err
		}
		r.done = start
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
	return nil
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
			r.logger.Warn("cron: the clock has gone back, and the job waits for it; under a new name it would not",
				"now", r.schedule.timeOf(now), "until", r.schedule.timeOf(next))
		}
		if err := r.clock.approach(ctx, next); err != nil {
			return 0, err
		}
	}
}

func (r *runner) enqueue(ctx context.Context, tick int64) error {
	record := r.job.record(tick)
	if sabotage.On(sabotage.TickTwice) {
		record.Sequence = r.clock.now()
	}
	receipt, err := r.producer.ProduceSync(ctx, record)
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
