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
	"github.com/runnelmq/runnel/stream/cluster"
)

// SubscriberConfig configures a Subscriber. The zero value is valid: each subscription gets all new messages.
type SubscriberConfig struct {
	// Consumer configures each subscription's consumer. Set Group to share partitions and to resume after a restart, and Reset to choose
	// where a new group starts: by default at the oldest message. Acknowledged messages are committed every CommitInterval, at a
	// rebalance, and when the subscription ends. An InstanceID gets the topic as a suffix: "a" becomes "a-orders", and "a-orders-2" for
	// a second subscription to that topic. MaxPollInterval does not limit handlers. Topics, Borrow, Reuse and ManualCommit must not be set.
	Consumer stream.ConsumerConfig
	// Topic configures the topics that Subscribe has to create. The default is one partition.
	Topic stream.TopicConfig
	// NackDelay is the pause between a Nack and the next delivery. The default is 100 ms; negative means none.
	NackDelay time.Duration
	// CloseTimeout is how long a subscription that ends waits for the Ack or Nack of its last message, or to join its group, and then
	// again for the commit. The message's context ends at once. The default is 5 s.
	CloseTimeout time.Duration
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

	mu          sync.Mutex      // orders running.Add before Close, and guards the fields below
	err         error           // the first error from closing a consumer
	instanceIDs map[string]bool // of the running subscriptions
}

// NewSubscriber returns a subscriber. Errors: stream.ErrInvalidConfig.
func NewSubscriber(client stream.Client, c SubscriberConfig) (*Subscriber, error) {
	if err := checkClient(client); err != nil {
		return nil, err
	}
	if cc := c.Consumer; len(cc.Topics) > 0 || cc.Borrow || cc.Reuse || cc.ManualCommit {
		return nil, fmt.Errorf("%w: a subscriber cannot have Topics, Borrow, Reuse or ManualCommit", stream.ErrInvalidConfig)
	}
	if err := c.Consumer.Validate(); err != nil {
		return nil, err
	}
	var err error
	if c.CloseTimeout, err = closeTimeout(c.CloseTimeout); err != nil {
		return nil, err
	}
	c.NackDelay = cmp.Or(c.NackDelay, retryDelay)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	s := &Subscriber{c: c, client: client, instanceIDs: map[string]bool{}}
	s.open, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// SubscribeInitialize creates the topic if it is missing. Subscribe does that too.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	return createMissing(s.open, s.client.Admin(), topic, s.c.Topic)
}

// Subscribe delivers a topic's messages, one at a time: an Ack releases the next message, and a Nack repeats the message. To handle
// partitions in parallel, subscribe several times with a Group. The receiver owns the messages. A record that Watermill did not write has
// an empty UUID.
//
// A new group gets all messages of the topic. Without a group, or with ResetLatest, the subscription gets those that are published after
// the call. Subscribe does not wait to join the group, so a router's handlers start together.
//
// It creates a missing topic. If the client lacks the right to do so, Subscribe logs that and waits for
// the topic. Later errors are logged too: a failed partition is tried again each second, and a damaged one waits for
// stream.Engine.SkipCorrupt.
//
// A handler may take any time. If it takes more than a third of MaxPollInterval, a rebalance no longer waits for it. The
// message's context then ends if its partition moves, and the new owner gets the message again.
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
	config := s.c.Consumer
	config.Topics, config.InstanceID = []string{topic}, s.claimInstanceID(topic)
	s.mu.Unlock()

	// A router subscribes for one handler after the other, and Kafka holds a new group's first join for 3 s. If this call
	// waited for that, each handler would start 3 s after the one before it. A consumer with a listener joins in its polls.
	if _, embedded := s.client.(*stream.Engine); !embedded && config.Group != "" && config.Listener == nil {
		config.Listener = idleListener{}
	}

	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(s.open, cancel)
	finish := func(closeErr error) {
		detach()
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.err = cmp.Or(s.err, closeErr)
		delete(s.instanceIDs, config.InstanceID)
		s.running.Done()
	}
	sub := &subscription{c: &s.c, out: make(chan *message.Message), logger: s.c.Logger.With("topic", topic)}
	err := s.prepareTopic(ctx, topic)
	if err == nil {
		sub.consumer, err = s.client.NewConsumer(ctx, config)
	}
	if err != nil {
		finish(nil)
		return nil, fmt.Errorf("subscribe to %q: %w", topic, err)
	}
	go func() {
		if fetched := sub.consume(ctx); !fetched && startsAtEnd(&config) {
			sub.awaitStart(ctx)
		}
		err := sub.closeConsumer(ctx)
		close(sub.out) // last, because a router takes it as the sign to close the handler's publisher
		finish(err)
	}()
	return sub.out, nil
}

// startsAtEnd reports whether a group without offsets starts where its topic ends at the subscription.
func startsAtEnd(c *stream.ConsumerConfig) bool {
	return c.Group != "" && (c.Reset == stream.ResetLatest || c.Reset == stream.ResetNearest)
}

type idleListener struct{}

func (idleListener) Assigned([]stream.TopicPartition) {}
func (idleListener) Revoked([]stream.TopicPartition)  {}
func (idleListener) Lost([]stream.TopicPartition)     {}

// prepareTopic creates a missing topic. A client that may only read it waits until another has created it.
func (s *Subscriber) prepareTopic(ctx context.Context, topic string) error {
	a := s.client.Admin()
	err := createMissing(ctx, a, topic, s.c.Topic)
	if !errors.Is(err, cluster.ErrAccessDenied) {
		return err
	}
	missing := checkExists(ctx, a, topic)
	if !errors.Is(missing, stream.ErrUnknownTopic) {
		return missing
	}
	s.c.Logger.Warn("cannot create the topic; waiting until it exists", "topic", topic, "error", err)
	return nil
}

// claimInstanceID returns an InstanceID that no running subscription has, since a duplicate would fence that subscription. mu is held.
func (s *Subscriber) claimInstanceID(topic string) string {
	if s.c.Consumer.InstanceID == "" {
		return ""
	}
	first := s.c.Consumer.InstanceID + "-" + topic
	id := first
	for n := 2; s.instanceIDs[id]; n++ {
		id = fmt.Sprintf("%s-%d", first, n)
	}
	s.instanceIDs[id] = true
	return id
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
