package elected

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/internal/workers/statelog"
	"github.com/runnelmq/runnel/stream"
)

// routeTime is how long a call waits for a keeper before it returns keeper.ErrAway. An orderly takeover is shorter.
const routeTime = 5 * time.Second

// link is a client's way to the keeper of one queue, which may be the client itself. It is safe for concurrent use.
type link struct {
	*site
	load    *load           // of the client
	ctx     context.Context // ends at close
	cancel  context.CancelFunc
	running sync.WaitGroup

	// Queues.mu guards these.
	users int
	idle  *time.Timer

	producer stream.Producer // of calls; nil until it is needed. Only connect uses it
	viewer   viewer
	bypasses *caller // nil unless the link only carries the late renewals of this connection

	mu struct {
		sync.Mutex
		open      int        // Queue values
		topics    []string   // of those, sorted; the list is replaced, and never changed
		isWorker  bool       // see Queues.NoteWorker; it lasts until the last of them is closed
		candidate *candidate // nil: none, or it is leaving
		leaving   *candidate // the last one that was dismissed
		term      *term      // the last one that has served
		caller    *caller    // nil: connect does not run
		failure   error      // the last reason why there is no keeper; nil once there is one
		failures  int
		changed   chans.Change // of the above
	}
}

func newLink(s *site, client *load) *link {
	l := &link{site: s, load: client}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// update changes fields of mu.
func (l *link) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	l.mu.changed.Broadcast()
}

func (l *link) noteTerm(t *term) {
	l.update(func() {
		l.mu.term = t
		if l.mu.caller != nil {
			l.mu.caller.Fail(errKeeperChanged)
		}
		l.mu.failure = nil
	})
}

// noteFailure logs an error of the candidate, and passes it on to the calls that wait for a keeper. After an error that no retry
// can cure, it dismisses a stand-in.
func (l *link) noteFailure(err error) {
	l.Logger.Error("cannot run the queue in this instance", "queue", l.queue, "error", err)
	if errors.Is(err, kafka.ErrUnsupported) && l.hasOtherCandidates(l.ctx) { // one of them may be of a later release
		err = errors.New(err.Error())
	}
	isDismissed := isFinal(err) && l.dismissStandIn()
	l.update(func() {
		l.setFailure(err)
		if isDismissed && l.mu.caller != nil { // the next call stands in again
			l.mu.caller.Fail(errNoKeeper)
		}
	})
}

// hasOtherCandidates reports whether the group has a member besides this client, which must be a candidate itself.
func (s *site) hasOtherCandidates(ctx context.Context) bool {
	g, _ := s.Cluster.Group(ctx, s.queue)
	return g.Members > 1
}

// setFailure records why there is no keeper, for awaitRoute. The caller holds mu.
func (l *link) setFailure(err error) {
	l.mu.failure = kafka.Certain(err)
	l.mu.failures++
}

func (l *link) call(ctx context.Context, request []byte) ([]byte, error) {
	l.mu.Lock()
	r := l.currentRoute()
	l.mu.Unlock()
	if r != nil {
		return r.Call(ctx, request)
	}

	limited, cancel := context.WithTimeout(ctx, min(routeTime, l.Timeout))
	defer cancel()
	r, err := l.awaitRoute(limited, isFinal)
	switch {
	case r != nil:
		return r.Call(ctx, request)
	case ctx.Err() != nil:
		return nil, kafka.ContextError(ctx)
	case errors.Is(err, statelog.ErrIncomplete):
		return nil, fmt.Errorf("%w: %w", keeper.ErrLost, err)
	case errors.Is(err, kafka.ErrUnknownGroup):
		return nil, deletedError{err}
	case isFinal(err), err == kafka.ErrClosed:
		return nil, err
	}
	return nil, fmt.Errorf("%w: %v", keeper.ErrAway, err)
}

func isFinal(err error) bool { return needsOperator(err) || errors.Is(err, kafka.ErrUnknownGroup) }

// deletedError stops the workers of a queue that does not exist, and keeps the words that an engine has for that.
type deletedError struct{ error }

func (e deletedError) Unwrap() []error { return []error{e.error, keeper.ErrLost} }

// currentRoute returns a term or a caller, or else nil. It needs mu.
func (l *link) currentRoute() keeper.Transport {
	switch {
	case l.mu.term.isServing():
		return l.mu.term
	case l.mu.caller.isOpen():
		return l.mu.caller
	}
	return nil
}

