package owner

import (
	"context"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/watermark"
)

// Writer is the writing side of one state. It outlasts terms, elections and calls of Run, and passes calls to whichever term there is.
// It is safe for concurrent use.
type Writer struct {
	host *host
	// erasing lets one Erase run at a time while a cache is kept aside, which must get the erasures in the order of their commits.
	erasing chans.Mutex
}

// host adds to an instance.Host what callers and terms share.
type host struct {
	*instance.Host
	// txnSize limits the batches behind a slow link.
	txnSize *client.TxnSize
	drains  drainRequests
	waits   atomic.Int64 // see BeginWait
}

// NewWriter returns a writer that has no term before Terms.Serve.
func NewWriter(h *instance.Host) *Writer {
	txnSize := internals.TxnSizeFor(h.Client, h.Config.Producer.TransactionTimeout)
	return &Writer{host: &host{Host: h, txnSize: txnSize}, erasing: make(chans.Mutex, 1)}
}

// AwaitTerm returns once a term takes calls, and reports whether its program has handlers. Errors: fault.NotOwner; those of Run and
// of ctx.
func (w *Writer) AwaitTerm(ctx context.Context) (hasHandlers bool, _ error) {
	t, err := w.awaitTerm(ctx)
	if err != nil {
		return false, err
	}
	return t.program.Outline().HasHandlers(), nil
}

// RequestDrain tells the loop how far a call of Drain has come, until withdraw is called.
func (w *Writer) RequestDrain(e watermark.Ending) (withdraw func()) { return w.host.drains.add(e) }

// BeginWait tells the loop that a sender waits for the effect of its records, until EndWait. Such a sender is not in the middle of an
// import, so the loop need not wait for its further records.
func (w *Writer) BeginWait() { w.host.waits.Add(1) }

// EndWait undoes one BeginWait.
func (w *Writer) EndWait() { w.host.waits.Add(-1) }

// Terms is what the owners of one call of Run share. Only that goroutine, or the committer in its place, uses it.
type Terms struct {
	host     *host
	program  *Program
	store    *follower.Store
	follower *follower.Follower
	outputs  expectedOutputs
	wallWait wallWait
}

// NewTerms prepares to run a program on the state in a store. f is the store's follower, with which each term begins.
func (w *Writer) NewTerms(program *Program, store *follower.Store, f *follower.Follower) *Terms {
	return &Terms{host: w.host, program: program, store: store, follower: f, outputs: expectedOutputs{}}
}

// Serve fences the last owner, and runs terms until ctx ends or the instance cannot continue as the owner. The error matches
// fault.ErrNotOwner if another instance has written to the state.
func (ts *Terms) Serve(ctx context.Context, m status.Membership) error {
	o := &owner{
		host: ts.host, program: ts.program, store: ts.store, follower: ts.follower, membership: m, outputs: ts.outputs,
		wallWait: &ts.wallWait, failures: failures{host: ts.host}, batchLimit: maxBatchCalls, needsCheckpoint: true,
	}
	return o.runTerms(ctx)
}
