package cluster

import (
	"context"
	"time"
)

// withTimeout returns the context of a delivery. In the client of an elected keeper, DeliveryTimeout stands for RequestTimeout. Its
// default starts again with each request that the partition has accepted. A backlog behind a slow link is then not taken for an outage.
func (d *delivery) withTimeout(parent context.Context) (context.Context, func()) {
	p, b := d.producer, d.batch
	if !p.client.isElected || p.client.options.hasOwnTimeout {
		return p.deliveryContext(parent, b)
	}
	left := p.config.DeliveryTimeout - min(time.Since(b.opened), time.Since(b.partition.writtenAt))
	if left <= 0 {
		return p.deliveryContext(parent, b)
	}
	ctx, cancel := context.WithCancelCause(parent)
	d.timeout = time.AfterFunc(left, func() { cancel(errDeliveryTimeout) })
	return ctx, func() {
		d.timeout.Stop()
		cancel(nil)
	}
}

// noteProgress is called when the broker has written the batch, or a piece of it.
func (d *delivery) noteProgress() {
	if d.timeout != nil {
		d.batch.partition.writtenAt = time.Now()
		d.timeout.Reset(d.producer.config.DeliveryTimeout)
	}
}
