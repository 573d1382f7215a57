package torture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/txn"
)

// orphans are the transactions that ended instances have left open. Kafka keeps one until its timeout, and a sink like Flink's commits it
// after the restart. No run can wait for that timeout, so it aborts them once the successor has come to rest. run.mu guards the fields.
type orphans struct {
	open    []orphan
	leftAt  time.Duration // the last of them, by the clock
	aborted []string      // transactional ids
	// hasForgivenExits says that an abort has reset run.exitsInARow. Only the first does, since a service may leave one at each exit.
	hasForgivenExits bool
	// isUnwanted says that the successor has shown that it does not mean to commit them: it waits for their offsets to be settled, or has
	// committed a transaction of its own.
	isUnwanted bool
	// wasHasty says that a successor has tried to commit one after an early abort. The run then proves nothing.
	wasHasty bool

	// needsTime is shared by the runs of a campaign, and set once one has been hasty. isPatient is its value at the start of this run.
	needsTime *atomic.Bool
	isPatient bool
}

// orphan is one open transaction.
type orphan struct {
	txn.Description
	owner *Instance
}

// leaveTxns makes orphans of the open transactions of an instance that has ended.
func (in *Instance) leaveTxns() {
	r := in.run
	for _, id := range in.ownTxnIDs() {
		if d, err := r.engine.broker.Transactions.Txn(id); err == nil && d.State == txn.Ongoing {
			r.mu.Lock()
			r.orphans.open = append(r.orphans.open, orphan{d, in})
			r.orphans.leftAt, r.orphans.isUnwanted = r.clock.now(), false
			r.mu.Unlock()
		}
	}
}

// noteAnswer notes what a request and its answer show of the successor's intent.
func (o *orphans) noteAnswer(request intercept.Request, code intercept.Code) {
	isOrphan := slices.ContainsFunc(o.open, func(t orphan) bool { return t.ID == request.TransactionalID })
	switch {
	case code == intercept.UnstableOffsetCommit, request.IsCommit && code == 0 && !isOrphan:
		o.isUnwanted = true
	case request.IsCommit && code != 0 && !o.isPatient && slices.Contains(o.aborted, request.TransactionalID):
		o.wasHasty = true
		o.needsTime.Store(true)
	}
}

// areOrphansDue reports whether the successor has come to rest, or has had ample time. One that waits for an orphan may never rest, as
// when it reads its own heartbeats meanwhile.
func (r *run) areOrphansDue() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &r.orphans
	age := r.clock.now() - o.leftAt
	switch {
	case len(o.open) == 0:
		return false
	case age >= r.config.Patience+idleTime:
		return true
	case o.isPatient:
		return (r.isReading || o.isUnwanted) && r.rest() >= r.config.Quiet+idleTime
	case o.isUnwanted && (r.rest() >= settleTime || age >= idleTime):
		return true
	}
	return r.isReading && r.hasRested(r.config.Quiet, r.config.Quiet)
}

// abortOrphans aborts the orphans that are still open, and reports whether there were any.
func (r *run) abortOrphans() (hasAborted bool, _ error) {
	r.mu.Lock()
	open := r.orphans.open
	r.orphans.open = nil
	r.mu.Unlock()

	broker := r.engine.broker
	for _, o := range open {
		d, err := broker.Transactions.Txn(o.ID)
		if err != nil || d.State != txn.Ongoing || d.Producer != o.Producer || d.Started != o.Started {
			continue
		}
		r.mu.Lock()
		r.orphans.aborted = append(r.orphans.aborted, o.ID) // before a commit can fail because of it
		r.mu.Unlock()
		// Unlike a new epoch for the id, this cannot fence a successor that takes the id over at the same moment.
		_, err = broker.Transactions.EndTxn(context.Background(), txn.EndRequest{ID: o.ID, Producer: o.Producer})
		switch {
		case err == nil:
			hasAborted = true
			r.noteAbort(o)
		case errors.Is(err, kafka.ErrFenced), errors.Is(err, kafka.ErrInvalidTxnState), errors.Is(err, kafka.ErrTxnAborted):
			// The successor or the timeout has been quicker.
		default:
			return false, fmt.Errorf("abort the transaction of a crashed instance: %w", err)
		}
	}
	return hasAborted, nil
}

// noteAbort gives the successor a fresh start, since the transaction may have been in its way.
func (r *run) noteAbort(o orphan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.remark(o.owner, "has left a transaction open, which is now aborted as at its timeout")
	if !r.orphans.hasForgivenExits {
		r.exitsInARow, r.orphans.hasForgivenExits = 0, true
	}
	r.changes++
	r.noteActivity()
}
