package keeper

import (
	"context"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/stream"
)

// WaitForJob waits until the job with an id, or at a place, is finished or dead. It waits through an outage of any length.
func (c *Client) WaitForJob(ctx context.Context, queue string, t wait.Ticket) (stream.Job, error) {
	request := waitCall{ticket: t}
	if l, ok := client.LeaseOf[*heldJob](ctx); ok && l.worker.config.Group == queue {
		request.handler = &l.id
	}
	_, err := c.repeat(ctx, queue, &request, forEver)
	return request.job, err
}

type waitCall struct {
	ticket  wait.Ticket
	handler *lease.ID // of the handler that waits, or nil

	job stream.Job
}

func (w *waitCall) arguments(c *codec) {
	c.ticket(&w.ticket)
	optional(c, &w.handler, (*codec).leaseID)
}

func (w *waitCall) results(c *codec) { c.job(&w.job) }

func (w *waitCall) serve(ctx context.Context, in *incoming) (err error) {
	if q, err := in.queue(); err == nil && w.handler != nil {
		if lease, _, _ := q.FindLease(*w.handler); lease != nil {
			ctx = client.WithLease(ctx, lease)
		}
	}
	w.job, err = in.backend.WaitForJob(ctx, in.queueName, w.ticket)
	return err
}
