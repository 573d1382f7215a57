package wire

import (
	"container/list"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

const (
	nodeID = 1
	// memoryAddress stands for a server without a port. Some clients resolve the address before they dial, so it is an
	// IP address. The port is not Kafka's, so a client that lacks the dialer reaches no real broker.
	memoryAddress = "127.0.0.1:1"
)

// Server answers Kafka clients from one engine. It is safe for concurrent use.
type Server struct {
	eng   *stream.Engine
	b     *broker.Broker
	o     Options
	log   *slog.Logger
	drops *slog.Logger // log with a limit, for what each request can cause
	ln    net.Listener // nil without a port

	followsProgress bool // TransferTimeout is the default, which starts again with each transferStep

	ctx     context.Context // ends at Close
	cancel  context.CancelFunc
	running sync.WaitGroup
	close   func() error

	requestMemory, decodeMemory, fetchMemory budget // taken in this order
	callMemory                               budget // for the calls of queues, which never wait for it
	holdMemory                               budget // for the requests that wait for room in a topic, which never wait for it

	validators               chan *validator // one is held for each batch that is being decompressed
	produceQuota, fetchQuota quota
	turns                    [turnKinds]chan struct{}
	sessionIDs               atomic.Int32
	shareMembers             shareMembers
	shareSessions            shareSessions
	keeper                   *keeper.Server
	txnJobs                  txnJobs
	scramSalt                []byte

	warnings struct {
		sync.Mutex
		since time.Time
		n     int
	}
	mu struct {
		sync.Mutex
		conns  int
		unused list.List // of unusedConn, oldest first
	}
}

// DialFunc opens a connection. It has the signature of net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Serve starts to answer Kafka clients on ln, and returns at once. The server runs until it or the engine is closed. Serve takes
// ownership of ln, and closes it if it returns an error. If ln is nil, clients can connect only through Server.Dial. If o is nil,
// the defaults apply.
//
// On Linux, a TCP port admits only processes of the server's user and of root, unless clients have to log in or Options.AllowRemote is
// set. A refusal is logged. On other systems, and where the kernel does not tell the users of sockets, it admits every local user.
//
// If the engine has stream.Remote.Sync, the server disconnects all clients for as long as a standby may have taken over.
//
// Errors: stream.ErrInvalidConfig, also for a listener beyond loopback without Options.AllowRemote; stream.ErrClosed;
// stream.ErrReadOnly.
func Serve(eng *stream.Engine, ln net.Listener, o *Options) (_ *Server, err error) {
	defer func() {
		if err != nil && ln != nil {
			_ = ln.Close()
		}
	}()
	if eng == nil {
		return nil, fmt.Errorf("%w: the engine is nil", kafka.ErrInvalidConfig)
	}
	s := &Server{eng: eng, b: internals.Broker(eng), log: internals.Broker(eng).Logger(), ln: ln}
	s.drops = client.RateLimitedLogger(s.log)
	s.followsProgress = o == nil || o.TransferTimeout == 0
	if s.o, err = o.withDefaults(); err != nil {
		return nil, err
	}
	if ln != nil && !s.o.AllowRemote {
		if a := ln.Addr(); beyondLoopback(a) {
			return nil, fmt.Errorf("%w: %s is not a loopback address, and wire.Options.AllowRemote is not set",
				kafka.ErrInvalidConfig, a)
		}
	}
	for _, b := range []*budget{&s.requestMemory, &s.decodeMemory, &s.fetchMemory, &s.callMemory} {
		b.size = s.o.RequestMemory
	}
	s.holdMemory.size = s.o.RequestMemory / holdMemoryDivisor
	s.produceQuota.rate, s.fetchQuota.rate = s.o.ProduceRate, s.o.FetchRate
	s.keeper = keeper.NewServer(eng)
	s.validators = newValidators()
	s.scramSalt = []byte(rand.Text())
	for kind := range s.turns {
		s.turns[kind] = make(chan struct{}, maxTurns)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.close = sync.OnceValue(s.stop)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.b.Servers.AttachServer(s); err != nil {
		return nil, err
	}
	if ln != nil {
		s.running.Go(func() { s.accept(ln, s.o.Advertise) })
	}
	for more, advertise := range hidden.Of(&s.o).MoreListeners {
		s.running.Go(func() { s.accept(more, advertise) })
	}
	return s, nil
}

// beyondLoopback reports whether a is a TCP address that other machines may reach.
func beyondLoopback(a net.Addr) bool {
	if a == nil || !strings.HasPrefix(a.Network(), "tcp") {
		return false
	}
	host, _, _ := net.SplitHostPort(a.String())
	return host != "localhost" && !net.ParseIP(host).IsLoopback()
}

// Dialer returns the Dial method of a new server without a port and with the default options. That server ends with
// the engine; dials then fail with stream.ErrClosed.
func Dialer(eng *stream.Engine) DialFunc {
	s, err := Serve(eng, nil, nil)
	if err != nil {
		return func(context.Context, string, string) (net.Conn, error) { return nil, err }
	}
	return s.Dial
}

// Dial connects to the server in memory, whatever the network and address. The connection is buffered and has
// deadlines. It works in a testing/synctest bubble if the server was started in that bubble.
func (s *Server) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	client, server := newPipe(address)
	if err := s.start(server, s.o.Advertise, false); err != nil {
		refused := fmt.Errorf("%w: %w", os.NewSyscallError("connect", syscall.ECONNREFUSED), err)
		return nil, &net.OpError{Op: "dial", Net: network, Addr: client.RemoteAddr(), Err: refused}
	}
	return client, nil
}

// Addr returns the address that clients bootstrap from: the listener's, or a placeholder for use with Dial.
func (s *Server) Addr() string {
	if s.ln == nil {
		return memoryAddress
	}
	return s.ln.Addr().String()
}

// Close closes the listener and all connections, and waits for the running requests. Requests that are still queued are dropped.
// The engine stays open. Close is idempotent. It returns the error from closing the listener.
func (s *Server) Close() error {
	err := s.close()
	s.running.Wait()
	s.keeper.Close()
	s.shareSessions.closeAll()
	s.shareMembers.removeAll()
	s.b.Servers.DetachServer(s)
	return err
}

func (s *Server) stop() error {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	for more := range hidden.Of(&s.o).MoreListeners {
		_ = more.Close() // only the error of the first listener is reported
	}
	if s.ln != nil {
		if err := s.ln.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
	}
	return nil
}

// accept accepts connections until the listener is closed. It retries after other errors, such as a lack of file descriptors.
func (s *Server) accept(ln net.Listener, advertise string) {
	checksUser := !s.o.admitsAnyUser() && showsUsers(ln)
	var backoff time.Duration
	for {
		nc, err := ln.Accept()
		if err == nil {
			backoff = 0
			if err := s.start(nc, advertise, checksUser); err != nil {
				refuse(nc, err)
			}
			continue
		}
		if s.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			return
		}
		s.warn("cannot accept a connection; will retry", "error", err)
		backoff = min(2*backoff+5*time.Millisecond, time.Second)
		chans.Sleep(s.ctx, backoff)
	}
}

