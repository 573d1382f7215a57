package processor

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

var (
	errNewPartitions = errors.New("an input has new partitions")
	errTermEnded     = errors.New("the term has ended")
)

// term is the time from a load of the state to the first failed commit, or to a change of the inputs.
//
// The loop runs on the goroutine of Run, each Update on its caller's, and the committer on one of its own.
type term struct {
	*owner
	ctx    context.Context
	end    context.CancelCauseFunc
	looked cache.Cache            // of the lookups; nil if there are none
	reader client.ProcessorReader // of the inputs

	// turn is held by the loop or by an Update, even while the holder waits for room in a batch. So they get their turns in order.
	turn chans.Mutex
	// mu guards the fields up to the next blank line. The committer takes it without turn.
	mu         chans.Mutex
	isClosed   bool // to further calls
	work       *workspace
	dueList    *dueList
	clock      clock
	inputs     *inputs
	open       *batch
	sealed     *batch // the one before open, or nil
	checkpoint form.Checkpoint
	windows    map[string]*windowKind // by name
	scratch    []byte                 // for the codec of the running call
	awaited    int64                  // the time on the clock at which the waiting loop wakes by itself

	waker           interrupter   // of the loop
	hasWork         chan struct{} // tells the committer that the open batch has something to commit
	commitRequested chan struct{} // tells the committer not to wait for more calls
	callers         callers
	loop            loopState
	watch           watchdog

	// The committer sets these, and the owner reads them when it has ended.
	knownTopics  map[string]bool
	hasCommitted bool
	failed       *batch
}

// beginTerm loads the state and the lookups, and checks them against the program.
func (o *owner) beginTerm(ctx context.Context) (*term, error) {
	select {
	case <-o.election.assigned: // the partitions are looked up below
	default:
	}
	if err := o.loadPastHangingTxns(ctx); err != nil {
		return nil, err
	}
	o.closeFollower() // the committer keeps the cache up to date from here on

	partitions, err := o.findPositions(ctx)
	if err != nil {
		return nil, err
	}
	last := o.store.mark.Checkpoint
	o.expectOutputs(last.Outputs...)
	t := &term{
		owner: o, turn: make(chans.Mutex, 1), mu: make(chans.Mutex, 1),
		work: newWorkspace(o.store.cache, last.Digest), inputs: newInputs(partitions), open: newBatch(o.batchLimit), checkpoint: last,
		windows: map[string]*windowKind{}, hasWork: make(chan struct{}, 1), commitRequested: make(chan struct{}, 1), knownTopics: map[string]bool{},
		scratch: make([]byte, 0, 1024), callers: callers{waiter: gather.NewWaiter()},
	}
	t.reader = client.ProcessorReader{Name: o.config.Name, Term: rand.Uint64() | 1}
	if t.dueList, err = newDueList(t.work, o.handlers.due); err != nil {
		return nil, err
	}
	if err := t.checkShapes(); err != nil {
		return nil, err
	}
	t.work.rest()
	o.store.show()

	if t.lookups != nil {
		if err := o.await(ctx, func(s *status) bool {
			t.looked = s.lookups
			return t.looked != nil
		}); err != nil {
			return nil, err
		}
	}
	if o.watching == 0 {
		o.watching = o.wall()
	}
	t.clock = clock{Clock: last.Clock, hasInputs: len(partitions) > 0, idle: idleMillis(o.config.Idle), watching: o.watching}
	t.ctx, t.end = context.WithCancelCause(ctx)
	return t, nil
}

func idleMillis(idle time.Duration) int64 {
	if idle < 0 {
		return -1
	}
	return idle.Milliseconds()
}

// serve runs the term, and returns why it has ended. What the calls have done by then is committed, unless a commit has failed.
func (t *term) serve() error {
	committing, giveUp := context.WithCancel(context.WithoutCancel(t.ctx))
	defer giveUp()
	var helpers sync.WaitGroup
	defer func() { // also if a handler ends the goroutine
		t.end(errExited)
		defer time.AfterFunc(stopTimeout, giveUp).Stop()
		helpers.Wait()
		t.publish(func(s *status) { s.term = nil })
	}()
	helpers.Go(func() { t.commitAll(committing) })
	helpers.Go(t.endAtChanges)
	helpers.Go(t.admitUpdates)
	helpers.Go(t.rollStateTopic)

	t.end(t.runLoop())
	return context.Cause(t.ctx)
}

func (t *term) admitUpdates() {
	if t.defersUpdates {
		chans.Sleep(t.ctx, 2*maxBatchAge)
	}
	t.publish(func(s *status) { s.term = t })
}

// endAtChanges ends the term when something has changed that it was built on.
func (t *term) endAtChanges() {
	lookups := context.Background()
	if t.looked != nil {
		lookups = t.looked.Context()
	}
	state := t.work.cache.Context()
	select {
	case <-t.ctx.Done():
	case <-t.election.assigned:
		t.end(errNewPartitions)
	case <-state.Done():
		t.end(context.Cause(state))
	case <-lookups.Done():
		t.end(context.Cause(lookups))
	}
}

// acquire waits until the caller may make calls, and takes turn and mu. After success the caller must call release. With isAlone,
// the next call gets a transaction of its own. Errors: errTermEnded; ctx's.
func (t *term) acquire(ctx context.Context, isAlone bool) error {
	if err := t.turn.LockWithin(ctx); err != nil {
		return err
	}
	for {
		t.mu.Lock()
		b := t.open
		switch {
		case t.isClosed:
			t.release()
			return errTermEnded
		case isAlone && b.calls == 0:
			b.limit = 1
			return nil
		case !isAlone && !t.isBatchFull():
			return nil
		}
		t.mu.Unlock()

		t.requestCommit()
		if err := chans.Await(ctx, b.sealed); err != nil {
			t.turn.Unlock()
			return err
		}
	}
}

func (t *term) release() {
	t.unlock()
	t.turn.Unlock()
}

// unlock releases mu after a use of the workspace.
func (t *term) unlock() {
	t.work.rest()
	t.mu.Unlock()
}

// noteWork says that the open batch must be committed. It needs mu.
func (t *term) noteWork() {
	if !t.open.hasWork {
		t.open.hasWork = true
		chans.Signal(t.hasWork)
	}
}

// requestCommit asks for the open batch to be committed as soon as the previous batch is.
func (t *term) requestCommit() { chans.Signal(t.commitRequested) }

// newestBatch returns the latest batch with work, or nil. Once it has committed, all that calls have seen so far is committed.
// The caller holds mu.
func (t *term) newestBatch() *batch {
	if t.open.hasWork {
		return t.open
	}
	return t.sealed
}

// awaitBatch waits until a batch, which may be nil, has committed. Errors: errTermEnded; ctx's.
func (t *term) awaitBatch(ctx context.Context, b *batch) error {
	if b == nil {
		return nil
	}
	if err := t.awaitOutcome(ctx, b); err != nil {
		return err
	}
	if b.outcome != stream.TxnCommitted {
		return errTermEnded
	}
	return nil
}

func (t *term) awaitOutcome(ctx context.Context, b *batch) error {
	if !chans.IsClosed(b.sealed) {
		t.requestCommit()
	}
	return chans.Await(ctx, b.done)
}
