package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// OneJob names a job by its ID, or else by its topic, partition and offset.
type OneJob struct {
	Group     Text   `json:"group"`
	ID        Text   `json:"id,omitzero"`
	Topic     string `json:"topic,omitzero"`
	Partition int32  `json:"partition,omitzero"`
	Offset    int64  `json:"offset,omitzero"`
}

func placeOf(job *stream.Job) ledger.Place { return placeAt(job.Topic, job.Partition, job.Offset) }

func placeAt(topic string, partition int32, offset int64) ledger.Place {
	return ledger.Place{Topic: topic, Partition: partition, Offset: offset}
}

func filterAt(at ledger.Place) stream.JobFilter {
	return stream.JobFilter{Topic: at.Topic, Partition: &at.Partition, Offset: &at.Offset}
}

func (req OneJob) find(ctx context.Context, b backendClient, queue *stream.QueueInfo) (stream.Job, error) {
	jobs := b.jobs(req.Group)
	if req.ID != "" {
		return jobs.Get(ctx, string(req.ID))
	}
	if req.Topic == "" {
		return stream.Job{}, fmt.Errorf("%w: a job needs its id or its topic", stream.ErrInvalidConfig)
	}
	filter := filterAt(placeAt(req.Topic, req.Partition, req.Offset))
	for job, err := range jobs.List(ctx, filter) {
		return job, err
	}
	// Without a history, finished jobs are stored by their ids, and a search by offset would read them all.
	if queue.KeepFinished > 0 {
		filter.States = []stream.JobState{stream.JobFinished}
		for job, err := range jobs.List(ctx, filter) {
			return job, err
		}
	}
	return req.findEnding(ctx, b)
}

// findEnding finds a job by its timeline, for jobs that may be in no list. That is a job that has been cancelled or replaced, and
// still waits for its handler or its undos. It can also be a job with undos that was dismissed, or dropped as a duplicate, and the
// result then has no outcome.
func (req OneJob) findEnding(ctx context.Context, b backendClient) (stream.Job, error) {
	job := stream.Job{Topic: req.Topic, Partition: req.Partition, Offset: req.Offset, State: stream.JobFinished}
	events, err := b.JobTimeline(ctx, string(req.Group), placeOf(&job), "")
	if err != nil && !errors.Is(err, stream.ErrUnknownJob) {
		return stream.Job{}, err
	}
	for _, e := range events {
		switch {
		case e.Kind != jobtable.EventChange && e.Kind != jobtable.EventAttempt:
		case e.Outcome == jobtable.OutcomeCancelled:
			job.Outcome = stream.JobCancelled
			return job, nil
		case e.Outcome == jobtable.OutcomeReplaced:
			job.Outcome = stream.JobReplaced
			return job, nil
		}
	}
	if slices.ContainsFunc(events, func(e timeline.Entry) bool { return e.Kind == jobtable.EventUndoJob }) {
		return job, nil
	}
	return stream.Job{}, fmt.Errorf("%w: queue %s has none at offset %d of %s-%d, and none in a history",
		stream.ErrUnknownJob, kafka.Printable(string(req.Group)), req.Offset, kafka.Printable(req.Topic), req.Partition)
}
