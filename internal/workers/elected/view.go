package elected

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/internal/workers/statelog"
	"github.com/runnelmq/runnel/stream"
)

// A view answers the calls of backend.OnlyLooking while a queue has no keeper. It is a term that neither joins the group nor claims the
// state, and that cannot write to the cluster. It follows the queue's topics, and ends as soon as the state topic grows.

// viewIdleTime is idleTime for a link with a view. It outlasts the time between two scrapes, since a new view reads the whole state.
const viewIdleTime = 10 * time.Minute

var (
	errKeeperCame = errors.New("an instance has begun to run the queue")
	errOnlyAView  = fmt.Errorf("%w: this process only looks at the queue", kafka.ErrReadOnly)
)

// view is safe for concurrent use.
type view struct {
	*term
	ready chan struct{} // closed when it answers; the term's own serving is never closed
}

// viewer is the part of a link that holds its view, and tracks the calls that do more than look.
type viewer struct {
	mu struct {
		sync.Mutex
		view   *view // the last one
		uses   int   // running calls that may need this client as the keeper
		usedAt time.Time
	}
}

// use counts a call that may need this client as the keeper, until done.
func (v *viewer) use() (done func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.uses++
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.mu.uses--
		v.mu.usedAt = time.Now()
	}
}

// wasUsedWithin reports whether such a call is running, or has ended less than d ago.
func (v *viewer) wasUsedWithin(d time.Duration) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.uses > 0 || time.Since(v.mu.usedAt) < d
}

// current returns nil if there is no view, or it has ended.
func (v *viewer) current() *view {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.view == nil || v.mu.view.ctx.Err() != nil {
		return nil
	}
	return v.mu.view
}

// idleTime returns how long the link stays after its last call.
func (v *viewer) idleTime() time.Duration {
	if v.current() != nil {
		return viewIdleTime
	}
	return idleTime
}

// callOrLook answers a request from a view if the request only looks and the queue has no keeper. Otherwise it calls the keeper.
func (l *link) callOrLook(ctx context.Context, request []byte) ([]byte, error) {
	if !backend.IsOnlyLooking(ctx) || !keeper.OnlyReads(request) {
		return l.callKeeper(ctx, request)
	}
	if !l.viewer.wasUsedWithin(idleTime) { // a page that stays open must not remain the keeper after its last change
		l.dismissStandIn()
	}
	v := l.viewer.current()
	if v == nil && l.hasNoCandidate(ctx) {
		v = l.openView()
	}
	if v == nil {
		return l.call(ctx, request)
	}
	return v.call(ctx, request)
}

// callKeeper sends a request that no view can answer. A reply shows that a keeper has come since the view read the state, so the
// view ends at once. It would notice by itself, but perhaps only after it has answered the caller's next look without the change.
func (l *link) callKeeper(ctx context.Context, request []byte) ([]byte, error) {
	defer l.viewer.use()()
	reply, err := l.call(ctx, request)
	if err != nil {
		return nil, err
	}
	if v := l.viewer.current(); v != nil {
		v.end(errKeeperCame)
	}
	return reply, nil
}

// hasNoCandidate reports whether the queue exists, and no instance is a candidate for its keeper. It returns false after an
// error, which the connection then reports.
func (l *link) hasNoCandidate(ctx context.Context) bool {
	l.mu.Lock()
	mayBeServed := l.currentRoute() != nil || l.mu.candidate != nil
	l.mu.Unlock()
	if mayBeServed {
		return false
	}
	if g, err := l.Cluster.Group(ctx, l.queue); err != nil || g.Members > 0 {
		return false
	}
	exists, _ := l.exists(ctx)
	return exists && !l.isMadeAhead(ctx)
}

