package stream

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/usercode"
)

// Ticket names the job that stands for an enqueued record. It stays valid over restarts.
type Ticket struct {
	Topic     string
	Partition int32
	Offset    int64
	ID        string // "": none
	// Duplicate says that the record will not run, because another job had its id. The ticket names that job.
	Duplicate bool
}

func placeOf(topic string, partition int32, offset int64) queue.Place {
	return queue.Place{TopicPartition: TopicPartition{Topic: topic, Partition: partition}, Offset: offset}
}

// Enqueue is ProduceSync for a record in one of the queue's topics, and returns a ticket for WaitFor. For a record with a
// JobID and without Replace, it also waits until the queue has read the record, to tell whether it is a duplicate.
//
// Errors: ErrInvalidConfig for another topic, for AcksNone, and for a record that a named producer has sent before; those of
// ProduceSync. If the record is stored and the queue cannot read it now, the error matches ErrOutcomeUnknown.
func (j *Jobs) Enqueue(ctx context.Context, p Producer, r *Record) (Ticket, error) {
	ctx = usercode.OrBackground(ctx)
	if r == nil {
		return Ticket{}, fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)
	}
	id := r.jobID()
	intake, err := j.watchIntake(ctx, r)
	if err != nil {
		return Ticket{}, err
	}
	if intake != nil {
		defer intake.Close()
	}

	receipt, err := p.ProduceSync(ctx, r)
	if err != nil {
		return Ticket{}, err
	}
	if receipt.Offset < 0 {
		return Ticket{}, fmt.Errorf("%w: the producer has sent the record, but does not know its offset", kafka.ErrInvalidConfig)
	}
	record := placeOf(receipt.Topic, receipt.Partition, receipt.Offset)
	job := record
	if intake != nil {
		if job, err = intake.JobOf(ctx, record); err != nil {
			err = kafka.OutcomeUnknown(fmt.Errorf("the record is stored, and may be a duplicate: %w", kafka.Certain(err)))
		}
	}
	return Ticket{job.Topic, job.Partition, job.Offset, id, job != record}, err
}

// intake tells whether a record that is about to be produced is a duplicate; see queue.Intake.
type intake interface {
	JobOf(ctx context.Context, record queue.Place) (queue.Place, error)
	Close()
}

// watchIntake checks the record's topic. It returns nil for a record that cannot be a duplicate.
func (j *Jobs) watchIntake(ctx context.Context, r *Record) (intake, error) {
	mayRepeat := r.jobID() != "" && !r.hasHeader(HeaderReplace)
	if j.remote != nil {
		if err := j.remote.CheckJobTopic(ctx, j.queue, r.Topic); err != nil || !mayRepeat {
			return nil, err
		}
		return remoteIntake{j, r.jobID()}, nil
	}
	q, err := j.find(ctx)
	if err != nil {
		return nil, err
	}
	if err := q.CheckTopic(r.Topic); err != nil || !mayRepeat {
		return nil, err
	}
	return q.WatchIntake(r.jobID()), nil
}

// Wait returns the job that Get would return, once it is durably finished or dead. If the job is replaced, Wait goes on
// with the one that has replaced it. It does not poll. A job that is dead is no error: look at Job.State.
//
// Errors: ErrJobCancelled, together with the job; ErrUnknownJob, also for a job that was finished before the call and is in
// no history (see QueueConfig.KeepFinished), and for one whose record leaves the log.
func (j *Jobs) Wait(ctx context.Context, id string) (Job, error) { return j.wait(ctx, id, nil) }

// WaitFor is Wait for the job of a ticket, with or without an id.
func (j *Jobs) WaitFor(ctx context.Context, t Ticket) (Job, error) {
	return j.wait(ctx, t.ID, new(placeOf(t.Topic, t.Partition, t.Offset)))
}

func (j *Jobs) wait(ctx context.Context, id string, at *queue.Place) (Job, error) {
	ctx = usercode.OrBackground(ctx)
	if j.remote != nil {
		return j.remote.WaitForJob(ctx, j.queue, id, at)
	}
	q, err := j.find(ctx)
	if err != nil {
		return Job{}, err
	}
	found, err := q.Wait(ctx, id, at)
	if found.Topic == "" {
		return Job{}, err
	}
	if err := j.engine.b.Remote.Await(ctx); err != nil {
		return Job{}, kafka.Certain(err) // the call has changed nothing
	}
	return newJob(&found), err
}
