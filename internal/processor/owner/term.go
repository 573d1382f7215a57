package owner

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

var errTermEnded = errors.New("the term has ended")

// term is the time from a load of the state to the first failed commit, or to a change of the inputs. It has what three kinds of
// goroutines share: the loop runs on that of Run, each Update on its caller's, and the committer on one of its own.
type term struct {
	host    *host
	program *Program
	topicID string // of the state topic
	ctx     context.Context
	end     context.CancelCauseFunc
	reader  client.ProcessorReader // of the inputs
	tracer  tracer                 // nil unless stream/otel wraps the client

	// turn is held by the loop or by an Update, even while the holder waits for room in a batch. So they get their turns in order.
	turn chans.Mutex
	// mu guards the fields up to the next blank line. The committer takes it without turn.
	mu          chans.Mutex
	isClosed    bool // to further calls
	state       *tables.State
	clock       watermark.Clock
	inputs      *inputs
	open        *batch
	sealed      *batch          // the one before open, or nil
	checkpoint  form.Checkpoint // of sealed, without its Records and Digest, and with the present RuledOut and Erased
	wake        wakePlan
	effects     effects // of the running call
	lastOutputs int     // how many records sealed has produced

	waker           *poll.Interrupter // of the loop
	hasWork         chan struct{}     // tells the committer that the open batch has something to commit
	commitRequested chan struct{}     // tells the committer not to wait for more calls
	callers         callers
	watch           watchdog
}

// wakePlan says when the waiting loop wakes by itself. An Update that makes something due sooner must interrupt it.
type wakePlan struct {
	onClock, onWall int64
	// isBlocked says that something due waits for a partition or a handler. Any Update may remove it.
	isBlocked bool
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
	t.state.Rest()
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

// isBatchFull reports whether the open batch has reached its limit of calls or of bytes. The caller holds mu.
func (t *term) isBatchFull() bool {
	maxBytes := min(t.host.Source.Budget.Share(form.MaxBatchBytes), t.open.linkBytes)
	return t.open.calls >= t.open.limit || t.openBytes() >= maxBytes
}

// openBytes returns the size of the open batch. The caller holds mu.
func (t *term) openBytes() int { return t.open.outputBytes + t.state.ChangedBytes() }

// restartIdle says that the time until now was no idle time, since records could not be seen. It takes mu.
func (t *term) restartIdle() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock.Watching = t.host.Wall()
}

// nextDue is tables.State.Next, but nothing falls due for a passive owner. It needs mu.
func (t *term) nextDue(withWindows bool) (call, first tables.DueKey, _ error) {
	if t.clock.Role == watermark.Passive {
		return tables.DueKey{At: form.Never}, tables.DueKey{At: form.Never}, nil
	}
	return t.state.Next(withWindows)
}

var errSomethingDue = errors.New("a window, a timer or a key's expiry is due")

// Settle waits for the commit of all calls so far. It returns an error if something is due, or will be once the owner has seen Idle pass.
func (t *term) Settle(ctx context.Context) error {
	if err := t.mu.LockWithin(ctx); err != nil {
		return err
	}
	reach := t.inputs.merge.SettlesAt(t.host.Wall())
	_, first, err := t.nextDue(!t.clock.AwaitsFirstRecord())
	isUnannounced := t.checkpoint.Number == 0 || (len(t.inputs.moved) > 0 && !t.open.hasWork)
	b := t.newestBatch()
	t.unlock()

	switch {
	case err != nil:
		return err
	case first.At <= reach:
		return errSomethingDue
	case isUnannounced && b == nil:
		return errors.New("it has not committed yet")
	}
	return t.awaitBatch(ctx, b)
}
