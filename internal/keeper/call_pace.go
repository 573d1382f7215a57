package keeper

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/door"
)

// QueuePace returns the figures that DescribeQueue lacks. Errors: kafka.ErrUnsupported if the keeper is of 9c9eeab6.
func (c *Client) QueuePace(ctx context.Context, queue string) (door.Pace, error) {
	var request paceCall
	err := c.read(ctx, queue, &request)
	return request.pace, err
}

type paceCall struct{ pace door.Pace }

func (p *paceCall) arguments(*codec) {}

func (p *paceCall) results(c *codec) {
	number(c, &p.pace.OldestReady)
	number(c, &p.pace.Accepted)
	c.text(&p.pace.Lagging)
}

// readAheadTime is how long a paceCall has a queue read its new records. The next call goes on from there.
const readAheadTime = time.Second

func (p *paceCall) serve(ctx context.Context, in *incoming) (err error) {
	ctx, cancel := context.WithTimeout(ctx, readAheadTime)
	defer cancel()
	p.pace, err = in.host.Pace(ctx, in.queueName)
	if in.lagging != nil {
		p.pace.Lagging = in.lagging.Error()
	}
	return err
}
