package ops

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime/debug"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

const (
	maxConnections   = 16
	requestTimeout   = 10 * time.Second
	replyTimeout     = time.Minute            // for a peer to take one reply
	lastWriteTimeout = 100 * time.Millisecond // for it to take the last ones when the server closes
	acceptBackoff    = 100 * time.Millisecond
	progressInterval = 100 * time.Millisecond
)

// pausable are the operations without a replyTimeout, since users read their output in pagers. While paused, they hold no more
// resources than an idle consumer.
var pausable = map[string]bool{
	"consume": true, "queues.jobs": true, "topics.describe": true, "search": true,
	"state.history": true,
}

// batched are the operations that have all their results at once. Their results are written batchBytes at a time.
var batched = map[string]bool{"topics.list": true, "state.scan": true}

const batchBytes = 16 << 10

// Server runs operations for the peers of a listener.
type Server struct {
	engine   *stream.Engine
	logger   *slog.Logger
	listener net.Listener
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// NewServer starts a server. It owns l.
func NewServer(e *stream.Engine, l net.Listener) *Server {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{engine: e, logger: internals.Broker(e).Logger(), listener: l, cancel: cancel}
	s.running.Go(func() { s.accept(ctx) })
	return s
}

// Close closes the listener, cancels the running operations and waits for them.
func (s *Server) Close() error {
	s.cancel()
	err := s.listener.Close()
	s.running.Wait()
	return err
}

func (s *Server) accept(ctx context.Context) {
	slots := make(chan struct{}, maxConnections)
	for ctx.Err() == nil {
		c, err := s.listener.Accept()
		if err != nil { // closed, or out of file descriptors
			chans.Sleep(ctx, acceptBackoff)
			continue
		}
		select {
		case slots <- struct{}{}:
			s.running.Go(func() {
				defer func() { <-slots }()
				s.serve(ctx, c)
			})
		default:
			busy := fmt.Errorf("the program is already serving %d commands", maxConnections)
			r := replier{conn: c, timeout: lastWriteTimeout}
			_ = r.send(greeting(busy))
			c.Close()
		}
	}
}

func (s *Server) serve(ctx context.Context, c net.Conn) {
	served := make(chan struct{})
	defer close(served)
	s.running.Go(func() {
		defer c.Close()
		select {
		case <-served:
		case <-ctx.Done():
			select {
			case <-served:
			case <-time.After(lastWriteTimeout):
			}
		}
	})
	r := &replier{conn: c, timeout: requestTimeout}
	if r.send(greeting(nil)) != nil {
		return
	}
	_ = c.SetReadDeadline(time.Now().Add(requestTimeout))
	req, err := readRequest(c)
	if err == nil {
		err = s.handle(ctx, req, r)
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, stream.ErrOutcomeUnknown) {
		err = fmt.Errorf("the running program has %w its engine", stream.ErrClosed)
	}
	_ = r.send(reply{Done: true, Error: newSentError(err)})
}

func readRequest(r io.Reader) (req request, err error) {
	buffered := bufio.NewReader(io.LimitReader(r, maxRequestBytes))
	line, err := buffered.ReadBytes('\n')
	req.readAhead, _ = buffered.Peek(buffered.Buffered())
	if len(line) == maxRequestBytes || bytes.Count(line, []byte(",")) > maxRequestCommas {
		return req, fmt.Errorf("the request is too large for the inspect socket: the limits are %d MiB and %d values",
			maxRequestBytes>>20, maxRequestCommas)
	}
	if err == nil {
		err = json.Unmarshal(line, &req)
	}
	switch {
	case err != nil:
		err = fmt.Errorf("cannot read the request: %w", err)
	case req.Version != protocolVersion:
		err = &versionError{program: protocolVersion, command: req.Version}
	case handlers[req.Op].serve == nil:
		err = fmt.Errorf("%w: the running program has no operation %.64q", stream.ErrUnsupported, req.Op)
	}
	return req, err
}

func (s *Server) handle(ctx context.Context, req request, r *replier) (err error) {
	defer func() {
		if v := recover(); v != nil {
			s.logger.Error("inspect operation panicked", "op", req.Op, "panic", v, "stack", string(debug.Stack()))
			err = fmt.Errorf("%s panicked in the running program: %v", req.Op, v)
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_ = r.conn.SetDeadline(time.Time{})
	uploaded, receiver := io.Pipe()
	defer uploaded.Close()
	r.upload = Upload{uploaded, req.Bytes}
	s.running.Go(func() {
		receiveUpload(receiver, req, r.conn)
		_, _ = r.conn.Read(make([]byte, 1))
		cancel()
	})
	r.timeout = replyTimeout
	if pausable[req.Op] {
		r.timeout = 0
	}
	r.batched = batched[req.Op]
	return handlers[req.Op].serve(ctx, s.engine, req.Body, r)
}

// replier writes the replies of one connection. It is the operation's Observer.
type replier struct {
	conn    net.Conn
	timeout time.Duration // of one reply; 0: none
	batched bool
	upload  Upload // of the request

	mu           sync.Mutex
	lastProgress time.Time
	unsent       []byte
}

func (r *replier) send(v reply) error {
	var raw []byte
	if a, ok := v.Result.(attached); ok {
		defer a.Free()
		raw = a.Attachment()
		if u, ok := r.conn.(*net.UnixConn); ok {
			_ = u.SetWriteBuffer(len(raw)) // saves context switches
		}
		v.Bytes = uint32(len(raw))
	}
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	b = append(b, '\n')
	if r.batched {
		if r.unsent = append(r.unsent, b...); v.Result != nil && len(r.unsent) < batchBytes {
			return nil
		}
		b, r.unsent = r.unsent, r.unsent[:0]
	}
	if r.timeout > 0 {
		_ = r.conn.SetWriteDeadline(time.Now().Add(r.timeout))
	}
	if _, err = r.conn.Write(b); err == nil && len(raw) > 0 {
		_, err = r.conn.Write(raw)
	}
	if err != nil {
		return errors.Join(err, r.conn.Close()) // this cancels the operation
	}
	return nil
}

func (r *replier) Progress(p Progress) {
	r.mu.Lock()
	due := time.Since(r.lastProgress) >= progressInterval
	if due {
		r.lastProgress = time.Now()
	}
	r.mu.Unlock()
	if due {
		_ = r.send(reply{Progress: new(p)})
	}
}

func (r *replier) Notef(format string, args ...any) {
	_ = r.send(reply{Note: Text(fmt.Sprintf(format, args...))})
}
