package txn

import (
	"slices"

	"github.com/runnelmq/runnel/internal/storage/meta"
)

// dropOwners removes the entries of the owners map that the record old needed and the current record does not. The
// caller holds t.busy but not t.mu.
func (t *txn) dropOwners(old meta.Txn) {
	current := t.record()
	open := t.state() == Ongoing
	drop := func(id int64) {
		needed := (open && id == current.ProducerID) || awaitsMarkers(current, id)
		if !needed {
			t.coordinator.setOwner(id, nil)
		}
	}
	if State(old.State).prepared() {
		drop(old.Last.ProducerID)
	}
	for _, u := range old.Unfinished {
		drop(u.ProducerID)
	}
}

// awaitsMarkers reports whether r has a decision for this producer id whose markers may not be durable yet.
func awaitsMarkers(r meta.Txn, id int64) bool {
	return (State(r.State).prepared() && r.Last.ProducerID == id) ||
		slices.ContainsFunc(r.Unfinished, func(u meta.TxnUnfinished) bool { return u.ProducerID == id })
}
