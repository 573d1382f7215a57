package elected

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// Limits of what other instances can make a keeper hold.
const (
	maxConns = 10_000
	// callMemory limits the memory of running calls and unsent replies. The same limit applies separately to partly received calls.
	callMemory     = 512 << 20
	smallCallBytes = 64 << 10
)

// server serves the calls of other instances. One goroutine reads them, one sends the replies, and each call has its own.
type server struct {
	term       *term
	partitions int32 // of the replies
	calls      *tail
	producer   stream.Producer
	sendNow    chan struct{}
	mu         struct {
		sync.Mutex
		conns      map[connID]*serverConn
		unsent     map[*serverConn]struct{}
		closed     map[connID]struct{} // their clients have not been told
		memory     int
		incomplete int // bytes
	}
}

// serverConn is guarded by server.mu.
type serverConn struct {
	id        connID
	peer      keeper.Peer
	version   int16 // of the peer; 0 before its hello
	in        inStream
	out       outStream
	silence   *time.Timer
	repliedAt time.Time
	calls     keeper.Callee
	ctx       context.Context // ends when it is dropped
	cancel    context.CancelFunc
}

func (t *term) openServer() error {
	found, err := t.Cluster.Topics(t.ctx, []string{t.replies})
	if err != nil {
		return err
	}
	s := &server{term: t, partitions: int32(len(found[t.replies].Leaders)), sendNow: make(chan struct{}, 1)}
	s.mu.conns = map[connID]*serverConn{}
	s.mu.unsent = map[*serverConn]struct{}{}
	s.mu.closed = map[connID]struct{}{}
	if s.calls, err = t.newTailAtEnd(t.ctx, firstOf(t.calls), s.noteProgress); err != nil {
		return err
	}
	t.onClose(s.calls.fetcher.Close)
	if s.producer, err = t.newProducer(t.ctx); err != nil {
		return err
	}
	t.onClose(s.close)
	t.server = s
	return nil
}

// close drops all connections and tells their clients, which then look for the next keeper without waiting for maxSilence.
func (s *server) close() {
	s.mu.Lock()
	for _, c := range s.mu.conns {
		s.drop(c)
	}
	s.mu.Unlock()
	ctx, cancel := leaveContext()
	defer cancel()
	records, _ := s.takeRecords()
	_, _ = s.producer.ProduceAll(ctx, records, nil)
	_ = s.producer.Close(client.WithoutGrace(ctx))
}

func (s *server) receive() error {
	for {
		records, err := s.calls.next(s.term.ctx, stream.ReadUncommitted)
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", s.term.calls, err)
		}
		s.mu.Lock()
		for _, r := range records {
			s.handlePacket(decodePacket(r.Value))
		}
		s.mu.Unlock()
	}
}

// handlePacket processes one packet from the topic of calls: it opens or drops the packet's connection, or handles the messages
// that the packet completes. The caller holds mu.
func (s *server) handlePacket(next packet) {
	c := s.mu.conns[next.conn]
	if next.kind == packetClose && c != nil {
		s.drop(c)
	}
	if next.kind != packetData || next.conn.partition() >= s.partitions {
		return
	}
	if c == nil && (next.number != 0 || len(s.mu.conns) >= maxConns) {
		s.tellClosed(next.conn)
		return
	}
	if c == nil {
		c = s.accept(next.conn)
	}

	c.silence.Reset(s.term.slowed(maxSilence))
	s.mu.incomplete -= len(c.in.incomplete)
	messages, err := c.in.add(next)
	s.mu.incomplete += len(c.in.incomplete)
	if err != nil || len(c.in.incomplete) > messageHeader+maxCallBytes || s.mu.incomplete > callMemory {
		s.drop(c)
		return
	}
	for _, m := range messages {
		s.handleMessage(c, m)
	}
	s.showLife(c)
}

// noteProgress keeps all connections open while calls arrive slowly, since their pings wait behind those.
func (s *server) noteProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.mu.conns {
		c.silence.Reset(s.term.slowed(maxSilence))
		s.showLife(c)
	}
}

// showLife answers a ping that is overdue, and may wait behind a large call. The caller holds mu.
func (s *server) showLife(c *serverConn) {
	if time.Since(c.repliedAt) > s.term.slowed(pingInterval) {
		s.reply(c, message{kind: messagePing})
	}
}

// accept registers a new connection, which is dropped after maxSilence without a packet. The caller holds mu.
func (s *server) accept(id connID) *serverConn {
	c := &serverConn{id: id, repliedAt: time.Now()}
	c.ctx, c.cancel = context.WithCancel(s.term.ctx)
	c.silence = time.AfterFunc(s.term.slowed(maxSilence), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.drop(c)
	})
	s.mu.conns[id] = c
	return c
}

