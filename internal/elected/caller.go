package elected

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/keeper"
	"github.com/runnelmq/runnel/internal/tick"
	"github.com/runnelmq/runnel/stream"
)

var (
	errKeeperChanged = errors.New("the keeper has changed")
	errNoKeeper      = errors.New("no instance answers for the queue")
)

// caller is the client's end of one connection to a keeper in another instance. It is safe for concurrent use.
type caller struct {
	*site
	ctx         context.Context // its cause is why the connection has ended
	fail        context.CancelCauseFunc
	established chan struct{}
	sendNow     chan struct{}

	// Only the goroutines of run use these.
	id   connID
	term int64 // of the keeper; -1 until it has answered
	in   inStream

	mu struct {
		sync.Mutex
		out     outStream
		lastID  int64
		waiting map[int64]chan message
	}
}

func newCaller(ctx context.Context, s *site) *caller {
	c := &caller{site: s, established: make(chan struct{}), sendNow: make(chan struct{}, 1), term: -1}
	c.ctx, c.fail = context.WithCancelCause(ctx)
	c.mu.waiting = map[int64]chan message{}
	return c
}

func (c *caller) isOpen() bool {
	return c != nil && chans.IsClosed(c.established) && c.ctx.Err() == nil
}

// run connects, and returns when the connection has ended. All connections of a link share the producer, so that no call
// overtakes one of an earlier connection.
func (c *caller) run(producer stream.Producer, onEstablished func()) error {
	partition := rand.Int32N(replyPartitions)
	c.id = connID(partition)<<connPartitionShift | connID(rand.Int64N(1<<connPartitionShift))
	replies, err := c.newTailAtEnd(c.ctx, stream.TopicPartition{Topic: c.replies, Partition: partition})
	if err != nil {
		c.fail(err)
		return context.Cause(c.ctx)
	}
	defer replies.fetcher.Close()

	c.post(hello(0, c.ClientID))
	var sending sync.WaitGroup
	sending.Go(func() { c.fail(c.send(producer)) })
	c.fail(c.receive(replies, onEstablished))
	sending.Wait()

	ctx, cancel := farewell()
	defer cancel()
	_, _ = producer.ProduceSync(ctx, new(segment{kind: segmentClose, conn: c.id}.record(c.calls, 0)))
	return context.Cause(c.ctx)
}

func (c *caller) post(m message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.out.add(m)
	chans.Signal(c.sendNow)
}

func (c *caller) send(producer stream.Producer) error {
	pings := tick.Every(c.slowed(pingInterval))
	defer pings.Stop()
	for {
		select {
		case <-c.sendNow:
		case <-pings.C:
			c.post(message{kind: messagePing})
		case <-c.ctx.Done():
			return nil
		}
		c.mu.Lock()
		segments := c.mu.out.take(c.id)
		c.mu.Unlock()
		records := make([]stream.Record, len(segments))
		for i, next := range segments {
			records[i] = next.record(c.calls, 0)
		}
		if _, err := producer.ProduceAll(c.ctx, records, nil); err != nil {
			return fmt.Errorf("cannot write to %s: %w", c.calls, kafka.Certain(err))
		}
	}
}

func (c *caller) receive(replies *tail, onEstablished func()) error {
	silence := time.AfterFunc(c.slowed(maxSilence), func() { c.fail(errNoKeeper) })
	defer silence.Stop()
	for {
		records, err := replies.next(c.ctx, stream.ReadUncommitted)
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", c.replies, err)
		}
		for _, r := range records {
			switch next := decodeSegment(r.Value); {
			case next.kind == segmentAnnounce && next.number > c.term:
				return errKeeperChanged
			case next.kind == segmentClose && next.conn == c.id && next.number >= c.term:
				return errKeeperChanged
			case next.kind == segmentData && next.conn == c.id:
				silence.Reset(c.slowed(maxSilence))
				if err := c.handleData(next, onEstablished); err != nil {
					return err
				}
			}
		}
	}
}

func (c *caller) handleData(next segment, onEstablished func()) error {
	messages, err := c.in.add(next)
	for _, m := range messages {
		switch {
		case m.kind == messageHello && !chans.IsClosed(c.established):
			if _, err := readHello(m.body); err != nil {
				return err
			}
			c.term = m.id
			close(c.established)
			onEstablished()
		case m.kind == messageCall, m.kind == messageBusy, m.kind == messageRefuse:
			if waiting := c.forget(m.id); waiting != nil {
				waiting <- m
			}
		}
	}
	return err
}

func (c *caller) forget(id int64) chan message {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting := c.mu.waiting[id]
	delete(c.mu.waiting, id)
	return waiting
}

// call is keeper.Transport.Call.
func (c *caller) call(ctx context.Context, request []byte) ([]byte, error) {
	answer := make(chan message, 1)
	c.mu.Lock()
	c.mu.lastID++
	id := c.mu.lastID
	c.mu.waiting[id] = answer
	c.mu.Unlock()
	c.post(message{messageCall, id, request})

	select {
	case m := <-answer:
		return m.reply()
	case <-c.ctx.Done():
		if len(answer) > 0 { // it has come just before the end
			return (<-answer).reply()
		}
		return nil, kafka.OutcomeUnknown(fmt.Errorf("%w: %v", keeper.ErrAway, context.Cause(c.ctx)))
	case <-ctx.Done():
		c.forget(id)
		c.post(message{kind: messageCancel, id: id})
		return nil, kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

func (m message) reply() ([]byte, error) {
	switch m.kind {
	case messageBusy:
		return nil, fmt.Errorf("%w: it has no memory for the call", keeper.ErrAway)
	case messageRefuse:
		return nil, fmt.Errorf("%w: the instance that runs the queue has refused the call: %.300q", kafka.ErrUnsupported, m.body)
	}
	return m.body, nil
}
