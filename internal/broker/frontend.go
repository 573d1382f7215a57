package broker

import (
	"errors"
	"io"
	"log/slog"
	"sync"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Servers holds the protocol servers in front of a broker.
type Servers struct {
	b  *Broker
	mu struct {
		sync.Mutex
		closed bool
		open   map[io.Closer]struct{}
	}
}

// AttachServer registers c, so that Broker.Close closes it first, while the broker still works. A read-only broker refuses: it has no
// coordinators, and cannot tell committed records from others.
func (s *Servers) AttachServer(c io.Closer) error {
	if s.b.o.ReadOnly {
		return kafka.ErrReadOnly
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return kafka.ErrClosed
	}
	if s.mu.open == nil {
		s.mu.open = map[io.Closer]struct{}{}
	}
	s.mu.open[c] = struct{}{}
	return nil
}

// DetachServer undoes AttachServer.
func (s *Servers) DetachServer(c io.Closer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.open, c)
}

// closeAll closes the servers, and waits up to CloseTimeout for them. A request may be blocked in the application's code, such as a
// password check or an assignor. Such a request is left behind, and finds the broker closed if it continues.
func (s *Servers) closeAll() {
	s.mu.Lock()
	open := s.mu.open
	s.mu.closed, s.mu.open = true, nil
	s.mu.Unlock()
	if len(open) == 0 {
		return
	}
	var all sync.WaitGroup
	for c := range open {
		all.Go(func() { _ = c.Close() }) // no data depends on it
	}
	if s.b.o.CloseTimeout == 0 {
		all.Wait()
	} else if !usercode.AwaitFor(s.b.o.CloseTimeout, usercode.Go(all.Wait)) {
		s.b.o.Logger.Warn("a request to a server has not ended within CloseTimeout; closing without it")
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
func (ct *Catalog) AutoCreate() *TopicTemplate { return ct.b.o.AutoCreate }

// ClusterID returns the id by which Kafka clients tell this directory from others.
func (b *Broker) ClusterID() string { return b.clusterID }

// TopicOrCreate returns the named topic, and creates it if it is missing and Options.AutoCreate is set. It creates none of Kafka's
// internal topics: a lag monitor would read an empty __consumer_offsets, and report that all is well.
func (ct *Catalog) TopicOrCreate(name string) (*Topic, error) {
	t, err := ct.Topic(name)
	c := ct.b.o.AutoCreate
	if err == nil || c == nil || kafka.IsInternalTopic(name) {
		return t, err
	}
	if err := ct.CreateTopic(name, c.Partitions, c.Config); err != nil && !errors.Is(err, kafka.ErrTopicExists) {
		return nil, err
	}
	return ct.Topic(name)
}
