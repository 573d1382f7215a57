package watermill

import (
	"context"
	"errors"
	"fmt"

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
}

// Publisher implements message.Publisher. It is safe for concurrent use.
type Publisher struct {
	c        PublisherConfig
	admin    stream.Admin
	producer stream.Producer
}

// NewPublisher returns a publisher. Errors: those of stream.Client.NewProducer.
func NewPublisher(client stream.Client, c PublisherConfig) (*Publisher, error) {
	if c.Producer.TransactionalID != "" {
		return nil, fmt.Errorf("%w: a publisher cannot have a TransactionalID", stream.ErrInvalidConfig)
	}
	p, err := client.NewProducer(context.Background(), c.Producer)
	if err != nil {
		return nil, err
	}
	return &Publisher{c: c, admin: client.Admin(), producer: p}, nil
}

// Publish writes messages one by one, and creates the topic if it is missing. It stops at the first error, which is one
// of stream.Sender.ProduceSync or of Key. It does not keep the messages.
//
// A message's context passes its values to interceptors, but does not cancel the write: the context of a received
// message ends with its Ack, and the message can still be forwarded.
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
	ctx := context.WithoutCancel(m.Context())
	if _, err = p.producer.ProduceSync(ctx, r); !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	if err := createMissing(ctx, p.admin, topic, p.c.Topic); err != nil {
		return err
	}
	_, err = p.producer.ProduceSync(ctx, r)
	return err
}

// Close flushes and closes the producer. The client stays open. It is idempotent.
func (p *Publisher) Close() error { return p.producer.Close(context.Background()) }
