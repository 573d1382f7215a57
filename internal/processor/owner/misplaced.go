package owner

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
)

// This file keeps a key from counting in two shards.

// Misplaced says what happens to a record that is not in the shard of its key. It has the values of state.Misplaced.
type Misplaced int

const (
	WaitIfMisplaced Misplaced = iota
	RejectMisplaced
	HandleMisplaced
)

// misplacedPause is long, since only another program or an operator can end the wait.
const misplacedPause = time.Minute

// isChecked reports whether the record must be in the shard of its key.
func (r *record) isChecked(h *host) bool {
	input := r.partition.input
	return h.Shard.IsOfMany() && input.Misplaced != HandleMisplaced && (len(r.Key) > 0 || !input.Keyless)
}

// checkPlace returns the flaw of a record that is in the wrong shard, or nil.
func (r *record) checkPlace(h *host) error {
	if !r.isChecked(h) {
		return nil
	}
	err := h.CheckPlace(r.Record, r.partition.siblings)
	if err == nil || r.partition.input.Misplaced == RejectMisplaced {
		return err
	}
	err = fmt.Errorf("%w; to make dead letters of such records, set Input.Misplaced to RejectMisplaced", err)
	return &fault.Postponed{Cause: err, Pause: misplacedPause}
}

// notePlaced notes that the shard may now have state for a record's key. It needs mu.
func (t *term) notePlaced(r *record) {
	if r.isChecked(t.host) {
		t.checkpoint.RuledOut = t.host.Rule.RuleOut(t.checkpoint.RuledOut, r.Record, t.host.Shard.Index)
	}
}