// openView returns the link's view, which it starts if there is none. It returns nil if the link is closed and has no view.
func (l *link) openView() *view {
	l.mu.Lock() // close waits for what was started before it
	defer l.mu.Unlock()
	if v := l.viewer.current(); v != nil || l.ctx.Err() != nil {
		return v
	}
	options := *l.Options
	options.Cluster = readOnlyCluster{l.Cluster}
	options.Logger = slog.New(slog.DiscardHandler) // it would tell of dead and lost jobs as if this were the keeper
	options.OnTerm = nil
	v := &view{term: newTerm(l.ctx, newSite(&options, l.queue)), ready: make(chan struct{})}
	v.isView = true
	l.running.Go(v.run)

	l.viewer.mu.Lock()
	defer l.viewer.mu.Unlock()
	l.viewer.mu.view = v
	return v
}

func (v *view) run() {
	defer v.close()
	for _, step := range []func() error{func() error { return v.checkState(v.ctx) }, v.openEngine, v.readState, v.startQueue} {
		if err := step(); err != nil {
			v.end(err)
			return
		}
	}
	close(v.ready)
	v.backfillOnDemand()
	<-v.ctx.Done()
}

// backfillOnDemand reads the history, but only once a call needs it. A monitor never makes such a call.
func (v *view) backfillOnDemand() {
	select {
	case <-v.coordinator().HistoryWanted():
	case <-v.ctx.Done():
		return
	}
	if err := v.checkRoomFor(v.claimedAt); err != nil {
		v.end(kafka.Storage(err))
		return
	}
	v.beginBackfill()
}

// readState reads up to the present end of the state topic, where the claim of a keeper would be.
func (v *view) readState() error {
	later, err := v.newTailAtEnd(v.ctx, firstOf(v.state), func() {})
	if err != nil {
		return err
	}
	v.onClose(later.fetcher.Close)
	v.claim.Number = later.cursor.Offset
	v.spawn(func() { v.end(v.awaitKeeper(later)) })

	reader := statelog.NewReader(v.log, v.store)
	reader.SkipHistory()
	if err := reader.CatchUp(v.ctx); err != nil {
		return v.stateError(err)
	}
	return v.readUpToClaim(reader)
}

// awaitKeeper returns when the state topic has grown, or cannot be read.
func (v *view) awaitKeeper(later *tail) error {
	for end := later.cursor.Offset; later.cursor.Offset == end; {
		if _, err := later.next(v.ctx, stream.ReadUncommitted); err != nil {
			return fmt.Errorf("cannot read %s: %w", v.state, err)
		}
	}
	return errKeeperCame
}

// call serves a request from the view. It waits for the view to read the state, however long that takes, just as a call that a
// keeper is working on has no time limit.
func (v *view) call(ctx context.Context, request []byte) ([]byte, error) {
	select {
	case <-v.ready:
	case <-v.ctx.Done():
	case <-ctx.Done():
		return nil, fmt.Errorf("%w; no instance runs the queue, and this process is still reading its state", kafka.ContextError(ctx))
	}
	if !chans.IsClosed(v.ready) {
		return nil, v.endError()
	}
	reply, err := v.Call(ctx, request)
	if v.ctx.Err() != nil { // its end may have cut the call short
		return nil, v.endError()
	}
	return reply, err
}

// endError returns the error for a call on a view that has ended. It matches keeper.ErrAway, so that the call is retried, unless
// the next view would end in the same way.
func (v *view) endError() error {
	if cause := context.Cause(v.ctx); needsOperator(cause) || errors.Is(cause, kafka.ErrStorage) {
		return cause
	}
	return v.away()
}

// readOnlyCluster keeps a view from writing whatever its queue decides, and above all from fencing the keeper's transactions.
type readOnlyCluster struct{ Cluster }

func (readOnlyCluster) NewProducer(_ context.Context, c stream.ProducerConfig) (stream.Producer, error) {
	if c.TransactionalID != "" {
		return nil, errOnlyAView
	}
	return readOnlyProducer{}, nil
}

// readOnlyProducer has the methods that a stateLog uses.
type readOnlyProducer struct{ stream.Producer }

func (readOnlyProducer) ProduceAll(context.Context, []stream.Record, []stream.Result) ([]stream.Result, error) {
	return nil, errOnlyAView
}

func (readOnlyProducer) Close(context.Context) error { return nil }
