package streamtest

import (
	"context"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// FailNextCommit makes the next commit fail with ErrMetaFailed, which is retriable. The commit has no effect, and a
// transaction stays open. No other call fails, and there is no event; for an outage see FailMetadata.
//
// The fault hits a commit of a transaction or of offsets, including an automatic commit and Admin.SetOffsets. It ignores a commit that
// has nothing to commit. It also ignores a queue's acknowledgements, except for a Delivery.Finish or Delivery.Save that has records. If
// several faults are set for the next commit, each hits one commit, in the order in which they were set.
func FailNextCommit(t testing.TB, eng *stream.Engine) (lift func()) {
	t.Helper()
	return setFault(t, eng, failedCommit().named("FailNextCommit"))
}

func failedCommit() *fault { return &fault{commit: &commitFault{err: errStoreFailed}} }

// UnknownNextCommit is like FailNextCommit, but the error also matches ErrOutcomeUnknown. applied says whether the
// commit takes effect all the same. A program has to be right in both cases.
func UnknownNextCommit(t testing.TB, eng *stream.Engine, applied bool) (lift func()) {
	t.Helper()
	return setFault(t, eng, unknownCommit(applied).named("UnknownNextCommit"))
}

func unknownCommit(applied bool) *fault {
	return &fault{commit: &commitFault{run: applied, err: kafka.OutcomeUnknown(errStoreFailed)}}
}

// FenceNextTxn makes another producer take the transactional id of the next transaction, just before it commits. The transaction is
// aborted, and its producer gets ErrFenced from then on, also after lift. A new producer works.
func FenceNextTxn(t testing.TB, eng *stream.Engine) (lift func()) {
	t.Helper()
	return setFault(t, eng, &fault{name: "FenceNextTxn", commit: &commitFault{fence: true}})
}

var errStoreFailed = fmt.Errorf("%w: %w", stream.ErrMetaFailed, errDisk)

// commitFault acts on one commit.
type commitFault struct {
	run   bool
	err   error
	fence bool
}

func (fs *faults) Commit(txnID string) (run bool, err error) {
	for _, f := range fs.all() {
		c := f.commit
		if c == nil || (c.fence && txnID == "") || f.fired.Swap(true) {
			continue
		}
		if !c.fence {
			return c.run, c.err
		}
		ctx := context.Background()
		rival, err := fs.in.Load().eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: txnID})
		if err != nil { // another fault is in the way
			f.fired.Store(false)
			return false, err
		}
		_ = rival.Close(ctx) // it has sent nothing
		break
	}
	return true, nil
}
