package stream

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue"
)

// This file joins Jobs and Delivery to a queue in another process. Package internal/keeper has both ends.

// remoteJobs is an Admin that has another process do the calls of Jobs.
type remoteJobs interface {
	GetJob(ctx context.Context, queue, id string) (Job, error)
	WaitForJob(ctx context.Context, queue string, t queue.Ticket) (Job, error)
	ListJobs(ctx context.Context, queue string, f JobFilter) iter.Seq2[Job, error]
	PageJobs(ctx context.Context, queue string, state JobState, from string, limit int) (jobs []Job, next string, err error)
	CountDeadJobs(ctx context.Context, queue string, limit int) ([]DeadCount, error)
	ChangeJobs(ctx context.Context, queue string, change client.JobChange, f JobFilter, at time.Time) (int, error)
	PauseJobs(ctx context.Context, queue string, paused bool) error
	SignalJob(ctx context.Context, queue, id, name string, value []byte) error
	JobNotes(ctx context.Context, queue, id string, at *queue.Place) (map[string][]byte, error)
	JobChildren(ctx context.Context, queue string, at queue.Place) iter.Seq2[ChildJob, error]
	CheckJobTopic(ctx context.Context, queue, topic string) error
	JobOfRecord(ctx context.Context, queue, id string, record queue.Place) (queue.Place, error)
	TicketAt(ctx context.Context, queue string, at queue.Place) (queue.Ticket, error)
	ReadReplacements(ctx context.Context, queue string) error
	AnnounceReplacement(ctx context.Context, queue, id string, record queue.Place)
}

// remoteIntake implements intake.
type remoteIntake struct{ *Jobs }

// watch has nothing to do, since the other process remembers its last duplicates.
func (in remoteIntake) watch(id string) (func(context.Context, queue.Place) (queue.Place, error), func()) {
	jobOf := func(ctx context.Context, record queue.Place) (queue.Place, error) {
		return in.remote.JobOfRecord(ctx, in.queue, id, record)
	}
	return jobOf, func() {}
}

func (in remoteIntake) ticketAt(ctx context.Context, at queue.Place) (queue.Ticket, error) {
	return in.remote.TicketAt(ctx, in.queue, at)
}

func (in remoteIntake) readReplacements(ctx context.Context) error {
	return in.remote.ReadReplacements(ctx, in.queue)
}

func (in remoteIntake) announce(ctx context.Context, id string, record queue.Place) {
	in.remote.AnnounceReplacement(ctx, in.queue, id, record)
}

type remoteAttempt = client.RemoteAttempt[Record, ChildJob]

// JoinQueue is NewQueue for a Queue value in another process. Package internals calls it.
func (a admin) JoinQueue(ctx context.Context, c QueueConfig, options queue.MemberOptions) (*queue.Member, error) {
	return a.e.joinQueue(ctx, &c, options)
}

// DeliveryOf returns a delivery without a record, whose methods work on the lease. Package internals calls it.
func (a admin) DeliveryOf(lease *queue.Lease) *Delivery {
	name := queue.OfLease(lease).Name()
	return &Delivery{
		Record: Record{Topic: lease.Topic, Partition: lease.Partition, Offset: lease.Offset},
		ID:     lease.JobID(), Attempt: int(lease.Attempt), lease: lease,
		queue: &queueClient{engine: a.e, config: QueueConfig{Group: name}, txns: a.e.txnsOf(name)},
	}
}

// RemoteAttemptOf lets package internals reach a field. It needs no engine.
func (admin) RemoteAttemptOf(d *Delivery) *remoteAttempt { return &d.remote }

// These let package internals reach methods of a delivery. They need no engine.
func (admin) Identify(d *Delivery, queue string)                        { d.identify(queue) }
func (admin) FirstOffsetOf(d *Delivery) int64                           { return d.firstOffset() }
func (admin) Recall(d *Delivery, names []string) (client.Memory, error) { return d.recall(names) }

func (admin) SaveNote(ctx context.Context, d *Delivery, note client.Note, next []Record) error {
	return d.save(ctx, note, next)
}

// TicketOf and HasFullQueues do so for package job.
func (admin) TicketOf(p Producer, r *Record, receipt Receipt) Ticket { return ticketOf(p, r, receipt) }
func (admin) HasFullQueues(j *Jobs) bool                             { return j.engine != nil || j.remote != nil }
