package keeper

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/stream"
)

// WaitForJob waits until the job with an id, or at a place, is finished or dead. It waits through an outage of any length.
func (c *Client) WaitForJob(ctx context.Context, queue string, t wait.Ticket) (stream.Job, error) {
	wait := waitForTicketCall{
		waitCall: waitCall{jobArguments: jobArguments{t.ID, t.At}}, timestamp: t.Timestamp, checksum: int64(t.Checksum),
	}
	if l, ok := client.LeaseOf[*heldJob](ctx); ok && l.worker.config.Group == queue {
		wait.handler = &l.id
	}
	_, err := c.repeat(ctx, queue, &wait, forEver)

	// A keeper of release 4 returns whichever job has the place.
	if job := &wait.job; t.At != nil && job.Topic != "" && !isJobOf(&t, job) {
		return stream.Job{}, fmt.Errorf("%w: another job has %s offset %d", kafka.ErrUnknownJob, t.At.TopicPartition, t.At.Offset)
	}
	return wait.job, err
}

// isJobOf reports whether job can be the job that the ticket names, or a successor of that job.
func isJobOf(t *wait.Ticket, job *stream.Job) bool {
	if sabotage.On(sabotage.TicketUnchecked) {
		return true
	}
	hasPlace := job.Topic == t.At.Topic && job.Partition == t.At.Partition && job.Offset == t.At.Offset
	if hasPlace && !job.Timestamp.IsZero() && t.ID == "" {
		return t.Matches(job.ID, job.Timestamp.UnixMilli(), job.Key, job.Value)
	}
	return t.ID == "" || t.ID == job.ID
}

type waitCall struct {
	jobArguments

	job stream.Job
}

func (w *waitCall) results(c *codec) { c.job(&w.job) }

func (w *waitCall) serve(ctx context.Context, in *incoming) (err error) {
	w.job, err = in.backend.WaitForJob(ctx, in.queueName, wait.Ticket{ID: w.id, At: w.at})
	return err
}

// waitForTicketCall is a waitCall that also carries the rest of the ticket, and the lease of the handler that waits.
type waitForTicketCall struct {
	waitCall
	timestamp, checksum int64
	handler             *lease.ID
}

func (w *waitForTicketCall) older() call { return &w.waitCall }

func (w *waitForTicketCall) arguments(c *codec) {
	w.waitCall.arguments(c)
	number(c, &w.timestamp)
	number(c, &w.checksum)
	optional(c, &w.handler, (*codec).leaseID)
}

func (w *waitForTicketCall) serve(ctx context.Context, in *incoming) (err error) {
	if q, err := in.queue(); err == nil && w.handler != nil {
		if lease, _, _ := q.FindLease(*w.handler); lease != nil {
			ctx = client.WithLease(ctx, lease)
		}
	}
	t := wait.Ticket{ID: w.id, At: w.at, Timestamp: w.timestamp, Checksum: uint32(w.checksum)}
	w.job, err = in.backend.WaitForJob(ctx, in.queueName, t)
	return err
}
