package broker

import (
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Hosting turns an engine into the cache of a queue whose records and state are kept on Kafka. It has no topics, and its store
// does not survive a crash. See package elected.
type Hosting struct {
	Host        queue.Host    // stands in for the engine's topics
	Recorder    meta.Recorder // gets the store's changes
	HistoryGrew func() bool   // see queue.Options
	Store       *meta.Store   // set by Open
	// MayRaiseFormat is the store's meta.Options.RaiseFormat. It writes nothing, since the Recorder stores the number with the changes.
	MayRaiseFormat func() bool
}

// IsCache reports whether the broker has Options.Hosting.
func (b *Broker) IsCache() bool { return b.o.Hosting != nil }

func (b *Broker) storeRecorder() meta.Recorder {
	if b.IsCache() {
		return b.o.Hosting.Recorder
	}
	return b.Remote.recorder()
}
