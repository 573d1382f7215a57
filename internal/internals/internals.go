// Package internals gives the packages of this module the parts of an engine that are not for users.
package internals

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Broker returns the server half of the engine behind a client, or nil if the client's Admin is not an engine's.
func Broker(c stream.Client) *broker.Broker {
	if local, ok := c.Admin().(interface{ Broker() *broker.Broker }); ok {
		return local.Broker()
	}
	return nil
}

// SetFS makes an engine that is opened with o keep its files in fsys.
func SetFS(o *stream.Options, fsys vfs.FS) {
	//lint:ignore SA1019 it is deprecated for users only
	o.FS = fsys
}

// ResolveOffset returns the offset that s describes; see stream.OffsetSpec.Resolve.
func ResolveOffset(
	s stream.OffsetSpec, committed, start, end int64, atTime func(t time.Time) (offset int64, ok bool, err error),
) (int64, error) {
	//lint:ignore SA1019 it is deprecated for users only
	return s.Resolve(committed, start, end, atTime)
}

// FindOpenJob is client.JobFinder.FindOpen for an engine.
func FindOpenJob(ctx context.Context, eng *stream.Engine, topic, id string) (queue, state string, err error) {
	for _, q := range Broker(eng).Queues().QueuesOf(topic) {
		found, err := eng.Jobs(q.Name()).Get(ctx, id)
		switch {
		case errors.Is(err, stream.ErrUnknownJob), errors.Is(err, stream.ErrUnknownGroup): // finished, or the queue is gone
		case err != nil:
			return "", "", err
		case found.Ended.IsZero():
			return q.Name(), found.State.String(), nil
		}
	}
	return "", "", nil
}

// RemoteAttempt stands behind a delivery whose queue runs in another process.
type RemoteAttempt = client.RemoteAttempt[stream.Record, stream.ChildJob]

// Queues has what the packages keeper, elected and job need of package stream. See the methods in stream/queue_remote.go.
type Queues interface {
	JoinQueue(ctx context.Context, c stream.QueueConfig, options queue.MemberOptions) (*queue.Member, error)
	DeliveryOf(lease *queue.Lease) *stream.Delivery
	RemoteAttemptOf(d *stream.Delivery) *RemoteAttempt
	Identify(d *stream.Delivery, queue string)
	FirstOffsetOf(d *stream.Delivery) int64
	Recall(d *stream.Delivery, names []string) (client.Memory, error)
	SaveNote(ctx context.Context, d *stream.Delivery, note client.Note, next []stream.Record) error
	TicketOf(p stream.Producer, r *stream.Record, receipt stream.Receipt) stream.Ticket
	HasFullQueues(j *stream.Jobs) bool
}

// QueuesOf returns the Queues of an engine.
func QueuesOf(eng *stream.Engine) Queues { return eng.Admin().(Queues) }

// RemoteAttemptOf returns the field of a delivery that makes it one of a queue in another process.
func RemoteAttemptOf(d *stream.Delivery) *RemoteAttempt { return QueuesOf(nil).RemoteAttemptOf(d) }

// Identify gives a delivery that has just been made from a record its Token.
func Identify(d *stream.Delivery, queue string) { QueuesOf(nil).Identify(d, queue) }

// FirstOffsetOf returns the offset that the record of a delivery had before any move.
func FirstOffsetOf(d *stream.Delivery) int64 { return QueuesOf(nil).FirstOffsetOf(d) }

// Recall is Delivery.Saved for several notes, and says what a workflow has to know of its job. It marks no signal as read.
func Recall(d *stream.Delivery, names ...string) (client.Memory, error) {
	return QueuesOf(nil).Recall(d, names)
}

// SaveNote is Delivery.Save for the note of a workflow's call.
func SaveNote(ctx context.Context, d *stream.Delivery, note client.Note, next []stream.Record) error {
	return QueuesOf(nil).SaveNote(ctx, d, note, next)
}

// TicketOf returns the ticket of a record that a producer has stored.
func TicketOf(p stream.Producer, r *stream.Record, receipt stream.Receipt) stream.Ticket {
	return QueuesOf(nil).TicketOf(p, r, receipt)
}

// HasFullQueues reports whether a queue is more than a share group.
func HasFullQueues(j *stream.Jobs) bool { return QueuesOf(nil).HasFullQueues(j) }