// refuse closes a connection that is not served. If the reason is a lost lease, which the engine may regain, it sends a TCP reset.
// Some clients treat an orderly close before the first response as a mistake in their settings, and give up.
func refuse(nc net.Conn, reason error) {
	if tcp, ok := nc.(*net.TCPConn); ok && errors.Is(reason, kafka.ErrLeaseLost) {
		_ = tcp.SetLinger(0) // it is closed in any case
	}
	_ = nc.Close()
}

// unusedConn is a connection that has not authenticated, or has not sent a whole request.
type unusedConn struct {
	since  time.Time
	hangUp context.CancelFunc
}

// unusedGrace is how long an unused connection keeps its place on a server that has reached MaxConnections.
const unusedGrace = time.Second

// closeOldestUnused closes the oldest unused connection if it is at least unusedGrace old, and reports whether it did. mu is held.
func (s *Server) closeOldestUnused() bool {
	e := s.mu.unused.Front()
	if e == nil || time.Since(e.Value.(unusedConn).since) < unusedGrace {
		return false
	}
	s.mu.unused.Remove(e).(unusedConn).hangUp()
	return true
}

// settle removes c from the list of unused connections, so that a new connection cannot replace it.
func (c *conn) settle() {
	if c.unusedConn != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.unused.Remove(c.unusedConn)
		c.unusedConn = nil
	}
}

// start serves nc on a new goroutine. With checksUser, it serves only a client that passes checkUser.
func (s *Server) start(nc net.Conn, advertise string, checksUser bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return kafka.ErrClosed
	}
	ready := s.b.Remote.WhileReady()
	if ready.Err() != nil {
		return context.Cause(ready)
	}
	if s.mu.conns >= s.o.MaxConnections && !s.closeOldestUnused() {
		err := fmt.Errorf("wire.Options.MaxConnections is reached: %d; for runnel serve, raise --max-connections", s.mu.conns)
		s.warn("connection refused", "error", err)
		return err
	}
	s.mu.conns++
	c := &conn{Server: s, nc: nc, advertise: advertise, checksUser: checksUser, witness: s.b.Injection.Witness.Connect()}
	c.ctx, c.hangUp = context.WithCancel(s.ctx)
	c.groups = s.b.Groups().WithContext(c.ctx)
	c.unusedConn = s.mu.unused.PushBack(unusedConn{time.Now(), c.hangUp})
	s.running.Go(func() {
		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mu.conns--
		}()
		defer context.AfterFunc(ready, c.hangUp)()
		c.serve()
	})
	return nil
}

// warn logs at most 20 messages a minute, so that clients cannot flood the logger.
func (s *Server) warn(msg string, args ...any) {
	w := &s.warnings
	w.Lock()
	defer w.Unlock()
	if time.Since(w.since) >= time.Minute {
		w.since, w.n = time.Now(), 0
	}
	if w.n++; w.n <= 20 {
		s.log.Warn(msg, args...)
	}
}
