package broker

import (
	"context"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/queue"
)

// Hosting turns an engine into the cache of a queue whose records and state are kept on Kafka. It has no topics, and its store
// does not survive a crash. See package elected.
type Hosting struct {
	Host        queue.Host    // stands in for the engine's topics
	Recorder    meta.Recorder // gets the store's changes
	HistoryGrew func() bool   // see queue.Options
	Store       *meta.Store   // set by Open
}

type hostingKey struct{}

// WithHosting returns a context for OpenContext, which passes through package stream without a public name.
func WithHosting(ctx context.Context, h *Hosting) context.Context {
	return context.WithValue(ctx, hostingKey{}, h)
}

// IsCache reports whether the broker was opened WithHosting.
func (b *Broker) IsCache() bool { return b.o.hosting != nil }

func (b *Broker) storeRecorder() meta.Recorder {
	if b.IsCache() {
		return b.o.hosting.Recorder
	}
	return b.Remote.recorder()
}
