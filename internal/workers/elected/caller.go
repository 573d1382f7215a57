package elected

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/tick"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

var (
	errKeeperChanged = errors.New("the keeper has changed")
	errNoKeeper      = errors.New("no instance answers for the queue")
	errCrowded       = errors.New("the link is too slow for the replies to other instances in the same partition")
)

// caller is the keeper.Carrier of one connection to a keeper in another instance. It is safe for concurrent use.
type caller struct {
	*site
	*keeper.Caller
	established chan struct{}
	refusal     error // of keeper.CheckVersion; it is set before established is closed
	sendNow     chan struct{}
	silence     *time.Timer // runs during receive
	isSlow      atomic.Bool // the present fetch has reported its progress

	bypasses   *caller // see link
	bypassOnce sync.Once
	bypass     *link // nil until a renewal has been late

	// Only the goroutines of run use these.
	id         connID
	term       int64 // of the keeper; -1 until it has answered
	in         inStream
	answeredAt time.Time // when the last whole message arrived

	mu struct {
		sync.Mutex
		out outStream
	}
}

func newCaller(ctx context.Context, s *site) *caller {
	c := &caller{site: s, established: make(chan struct{}), sendNow: make(chan struct{}, 1), term: -1}
	c.Caller = keeper.NewCaller(ctx, c)
	c.silence = time.AfterFunc(s.slowed(maxSilence), func() { c.Fail(errNoKeeper) })
	c.silence.Stop()
	return c
}

func (c *caller) isOpen() bool {
	return c != nil && chans.IsClosed(c.established) && c.Ctx.Err() == nil
}

// run connects, and returns when the connection has ended. All connections of a link share the producer, so that no call
// overtakes one of an earlier connection.
func (c *caller) run(producer stream.Producer, onEstablished func()) error {
	found, err := c.Cluster.Topics(c.Ctx, []string{c.replies})
	if err != nil {
		return err
	}
	partition := c.choosePartition(int32(min(max(len(found[c.replies].Leaders), 1), replyPartitions)))
	c.id = connID(partition)<<connPartitionShift | connID(rand.Int64N(1<<connPartitionShift))
	replies, err := c.newTailAtEnd(c.Ctx, stream.TopicPartition{Topic: c.replies, Partition: partition}, c.noteProgress)
	if err != nil {
		c.Fail(err)
		return context.Cause(c.Ctx)
	}
	defer replies.fetcher.Close()

	c.post(hello(0, c.version(), c.ClientID))
	var sending sync.WaitGroup
	sending.Go(func() { c.Fail(c.send(producer)) })
	c.Fail(c.receive(replies, onEstablished))
	sending.Wait()

	ctx, cancel := leaveContext()
	defer cancel()
	_, _ = producer.ProduceSync(ctx, new(packet{kind: packetClose, conn: c.id}.record(c.calls, 0)))
	return context.Cause(c.Ctx)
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
		case <-c.Ctx.Done():
			return nil
		}
		c.mu.Lock()
		packets := c.mu.out.take(c.id)
		c.mu.Unlock()
		records := make([]stream.Record, len(packets))
		for i, next := range packets {
			records[i] = next.record(c.calls, 0)
		}
		if _, err := producer.ProduceAll(c.Ctx, records, nil); err != nil {
			return fmt.Errorf("cannot write to %s: %w", c.calls, kafka.Certain(err))
		}
	}
}

// noteProgress takes a slow response for a sign of life, since a batch of packets can take a minute.
func (c *caller) noteProgress() {
	c.isSlow.Store(true)
	c.silence.Reset(c.slowed(maxSilence))
	c.NoteDelay()
}

// isCrowdedOut reports whether the last fetch was slow, and mostly for other connections.
func (c *caller) isCrowdedOut(records []stream.Record) bool {
	if !c.isSlow.Swap(false) {
		return false
	}
	own, all := 0, 0
	for _, r := range records {
		all += len(r.Value)
		if decodePacket(r.Value).conn == c.id {
			own += len(r.Value)
		}
	}
	return 2*own < all
}

func (c *caller) receive(replies *tail, onEstablished func()) error {
	c.silence.Reset(c.slowed(maxSilence))
	defer c.silence.Stop()
	for keptUp := time.Now(); ; {
		records, err := replies.next(c.Ctx, stream.ReadUncommitted)
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", c.replies, err)
		}
		for _, r := range records {
			switch next := decodePacket(r.Value); {
			case next.kind == packetAnnounce && next.number > c.term:
				return errKeeperChanged
			case next.kind == packetClose && next.conn == c.id && next.number >= c.term:
				return errKeeperChanged
			case next.kind == packetData && next.conn == c.id:
				c.silence.Reset(c.slowed(maxSilence))
				if err := c.handleData(next, onEstablished); err != nil {
					return err
				}
			}
		}
		if !c.isCrowdedOut(records) {
			keptUp = time.Now()
		} else if time.Since(keptUp) > c.slowed(maxSilence) {
			return errCrowded // the next connection chooses its partition anew
		}
	}
}

func (c *caller) handleData(next packet, onEstablished func()) error {
	messages, err := c.in.add(next)
	if len(messages) > 0 {
		c.answeredAt = time.Now()
	} else if time.Since(c.answeredAt) > 2*c.slowed(pingInterval) { // the keeper's link is the slow one
		c.NoteDelay()
	}
	for _, m := range messages {
		switch {
		case m.kind == messageHello && !chans.IsClosed(c.established):
			version, _ := readHello(m.body)
			c.refusal = keeper.CheckVersion(version, c.version())
			c.term = m.id
			close(c.established)
			onEstablished()
		case m.kind == messageCall, m.kind == messageBusy, m.kind == messageRefuse:
			reply, err := m.reply()
			c.Answer(int32(m.id), reply, err)
		}
	}
	return err
}

// SendCall sends nothing to a keeper of another version. The connection stays open, to learn of the next keeper.
func (c *caller) SendCall(_ context.Context, id int32, request []byte) error {
	if c.refusal != nil {
		return c.refusal
	}
	c.post(message{messageCall, int64(id), request})
	return nil
}

func (c *caller) SendCancel(id int32) { c.post(message{kind: messageCancel, id: int64(id)}) }

func (m message) reply() ([]byte, error) {
	switch m.kind {
	case messageBusy:
		return nil, fmt.Errorf("%w: it has no memory for the call", keeper.ErrAway)
	case messageRefuse:
		return nil, fmt.Errorf("%w: the instance that runs the queue has refused the call: %.300q", kafka.ErrUnsupported, m.body)
	}
	return m.body, nil
}
