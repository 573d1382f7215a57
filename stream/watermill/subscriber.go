package watermill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/runnelmq/runnel/stream"
)

// retryDelay is the default NackDelay, and the pause after a failed poll.
const retryDelay = 100 * time.Millisecond

// resumeDelay is how long a failed partition stays paused. The others are read meanwhile.
const resumeDelay = time.Second

// SubscriberConfig configures a Subscriber. The zero value is valid: each subscription gets all new messages.
type SubscriberConfig struct {
	// Consumer configures each subscription's consumer. Set Group to share partitions and to resume after a restart, and
	// Reset to read older messages. Acknowledged messages are committed every CommitInterval, at a rebalance, and when
	// the subscription ends. An InstanceID gets the topic as a suffix. Topics, Borrow, Reuse and ManualCommit must not be
	// set.
	Consumer stream.ConsumerConfig
	// Topic configures the topics that Subscribe has to create. The default is one partition.
	Topic stream.TopicConfig
	// NackDelay is the pause between a Nack and the next delivery. The default is 100 ms; negative means none.
	NackDelay time.Duration
	// Logger receives the errors of subscriptions, which a channel cannot carry. The default is slog.Default.
	Logger *slog.Logger
}

// Subscriber implements message.Subscriber and message.SubscribeInitializer. It is safe for concurrent use.
type Subscriber struct {
	c      SubscriberConfig
	client stream.Client

	open    context.Context // ends with Close
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu  sync.Mutex // orders running.Add before Close, and guards err
	err error      // the first error from closing a consumer
}

// NewSubscriber returns a subscriber. Errors: stream.ErrInvalidConfig.
func NewSubscriber(client stream.Client, c SubscriberConfig) (*Subscriber, error) {
	if cc := c.Consumer; len(cc.Topics) > 0 || cc.Borrow || cc.Reuse || cc.ManualCommit {
		return nil, fmt.Errorf("%w: a subscriber cannot have Topics, Borrow, Reuse or ManualCommit", stream.ErrInvalidConfig)
	}
	if err := c.Consumer.Validate(); err != nil {
		return nil, err
	}
	c.NackDelay = cmp.Or(c.NackDelay, retryDelay)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	s := &Subscriber{c: c, client: client}
	s.open, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// SubscribeInitialize creates the topic if it is missing. Subscribe does that too.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	return createMissing(context.Background(), s.client.Admin(), topic, s.c.Topic)
}

// Subscribe delivers a topic's messages, one at a time: the next follows an Ack, and a Nack repeats the message. To
// handle partitions in parallel, subscribe several times with a Group. The receiver owns the messages. A record that
// Watermill did not write has an empty UUID.
//
// The channel is closed after ctx ends, at Close, or when the consumer finds that it is fenced or its client closed.
// Errors: stream.ErrClosed, and those of creating the topic and the consumer.
func (s *Subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	s.mu.Lock()
	if s.open.Err() != nil {
		s.mu.Unlock()
		return nil, stream.ErrClosed
	}
	s.running.Add(1)
	s.mu.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(s.open, cancel)
	finish := func() {
		detach()
		cancel()
		s.running.Done()
	}
	c, err := s.newConsumer(ctx, topic)
	if err != nil {
		finish()
		return nil, fmt.Errorf("subscribe to %q: %w", topic, err)
	}
	out := make(chan *message.Message)
	go func() {
		defer finish()
		defer close(out)
		logger := s.c.Logger.With("topic", topic)
		s.consume(ctx, c, out, logger)
		if err := c.Close(context.WithoutCancel(ctx)); err != nil {
			logger.Error("cannot commit acknowledged messages; they will be delivered again", "error", err)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.err = cmp.Or(s.err, err)
		}
	}()
	return out, nil
}

func (s *Subscriber) newConsumer(ctx context.Context, topic string) (stream.Consumer, error) {
	if err := createMissing(ctx, s.client.Admin(), topic, s.c.Topic); err != nil {
		return nil, err
	}
	c := s.c.Consumer
	c.Topics = []string{topic}
	if c.InstanceID != "" {
		c.InstanceID += "-" + topic
	}
	return s.client.NewConsumer(ctx, c)
}

// consume relies on Records: a record whose loop body is running, or has returned, is not committed.
func (s *Subscriber) consume(ctx context.Context, c stream.Consumer, out chan<- *message.Message, logger *slog.Logger) {
	for r, err := range c.Records(ctx) {
		switch {
		case ctx.Err() != nil:
			return
		case stream.IsFatal(err):
			logger.Error("subscription ended", "error", err)
			return
		case err != nil:
			logger.Error("cannot read messages", "error", err)
			if e, ok := errors.AsType[*stream.PartitionError](err); ok && stream.IsRetriable(err) {
				time.AfterFunc(resumeDelay, func() { c.Resume(e.TopicPartition) }) // harmless after Close
			}
			pause(ctx, retryDelay)
		case !deliver(ctx, r, out):
			if !pause(ctx, s.c.NackDelay) {
				return
			}
			// Reading the record again, unlike resending it here, keeps the member in its group.
			err := c.Seek(stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset)
			if err != nil && !errors.Is(err, stream.ErrNotAssigned) {
				logger.Error("subscription ended", "error", err)
				return
			}
		}
	}
}

// deliver sends a record and reports whether it was acknowledged.
func deliver(ctx context.Context, r stream.Record, out chan<- *message.Message) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m := toMessage(ctx, r)
	select {
	case out <- m:
	case <-ctx.Done():
		return false
	}
	select {
	case <-m.Acked():
	case <-m.Nacked():
	case <-ctx.Done():
	}
	select {
	case <-m.Acked(): // an Ack just before Close counts
		return true
	default:
		return false
	}
}

// pause waits for d and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	timer, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-timer.Done()
	return ctx.Err() == nil
}

// Close ends all subscriptions and commits their acknowledged messages. It returns the first error of those commits.
// The client stays open. It is idempotent.
func (s *Subscriber) Close() error {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.running.Wait()
	return s.err
}
