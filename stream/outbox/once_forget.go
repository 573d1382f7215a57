package outbox

import (
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// A row of Once that is older than KeepOnce is deleted, unless its job can still run. Then the row starts another KeepOnce. A key does not
// say where its job is, since a row that is sent again has another offset. So a sweep lists the queue's open and dead jobs. That takes
// long behind a backlog, so sweeps are rare, and run beside the rounds.

const (
	// sweepsPerKeepOnce limits how often there is a sweep: one begins when a row is overdue by that part of KeepOnce.
	sweepsPerKeepOnce = 24
	// keysPerStatement is how many rows a sweep judges at a time.
	keysPerStatement = 500
)

// startSweep starts a sweep if one is due and none runs. It ends with ctx.
func (s *session) startSweep(ctx context.Context, now time.Time) error {
	if s.swept != nil && !chans.IsClosed(s.swept) {
		return nil
	}
	before := now.Add(-s.config.KeepOnce)
	overdue, err := s.tables.onceKeysBefore(ctx, before.Add(-s.config.KeepOnce/sweepsPerKeepOnce), 1)
	if len(overdue) == 0 {
		return err
	}
	w := &sweep{
		tables: s.tables, client: s.client, logger: s.logger, before: before, seed: maphash.MakeSeed(), listed: map[queueTopic]liveJobs{},
	}
	swept := make(chan struct{})
	s.swept = swept
	go func() {
		defer close(swept)
		if err := w.run(backend.OnlyLooking(ctx)); err != nil && ctx.Err() == nil {
			w.logger.Warn("outbox: cannot delete the old rows of Once; will retry", "error", kafka.Printable(err.Error()))
		}
	}()
	return nil
}

// sweep judges each row of Once that was handled before a time.
type sweep struct {
	tables tables
	client stream.Client
	logger *slog.Logger
	before time.Time
	seed   maphash.Seed
	listed map[queueTopic]liveJobs
}

// queueTopic names the jobs of a queue in a topic. Without a queue, it names those of all queues.
type queueTopic struct{ queue, topic string }

// liveJobs are jobs that are open or dead.
type liveJobs struct {
	hashes    []uint64 // sorted. A collision only keeps a row for longer.
	isPartial bool     // the list has failed, so any job may be among them
}

func (w *sweep) run(ctx context.Context) error {
	for {
		keys, err := w.tables.onceKeysBefore(ctx, w.before, keysPerStatement)
		if len(keys) == 0 {
			return err
		}
		var live, ended []any
		for _, key := range keys {
			if w.isLive(ctx, key) {
				live = append(live, key)
			} else {
				ended = append(ended, key)
			}
		}
		if err := errors.Join(w.tables.renewOnce(ctx, live), w.tables.deleteOnce(ctx, ended)); err != nil {
			return err
		}
		if !chans.Sleep(ctx, prunePause) {
			return ctx.Err()
		}
	}
}

// isLive reports whether the job of a key may be open or dead.
func (w *sweep) isLive(ctx context.Context, key string) bool {
	j, ok := parseOnceKey(key)
	if !ok || (j.queue == "" && !j.inAnyQueue) {
		return false
	}
	where := queueTopic{j.queue, j.record.Topic}
	jobs, isListed := w.listed[where]
	if !isListed {
		jobs = w.list(ctx, where)
		w.listed[where] = jobs
	}
	_, isFound := slices.BinarySearch(jobs.hashes, w.hash(j.record))
	return isFound || jobs.isPartial
}

// hash stands for a record with the offset 0. A list does not show the offset that a job had before a move. So a job without a
// token also keeps the rows of those that have its partition and its millisecond.
func (w *sweep) hash(r identity.Record) uint64 { return maphash.String(w.seed, r.Name()) }

// noJobsToList are the errors of a queue that does not exist, or of which the relay can never list the jobs.
var noJobsToList = []error{stream.ErrUnknownGroup, stream.ErrInconsistentProtocol, stream.ErrUnsupported, kafka.ErrAccessDenied}

func (w *sweep) list(ctx context.Context, where queueTopic) (jobs liveJobs) {
	noteError := func(queue string, err error) {
		if err == nil || isAny(err, noJobsToList) {
			return
		}
		if !jobs.isPartial && ctx.Err() == nil {
			w.logger.Warn("outbox: cannot list the jobs of a queue, so their old rows of Once stay for another KeepOnce",
				"queue", kafka.Printable(queue), "topic", where.topic, "error", kafka.Printable(err.Error()))
		}
		jobs.isPartial = true
	}
	queues := []string{where.queue}
	if b := internals.BackendOf(w.client); where.queue == "" && b != nil {
		var err error
		queues, err = b.QueueNames(ctx)
		noteError("", err)
	}

	filter := stream.JobFilter{Topic: where.topic} // it selects no finished job
	for _, queue := range queues {
		for j, err := range stream.JobsOf(w.client, queue).List(ctx, filter) {
			if err != nil {
				noteError(queue, err)
				break
			}
			tp := stream.TopicPartition{Topic: j.Topic, Partition: j.Partition}
			jobs.hashes = append(jobs.hashes, w.hash(identity.Of(tp, 0, j.Timestamp.UnixMilli(), nil, nil, j.Headers)))
		}
	}
	slices.Sort(jobs.hashes)
	return jobs
}
