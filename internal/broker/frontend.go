package broker

import (
	"errors"
	"io"
	"log/slog"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/usercode"
)

// frontEnds holds the protocol servers in front of a broker.
type frontEnds struct {
	sync.Mutex
	closed bool
	open   map[io.Closer]struct{}
}

// AttachServer makes Close close c first, while the broker still works. A read-only broker refuses: it has no
// coordinators, and cannot tell committed records from others.
func (b *Broker) AttachServer(c io.Closer) error {
	if b.o.ReadOnly {
		return kafka.ErrReadOnly
	}
	f := &b.frontEnds
	f.Lock()
	defer f.Unlock()
	if f.closed {
		return kafka.ErrClosed
	}
	if f.open == nil {
		f.open = map[io.Closer]struct{}{}
	}
	f.open[c] = struct{}{}
	return nil
}

// DetachServer undoes AttachServer.
func (b *Broker) DetachServer(c io.Closer) {
	b.frontEnds.Lock()
	defer b.frontEnds.Unlock()
	delete(b.frontEnds.open, c)
}

// closeFrontEnds closes the servers. One of their requests may be blocked in the application's code, such as a check of a
// password or an assignor. It is left behind, and finds the broker closed if it goes on.
func (b *Broker) closeFrontEnds() {
	f := &b.frontEnds
	f.Lock()
	open := f.open
	f.closed, f.open = true, nil
	f.Unlock()
	if len(open) == 0 {
		return
	}
	var all sync.WaitGroup
	for c := range open {
		all.Go(func() { _ = c.Close() }) // no data depends on it
	}
	if b.o.CloseTimeout == 0 {
		all.Wait()
	} else if !usercode.AwaitFor(b.o.CloseTimeout, usercode.Go(all.Wait)) {
		b.o.Logger.Warn("a request to a server has not ended within CloseTimeout; closing without it")
	}
}

// Logger returns the engine's logger.
func (b *Broker) Logger() *slog.Logger { return b.o.Logger }

// TopicTemplate describes the topics that are created on first use.
type TopicTemplate struct {
	Partitions int
	Config     map[string]string
}

// AutoCreate returns Options.AutoCreate. The caller must not change it.
func (b *Broker) AutoCreate() *TopicTemplate { return b.o.AutoCreate }

// ClusterID returns the id by which Kafka clients tell this directory from others.
func (b *Broker) ClusterID() string { return b.clusterID }

// TopicOrCreate is Topic, but creates a missing topic if Options.AutoCreate is set. It creates none of Kafka's internal
// topics: a lag monitor would read an empty __consumer_offsets, and report that all is well.
func (b *Broker) TopicOrCreate(name string) (*Topic, error) {
	t, err := b.Topic(name)
	c := b.o.AutoCreate
	if err == nil || c == nil || kafka.IsInternalTopic(name) {
		return t, err
	}
	if err := b.CreateTopic(name, c.Partitions, c.Config); err != nil && !errors.Is(err, kafka.ErrTopicExists) {
		return nil, err
	}
	return b.Topic(name)
}
