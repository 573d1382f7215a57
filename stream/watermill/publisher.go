package watermill

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/runnelmq/runnel/stream"
)

// PublisherConfig configures a Publisher. The zero value is valid.
type PublisherConfig struct {
	// Producer configures the producer. By default a published message survives a power cut. TransactionalID must be
	// empty.
	Producer stream.ProducerConfig
	// Topic configures the topics that Publish has to create. The default is one partition.
	Topic stream.TopicConfig
	// Key returns a message's record key. Messages with equal keys stay in order. The default is no key.
	Key func(topic string, m *message.Message) ([]byte, error)
	// CloseTimeout is how long Close waits for running calls of Publish. The default is 5 s.
	CloseTimeout time.Duration
}

// Publisher implements message.Publisher. It is safe for concurrent use.
type Publisher struct {
	c        PublisherConfig
	admin    stream.Admin
	producer stream.Producer

	open   context.Context // ends when Close has given up or finished
	cancel context.CancelCauseFunc
}

// NewPublisher returns a publisher. Errors: stream.ErrInvalidConfig; those of stream.Client.NewProducer.
func NewPublisher(client stream.Client, c PublisherConfig) (*Publisher, error) {
	if err := checkClient(client); err != nil {
		return nil, err
	}
	if c.Producer.TransactionalID != "" {
		return nil, fmt.Errorf("%w: a publisher cannot have a TransactionalID", stream.ErrInvalidConfig)
	}
	var err error
	if c.CloseTimeout, err = closeTimeout(c.CloseTimeout); err != nil {
		return nil, err
	}
	p := &Publisher{c: c, admin: client.Admin()}
	if p.producer, err = client.NewProducer(context.Background(), c.Producer); err != nil {
		return nil, err
	}
	p.open, p.cancel = context.WithCancelCause(context.Background())
	return p, nil
}

// Publish writes messages one by one, and creates the topic if it is missing. It stops at the first error, which is one
// of stream.Sender.ProduceSync or of Key. It does not keep the messages.
//
// The deadline of a message's context limits its write. Cancelling that context does not: the context of a received message ends with its
// Ack, and the message can still be forwarded. A context that has ended before the write begins is ignored too. So a message whose
// handler timed out reaches the poison queue, and a message that outlives its request is kept.
func (p *Publisher) Publish(topic string, ms ...*message.Message) error {
	for _, m := range ms {
		if err := p.publish(topic, m); err != nil {
			return fmt.Errorf("publish message %q to %q: %w", m.UUID, topic, err)
		}
	}
	return nil
}

func (p *Publisher) publish(topic string, m *message.Message) error {
	r, err := toRecord(topic, m)
	if err == nil && p.c.Key != nil {
		r.Key, err = p.c.Key(topic, m)
	}
	if err != nil {
		return err
	}
	ctx, cancel := p.writeContext(m)
	defer cancel()
	if _, err = p.producer.ProduceSync(ctx, r); !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	if err := createMissing(ctx, p.admin, topic, p.c.Topic); err != nil {
		return err
	}
	_, err = p.producer.ProduceSync(ctx, r)
	return err
}

// writeContext returns the context for writing m. It has the values of the message's, and also ends with Close.
func (p *Publisher) writeContext(m *message.Message) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(m.Context()))
	detach := context.AfterFunc(p.open, func() { cancel(stream.ErrClosed) })
	stopTimer := func() {}
	if deadline, ok := m.Context().Deadline(); ok && m.Context().Err() == nil {
		ctx, stopTimer = context.WithDeadline(ctx, deadline)
	}
	return ctx, func() {
		stopTimer()
		detach()
		cancel(nil)
	}
}

// Close closes the producer. Calls of Publish that have not finished after CloseTimeout fail. The client stays open. It
// is idempotent.
func (p *Publisher) Close() error {
	defer p.cancel(stream.ErrClosed)
	ctx, cancel := context.WithTimeout(context.Background(), p.c.CloseTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { p.cancel(stream.ErrClosed) })()
	return p.producer.Close(ctx)
}