// drop ends a connection and its calls. It needs mu.
func (s *server) drop(c *serverConn) {
	if s.mu.conns[c.id] != c {
		return
	}
	c.silence.Stop()
	c.cancel()
	s.mu.incomplete -= len(c.in.incomplete)
	s.mu.memory -= len(c.out.unsent)
	delete(s.mu.conns, c.id)
	delete(s.mu.unsent, c)
	s.tellClosed(c.id)
}

// tellClosed queues a packet that tells a client that its connection is closed. The caller holds mu.
func (s *server) tellClosed(id connID) {
	if len(s.mu.closed) < maxConns {
		s.mu.closed[id] = struct{}{}
	}
	chans.Signal(s.sendNow)
}

// handleMessage answers a hello or a ping, or begins, refuses or cancels a call. The caller holds mu.
func (s *server) handleMessage(c *serverConn, m message) {
	switch m.kind {
	case messageHello:
		c.version, c.peer.ClientID = readHello(m.body)
		s.reply(c, hello(s.term.claim.Number, s.term.version(), ""))
	case messagePing:
		s.reply(c, message{kind: messagePing})
	case messageCancel:
		c.calls.Cancel(m.id)
	case messageCall:
		if err := keeper.CheckVersion(s.term.version(), c.version); err != nil {
			s.reply(c, message{messageCall, m.id, keeper.Refusal(err)})
		} else {
			s.beginCall(c, m)
		}
	}
}

// beginCall serves a call on a new goroutine. It replies with messageBusy if memory is short, or the call's id is in use. The
// caller holds mu.
func (s *server) beginCall(c *serverConn, call message) {
	// Half of the memory is kept for short and small calls, so that leases are still renewed.
	memory := min(keeper.Memory(len(call.body)), callMemory/4)
	limit := callMemory
	if keeper.MayWaitLong(call.body) || len(call.body) > smallCallBytes {
		limit /= 2
	}
	if s.mu.memory+memory > limit || c.calls.IsRunning(call.id) {
		s.reply(c, message{kind: messageBusy, id: call.id})
		return
	}

	ctx, end := c.calls.Begin(c.ctx, call.id)
	s.mu.memory += memory
	peer := c.peer
	s.term.spawn(func() {
		reply := s.serve(ctx, peer, call)
		s.mu.Lock()
		defer s.mu.Unlock()
		defer end()
		s.mu.memory -= memory
		if ctx.Err() == nil {
			s.reply(c, reply)
		}
	})
}

func (s *server) serve(ctx context.Context, from keeper.Peer, call message) message {
	var reply []byte
	err := errors.New("the call is for another queue")
	if keeper.QueueOf(call.body) == s.term.queue {
		reply, err = s.term.keeper.Serve(ctx, from, call.body)
	}
	if err != nil {
		return message{messageRefuse, call.id, []byte(err.Error())}
	}
	return message{messageCall, call.id, reply}
}

// reply queues a message for send. The caller holds mu.
func (s *server) reply(c *serverConn, m message) {
	c.repliedAt = time.Now()
	c.out.add(m)
	s.mu.memory += messageHeader + len(m.body)
	s.mu.unsent[c] = struct{}{}
	chans.Signal(s.sendNow)
}

// send announces the term, and then sends the replies. All that are ready share one confirmation.
func (s *server) send() error {
	t := s.term
	var records []stream.Record
	for n := range s.partitions {
		records = append(records, packet{kind: packetAnnounce, number: t.claim.Number}.record(t.replies, n))
	}
	for memory := 0; ; records, memory = s.takeRecords() {
		if len(records) > 0 {
			if err := t.writer.Confirm(t.ctx); err != nil {
				return err
			}
		}
		for i := range records {
			s.producer.Produce(t.ctx, &records[i], s.checkSent)
		}
		s.mu.Lock()
		s.mu.memory -= memory
		s.mu.Unlock()

		select {
		case <-s.sendNow:
		case <-t.ctx.Done():
			return nil
		}
	}
}

// checkSent ends the term if a reply could not be written, except after a timeout, which may concern only one partition. The
// clients of that partition notice the loss, and choose another.
func (s *server) checkSent(_ stream.Receipt, err error) {
	if err != nil && !errors.Is(err, stream.ErrTimeout) {
		s.term.end(fmt.Errorf("cannot write to %s: %w", s.term.replies, err))
	}
}

func (s *server) takeRecords() (records []stream.Record, memory int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var packets []packet
	for c := range s.mu.unsent {
		memory += len(c.out.unsent)
		packets = append(packets, c.out.take(c.id)...)
	}
	for id := range s.mu.closed {
		packets = append(packets, packet{kind: packetClose, conn: id, number: s.term.claim.Number})
	}
	clear(s.mu.unsent)
	clear(s.mu.closed)
	for _, next := range packets {
		records = append(records, next.record(s.term.replies, next.conn.partition()))
	}
	return records, memory
}
