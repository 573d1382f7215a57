package keeper

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/stream"
)

const (
	// watchTime is how long a watchCall waits, and so how often an idle worker is heard of.
	watchTime = 20 * time.Second
	// sessionTimeout is how long a silent worker counts as a member. Its leases have their own time.
	sessionTimeout = 45 * time.Second
	maxSessions    = 10_000
)

// Server serves the queues of an engine to other processes. It is safe for concurrent use.
type Server struct {
	engine  *stream.Engine
	backend internals.Backend
	host    internals.Host
	broker  *broker.Broker
	feed    Feed // nil if the engine has the topics
	slowed  func(time.Duration) time.Duration
	cursors cursors
	mu      struct {
		sync.Mutex
		sessions map[sessionKey]*session
		running  map[exclusiveKey]*exclusiveCall
	}
}

// NewServer returns a server, which has no goroutine or timer until it gets a call.
func NewServer(engine *stream.Engine) *Server {
	s := &Server{engine: engine, backend: internals.BackendOf(engine), host: internals.HostOf(engine), broker: internals.Broker(engine)}
	s.slowed = func(d time.Duration) time.Duration { return d }
	s.mu.sessions = map[sessionKey]*session{}
	s.mu.running = map[exclusiveKey]*exclusiveCall{}
	return s
}

// Peer describes where a call comes from.
type Peer struct {
	ClientID, Host string // for the descriptions of a queue
}

// incoming holds the server and the details of one call that is being served.
type incoming struct {
	*Server
	Peer
	queueName string
	arrived   time.Time
	lagging   error // why the feed has not caught up, for a call that is served anyway
}

func (in *incoming) queue() (*queue.Queue, error) { return in.broker.QueueAdmin.Queue(in.queueName) }

// Serve runs a call, which may wait until ctx ends, and returns the reply. It retains request. An error means that the request is
// not a well-formed call of a worker.
func (s *Server) Serve(ctx context.Context, from Peer, request []byte) (reply []byte, err error) {
	name, decoded, err := decodeRequest(request)
	if err != nil {
		return nil, err
	}
	ctx, cancel := withTimeLeft(ctx, decoded)
	defer cancel()
	in := &incoming{Server: s, Peer: from, queueName: name, arrived: time.Now()}
	err = in.serve(ctx, decoded)
	return encodeReply(decoded, err), nil
}

// Close ends the sessions, but not their leases. Serve must not be running, and must not be called afterwards.
func (s *Server) Close() {
	s.cursors.closeAll()
	s.mu.Lock()
	sessions := s.mu.sessions
	s.mu.sessions = nil
	s.mu.Unlock()
	for _, session := range sessions {
		session.expiry.Stop()
		session.member.LeaveToRejoin()
	}
}

type sessionKey struct{ queue, worker string }

// session is a worker's membership of a queue.
type session struct {
	member *queue.Member
	expiry *time.Timer
	// interrupted signals that a job of the worker has been cancelled. The worker's leases call interrupt to send the signal.
	interrupted chan struct{}
	interrupt   context.CancelCauseFunc

	declared struct {
		sync.Mutex
		version int64 // see declaration
	}
}

// addSession registers a session for the member, and takes ownership of the member. If the session exists already, or there are
// too many sessions, the member leaves.
func (s *Server) addSession(key sessionKey, member *queue.Member, declared declaration) error {
	added := &session{member: member, interrupted: make(chan struct{}, 1)}
	added.declare(declared) // before a take can find the session
	added.interrupt = func(cause error) {
		if cause == kafka.ErrJobCancelled { // a worker learns of a fence by its renewals, which fail
			chans.Signal(added.interrupted)
		}
	}
	s.mu.Lock()
	earlier := s.mu.sessions[key]
	isRepeated := earlier != nil
	isFull := len(s.mu.sessions) >= maxSessions
	if !isRepeated && !isFull {
		added.expiry = time.AfterFunc(s.slowed(sessionTimeout), func() { s.removeSession(key) })
		s.mu.sessions[key] = added
	}
	s.mu.Unlock()

	if isRepeated {
		earlier.declare(declared)
	}
	if isRepeated || isFull {
		member.Leave()
	}
	if isFull && !isRepeated {
		return fmt.Errorf("%w: %d queues are open in other processes", kafka.ErrGroupFull, maxSessions)
	}
	return nil
}

func (s *Server) removeSession(key sessionKey) {
	s.mu.Lock()
	removed := s.mu.sessions[key]
	delete(s.mu.sessions, key)
	s.mu.Unlock()
	if removed != nil {
		removed.expiry.Stop()
		removed.member.Leave()
	}
}

// session returns a worker's session, and notes that it is alive. Errors: kafka.ErrUnknownMember.
func (in *incoming) session(worker string) (*session, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	found := in.mu.sessions[sessionKey{in.queueName, worker}]
	if found == nil {
		return nil, kafka.ErrUnknownMember
	}
	found.expiry.Reset(in.slowed(sessionTimeout))
	return found, nil
}

// exclusiveKey names a take by its number, or a note by its lease and its name.
type exclusiveKey struct {
	lease lease.ID
	note  string
}

type exclusiveCall struct {
	cancel context.CancelFunc
	ended  chan struct{}
}

// exclusively runs fn once no other call with the same key runs. A call whose connection has broken may still be running when
// the worker asks about it.
func (s *Server) exclusively(ctx context.Context, key exclusiveKey, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	own := &exclusiveCall{cancel: cancel, ended: make(chan struct{})}
	for other := s.tryBegin(key, own); other != nil; other = s.tryBegin(key, own) {
		if err := chans.Await(ctx, other.ended); err != nil {
			return err
		}
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.running, key)
		close(own.ended)
	}()
	return fn(ctx)
}

// tryBegin registers a call, or returns the one that runs.
func (s *Server) tryBegin(key exclusiveKey, own *exclusiveCall) (other *exclusiveCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if other = s.mu.running[key]; other == nil {
		s.mu.running[key] = own
	}
	return other
}

// interruptCall ends the call with this key, if one runs, and waits for it.
func (s *Server) interruptCall(key exclusiveKey) {
	s.mu.Lock()
	running := s.mu.running[key]
	s.mu.Unlock()
	if running != nil {
		running.cancel()
		<-running.ended
	}
}
