package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

const (
	// A link is busy once a response has been arriving for busyAfter, and for busyFor after its last byte.
	busyAfter = 200 * time.Millisecond
	busyFor   = 5 * time.Second
)

// activity tells a slow link from a silent broker.
type activity struct{ lastByte atomic.Pointer[time.Time] }

func (a *activity) note(r *incoming) {
	if r.last.Sub(r.first) >= busyAfter {
		a.lastByte.Store(new(r.last))
	}
}

// isBusy reports whether a long response is arriving from some broker.
func (l *links) isBusy() bool {
	last := l.activity.lastByte.Load()
	return last != nil && time.Since(*last) < busyFor
}

// IsLinkSlow implements backend.Cluster.
func (a admin) IsLinkSlow() bool {
	const distant = 300 * time.Millisecond
	return a.client.links.isBusy() || time.Duration(a.client.links.connectTime.Load()) > distant
}

// extend returns a child of ctx for a fetch. It ends with limited, which has the RequestTimeout. But the default of that does not
// apply while the links are busy, since a stored batch cannot be fetched in parts.
func (c *clusterClient) extend(ctx, limited context.Context) (context.Context, func()) {
	return endingWhen(ctx, limited, func() bool { return c.options.hasOwnTimeout || !c.links.isBusy() })
}

// endingWhen returns a child of ctx that ends once limited has ended and a condition holds.
func endingWhen(ctx, limited context.Context, holds func() bool) (context.Context, func()) {
	child, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(limited, func() {
		defer cancel()
		for child.Err() == nil && !holds() {
			chans.Sleep(child, retryInterval)
		}
	})
	return child, func() {
		stop()
		cancel()
	}
}