// awaitRoute waits until there is a route to a keeper, or until a new failure occurs for which givesUp returns true. If ctx ends
// first, it returns the last failure.
func (l *link) awaitRoute(ctx context.Context, givesUp func(error) bool) (keeper.Transport, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for seen := l.mu.failures; ; seen = l.mu.failures {
		if r := l.currentRoute(); r != nil {
			return r, nil
		}
		if l.ctx.Err() != nil {
			return nil, kafka.ErrClosed
		}
		if l.mu.caller == nil {
			c := newCaller(l.ctx, l.site)
			c.bypasses = l.bypasses
			l.mu.caller = c
			l.running.Go(func() { l.runCaller(c) })
		}

		changed := l.mu.changed.Next()
		l.mu.Unlock()
		_ = chans.Await(ctx, changed) // the switch looks at ctx
		l.mu.Lock()
		switch failure := l.mu.failure; {
		case failure != nil && (ctx.Err() != nil || (l.mu.failures > seen && givesUp(failure))):
			return nil, failure
		case ctx.Err() != nil:
			return nil, errNoKeeper
		}
	}
}

func (l *link) runCaller(c *caller) {
	defer c.closeBypass()
	c.Fail(l.connect(c))
	err := context.Cause(c.Ctx)
	hasFailed := err != errKeeperChanged && err != errNoKeeper && l.ctx.Err() == nil
	if hasFailed && !isFinal(err) {
		chans.Sleep(l.ctx, retryBackoff.Longest/4)
	}
	l.update(func() {
		l.mu.caller = nil
		if hasFailed && l.currentRoute() == nil {
			l.setFailure(err)
		}
	})
}

// connect opens a connection to the keeper, standing in if the queue has none. It returns when the connection has ended.
func (l *link) connect(c *caller) (err error) {
	if err := l.checkExists(c.Ctx); err != nil {
		return err
	}
	l.standInIfNeeded(c.Ctx)
	if l.producer == nil {
		if l.producer, err = l.newProducer(c.Ctx); err != nil {
			return err
		}
	}
	return c.run(l.producer, func() { l.update(func() { l.mu.failure = nil }) })
}

// checkExists returns nil if the queue exists, and otherwise the error that an engine would return for the name.
func (l *link) checkExists(ctx context.Context) error {
	exists, err := l.exists(ctx)
	if err != nil {
		return err
	}
	hasState, hidden := l.hasTopic(ctx, l.state) // a client that only calls needs no right on it
	verdict := l.unknown(hasState)
	switch {
	case exists && hidden != nil:
		return nil
	case exists && hasState:
		if l.isMadeAhead(ctx) {
			return l.unknown(false)
		}
		return nil
	case exists:
		return l.checkState(ctx)
	case !hasState && !l.hasCandidate():
		if err := l.checkName(ctx, ""); errors.Is(err, kafka.ErrInconsistentProtocol) {
			verdict = err
		}
	}
	return l.confirmMissing(ctx, l.calls, verdict)
}

func (l *link) hasCandidate() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.candidate != nil
}

// standInIfNeeded has this client run a queue that is open nowhere, so that its calls are served.
func (l *link) standInIfNeeded(ctx context.Context) {
	if l.bypasses != nil || l.hasCandidate() || !l.viewer.wasUsedWithin(routeTime) { // calls that only look get a view
		return
	}
	if g, err := l.Cluster.Group(ctx, l.queue); err == nil && g.Members == 0 { // a client without the right waits
		l.update(l.ensureCandidate)
	}
}

// ensureCandidate makes sure that there is a candidate. It needs mu.
func (l *link) ensureCandidate() {
	if l.mu.candidate == nil && l.ctx.Err() == nil {
		l.mu.candidate = newCandidate(l)
		l.running.Go(l.mu.candidate.run)
	}
}

// role reports whether the client has the queue open, and whether it runs the queue's jobs (mu.isWorker). If the queue is not
// open, the client's candidate is only a stand-in.
func (l *link) role() (isOpen, isWorker bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.open > 0, l.mu.isWorker
}

func (l *link) runsJobs() bool {
	_, isWorker := l.role()
	return isWorker
}

// isRefused reports whether the client is connected to a keeper of another version.
func (l *link) isRefused() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.caller.isOpen() && l.mu.caller.refusal != nil
}

// openTopics returns the topics with which the client has opened the queue.
func (l *link) openTopics() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.topics
}

// dismissStandIn has the candidate leave unless the queue is open here, and reports whether it does.
func (l *link) dismissStandIn() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.open > 0 || l.mu.candidate == nil {
		return false
	}
	l.mu.leaving = l.mu.candidate
	l.mu.leaving.leave()
	l.mu.candidate = nil
	return true
}

// handOver dismisses a stand-in, and waits until the candidate has left. The candidate continues to serve until a successor takes
// over, or ctx ends.
func (l *link) handOver(ctx context.Context) {
	l.dismissStandIn()
	l.mu.Lock()
	c := l.mu.leaving
	l.mu.Unlock()
	if c != nil {
		defer context.AfterFunc(ctx, c.giveUp)()
		<-c.closed
	}
}

func (l *link) close() {
	l.update(l.cancel)
	l.running.Wait()
	if l.producer != nil {
		closeProducer(l.producer)
	}
}
