package broker

import (
	"errors"
	"io"
	"log/slog"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// frontEnds holds the protocol servers in front of a broker.
type frontEnds struct {
	sync.Mutex
	closed bool
	open   map[io.Closer]struct{}
}

// Attach makes Close close c first, while the broker still works. A read-only broker refuses: it has no
// coordinators, and cannot tell committed records from others.
func (b *Broker) Attach(c io.Closer) error {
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

// Detach undoes Attach.
func (b *Broker) Detach(c io.Closer) {
	b.frontEnds.Lock()
	defer b.frontEnds.Unlock()
	delete(b.frontEnds.open, c)
}

func (f *frontEnds) close() {
	f.Lock()
	open := f.open
	f.closed, f.open = true, nil
	f.Unlock()
	for c := range open {
		_ = c.Close() // no data depends on it
	}
}

// Logger returns the engine's logger.
func (b *Broker) Logger() *slog.Logger { return b.o.Logger }

// TopicByID returns the topic with this id, nil if there is none.
func (b *Broker) TopicByID(id [16]byte) *Topic { return b.topicByID(id) }

// TopicTemplate describes the topics that are created on first use.
type TopicTemplate struct {
	Partitions int
	Config     map[string]string
}

// AutoCreate returns Options.AutoCreate. The caller must not change it.
func (b *Broker) AutoCreate() *TopicTemplate { return b.o.AutoCreate }

// TopicOrCreate is Topic, but creates a missing topic if Options.AutoCreate is set.
func (b *Broker) TopicOrCreate(name string) (*Topic, error) {
	t, err := b.Topic(name)
	c := b.o.AutoCreate
	if err == nil || c == nil {
		return t, err
	}
	if err := b.CreateTopic(name, c.Partitions, c.Config); err != nil && !errors.Is(err, kafka.ErrTopicExists) {
		return nil, err
	}
	return b.Topic(name)
}
