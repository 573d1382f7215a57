//go:build invariants || sabotage

package txn

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// These functions panic if an invariant of the package doc is broken. t.busy is held.

func (t *txn) violated(format string, args ...any) {
	panic(fmt.Sprintf("transactional id %q: %s", t.name, fmt.Sprintf(format, args...)))
}

// assertMayWrite checks a record that is about to replace the stored one, with a number of group offsets.
func (t *txn) assertMayWrite(next meta.Txn, offsets int, sync bool) {
	if offsets > 0 && State(next.State) != PrepareCommit {
		t.violated("group offsets become visible in the state %s", next.State)
	}
	if sabotage.On(sabotage.DecisionNoSync) {
		sync = true // the crash tests have to find that by themselves
	}
	if State(next.State).prepared() && !sync {
		t.violated("a decision is not synced")
	}
	t.assertEpochIsNew(next, sync)
	t.assertDecisionsStay(next)
}

// assertEpochIsNew checks that the record cannot lead to an epoch that is issued twice, even after a crash.
func (t *txn) assertEpochIsNew(next meta.Txn, sync bool) {
	old := t.record()
	if next.ProducerID == old.ProducerID && next.Epoch < old.Epoch {
		t.violated("the epoch falls from %d to %d", old.Epoch, next.Epoch)
	}
	if (next.ProducerID != old.ProducerID || next.Epoch != old.Epoch) && !sync {
		t.violated("epoch %d of producer %d is not synced", next.Epoch, next.ProducerID)
	}
}

// assertDecisionsStay checks that the record neither reverses a decision nor forgets a marker that may not be durable.
func (t *txn) assertDecisionsStay(next meta.Txn) {
	from, to := State(t.record().State), State(next.State)
	if (from == PrepareCommit && to == CompleteAbort) || (from == PrepareAbort && to == CompleteCommit) {
		t.violated("%s is followed by %s", from, to)
	}
	for _, m := range t.markers {
		isListed := slices.ContainsFunc(next.Unfinished, func(u meta.TxnUnfinished) bool {
			return u.TxnEnd == m.end && slices.Contains(u.Partitions, m.partition)
		})
		if !isListed && !m.staged {
			t.violated("the marker of %+v in partition %v is forgotten", m.end, m.partition)
		}
	}
}

// assertDecided checks that the store has the decision whose markers are about to be written.
func (t *txn) assertDecided() {
	stored := t.record()
	if t.inDoubt != nil || !State(stored.State).prepared() {
		t.violated("markers are due in the stored state %s, without a certain decision", stored.State)
	}
	if stored.Last.Commit != (State(stored.State) == PrepareCommit) {
		t.violated("markers of %+v are due in the stored state %s", *stored.Last, stored.State)
	}
}
