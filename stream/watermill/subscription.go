package watermill

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/runnelmq/runnel/stream"
)

const (
	// retryDelay is the default NackDelay, and the pause after a failed poll.
	retryDelay = 100 * time.Millisecond
	// defaultPollInterval is the default of stream.ConsumerConfig.MaxPollInterval.
	defaultPollInterval = 5 * time.Minute
)

// subscription is one call of Subscribe.
type subscription struct {
	c        *SubscriberConfig
	consumer stream.Consumer
	out      chan *message.Message
	logger   *slog.Logger
}

// consume delivers records until ctx ends or the consumer fails for good, and reports whether it has fetched any. It relies on Records,
// which does not commit a record whose loop body is still running, or has left the loop with return.
func (s *subscription) consume(ctx context.Context) (fetched bool) {
	for r, err := range s.consumer.Records(ctx) {
		fetched = fetched || err == nil
		switch {
		case ctx.Err() != nil:
			return fetched
		case stream.IsFatal(err):
			s.logger.Error("subscription ended", "error", err)
			return fetched
		case err != nil:
			s.logger.Error("cannot read messages", "error", err)
			pause(ctx, retryDelay)
		case !s.deliver(ctx, r):
			if !pause(ctx, s.c.NackDelay) {
				return fetched
			}
		}
	}
	return fetched
}

// awaitStart polls, without taking records, until the member has joined and has positions to commit. Without those, the group's next
// subscription would start at a later end. Never call it after a record was fetched, since a poll would mark that record as processed.
func (s *subscription) awaitStart(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.c.CloseTimeout)
	defer cancel()
	for s.consumer.Group().Generation < 0 {
		if _, err := s.consumer.PollInto(ctx, nil); err != nil || !pause(ctx, retryDelay) {
			return
		}
	}
	_, _ = s.consumer.PollInto(ctx, nil) // takes the assignment; Close reports what cannot be committed
	for _, tp := range s.consumer.Assignment() {
		_, _ = s.consumer.Position(tp) // a position is set when it is first needed
	}
}

// delivery is one message on its way to an answer.
type delivery struct {
	*subscription
	tp      stream.TopicPartition
	offset  int64
	cancel  context.CancelFunc // ends the message's context
	rewound bool               // the consumer's position is back at the record
}

// deliver sends a record and reports whether it was acknowledged. If not, the consumer will read it again.
func (s *subscription) deliver(ctx context.Context, r stream.Record) bool {
	messageCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := &delivery{
		subscription: s, tp: stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, offset: r.Offset, cancel: cancel,
	}
	acked := d.awaitAnswer(ctx, toMessage(messageCtx, r))
	switch {
	case !acked:
		d.rewind()
	case d.rewound:
		d.advance()
	}
	return acked
}

// awaitAnswer sends m, and reports whether it is acknowledged. It keeps the member in its group meanwhile.
func (d *delivery) awaitAnswer(ctx context.Context, m *message.Message) bool {
	pollDelay := cmp.Or(d.c.Consumer.MaxPollInterval, defaultPollInterval) / 3
	nextPoll := time.NewTimer(pollDelay)
	defer nextPoll.Stop()
	if d.c.Consumer.Group == "" {
		nextPoll.Stop()
	}
	acked, nacked := m.Acked(), m.Nacked()
	for out := d.out; ; {
		select {
		case out <- m:
			out = nil
		case <-acked:
			return true
		case <-nacked:
			return false
		case <-nextPoll.C:
			if !d.keepAlive(ctx) && out != nil {
				return false
			}
			nextPoll.Reset(min(pollDelay, time.Second)) // a rebalance takes several polls
		case <-ctx.Done():
			return out == nil && d.awaitLastAnswer(acked, nacked)
		}
	}
}

// awaitLastAnswer gives a running handler the time to finish. Otherwise each deploy would repeat its message.
func (d *delivery) awaitLastAnswer(acked, nacked <-chan struct{}) bool {
	select {
	case <-acked:
		return true
	case <-nacked:
	case <-time.After(d.c.CloseTimeout):
	}
	return false
}

// keepAlive polls without taking records, and reports whether the member still has the partition. A poll lets automatic commits cover
// everything before the position, so keepAlive first moves the position back to the record.
func (d *delivery) keepAlive(ctx context.Context) bool {
	d.rewind()
	_, err := d.consumer.PollInto(ctx, nil)
	if err != nil && ctx.Err() == nil && !stream.IsFatal(err) { // the loop reports a fatal one
		d.logger.Error("cannot read messages", "error", err)
	}
	assigned := slices.Contains(d.consumer.Assignment(), d.tp)
	if !assigned {
		d.cancel()
	}
	return assigned
}

// rewind moves the position back to the record. If the partition is gone, its next owner starts at the last commit.
func (d *delivery) rewind() {
	if !d.rewound {
		d.rewound = true
		_ = d.consumer.Seek(d.tp, d.offset)
	}
}

// advance undoes rewind, unless another member has had the partition and moved on meanwhile.
func (d *delivery) advance() {
	if position, err := d.consumer.Position(d.tp); err == nil && position == d.offset {
		_ = d.consumer.Seek(d.tp, d.offset+1) // if it fails, the message comes again
	}
}

// closeConsumer commits the acknowledged messages.
func (s *subscription) closeConsumer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.c.CloseTimeout)
	defer cancel()
	err := s.consumer.Close(ctx)
	if err != nil {
		s.logger.Error("cannot commit acknowledged messages; they will be delivered again", "error", err)
	}
	return err
}

// pause waits for d and reports whether ctx is still live.
func pause(ctx context.Context, d time.Duration) bool {
	timer, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-timer.Done()
	return ctx.Err() == nil
}
