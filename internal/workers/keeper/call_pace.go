package keeper

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/stream"
)

// MeasureQueue is PeekQueue, and also returns the queue's Pace.
func (c *Client) MeasureQueue(ctx context.Context, queue string) (stream.QueueInfo, *backend.Pace, error) {
	var request paceCall
	if err := c.read(ctx, queue, &request); err != nil {
		return stream.QueueInfo{}, nil, err
	}
	return *request.group(queue).Queue, request.pace, nil
}

// paceCall returns a queue's Pace together with its description, since a second call to a busy keeper could make a scrape late.
type paceCall struct {
	describeCall
	pace *backend.Pace
}

func (p *paceCall) results(c *codec) {
	p.describeCall.results(c)
	optional(c, &p.pace, func(c *codec, pace *backend.Pace) {
		number(c, &pace.OldestReady)
		number(c, &pace.Accepted)
		c.text(&pace.Lagging)
	})
}

// readAheadTime is how long a paceCall lets a queue read its new records. The next call continues from there.
const readAheadTime = time.Second

func (p *paceCall) serve(ctx context.Context, in *incoming) error {
	brief, cancel := context.WithTimeout(ctx, readAheadTime)
	defer cancel()
	pace, err := in.host.Pace(brief, in.queueName)
	if err != nil {
		return err
	}
	if in.lagging != nil {
		pace.Lagging = in.lagging.Error()
	}
	p.pace = &pace
	return p.describeCall.serve(ctx, in)
}
