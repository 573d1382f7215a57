package cluster

import (
	"maps"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// txnTarget is what a transaction writes to: a partition, or the offsets of a group.
type txnTarget struct {
	tp    stream.TopicPartition
	group string // "" for a partition
}

func targetsOf(tps ...stream.TopicPartition) []txnTarget {
	targets := make([]txnTarget, len(tps))
	for i, tp := range tps {
		targets[i].tp = tp
	}
	return targets
}

// txnOutcome is what a session remembers of one of its transactions.
type txnOutcome struct{ isCommitted bool }

// txnOutcomes knows where a transaction of a session's id may hang, and how its coordinator has ended it. The session's lock guards it.
type txnOutcomes struct {
	// predecessor is the coordinator's view of the id just before the takeover, which erases the outcome of the last transaction.
	predecessor txnState
	// byTarget has the last transaction of this session in each target. The value is nil once nothing is known to hang there.
	byTarget map[txnTarget]*txnOutcome
	latest   *txnOutcome // of the last transaction that the coordinator has learned of
	// stored is what the writer itself remembers; see client.Unconfirmed.Starts.
	stored map[stream.TopicPartition]int64
	// beganWithoutAccount says that stored knows nothing of the predecessors, as after a checkpoint without Unconfirmed.
	beganWithoutAccount bool
}

// noteAccount takes a copy of what the writer remembers.
func (o *txnOutcomes) noteAccount(starts map[stream.TopicPartition]int64) {
	o.stored = maps.Clone(starts)
	o.beganWithoutAccount = o.beganWithoutAccount || starts == nil
}

// hasAccount reports whether the writer remembers the commits of the predecessors.
func (o *txnOutcomes) hasAccount() bool { return o.stored != nil && !o.beganWithoutAccount }

// noteAdded notes that the coordinator has added a target to a transaction.
func (o *txnOutcomes) noteAdded(target txnTarget, outcome *txnOutcome) {
	o.byTarget[target] = outcome
	o.latest = outcome
}

// noteClean notes that no transaction hangs in a target.
func (o *txnOutcomes) noteClean(target txnTarget) { o.byTarget[target] = nil }

// noteState learns from the coordinator's view, just before the holder of id asks for a new epoch.
func (o *txnOutcomes) noteState(state txnState, id producerID) {
	switch {
	case id == noProducerID && (state.state != "Empty" || o.predecessor.state == ""): // a retry may see its own takeover
		o.predecessor = state
	case id == state.producerID && state.isCommitted() && o.latest != nil: // the response to the commit may have been lost
		o.latest.isCommitted = true
	}
}

// mayHang reports whether the producer with this id may have a hanging transaction in a target.
func (o *txnOutcomes) mayHang(target txnTarget, id producerID) bool {
	if last, isKnown := o.byTarget[target]; isKnown {
		return last != nil
	}
	return o.predecessor.state != "" && o.predecessor.id == id.id
}

// wasCommitted reports whether the transaction that hangs in a target, with an epoch, is known to be committed.
func (o *txnOutcomes) wasCommitted(target txnTarget, epoch int16) bool {
	if last := o.byTarget[target]; last != nil {
		return last.isCommitted
	}
	return o.predecessor.isCommitted() && o.predecessor.epoch == epoch
}

// hasStored reports whether the writer remembers that it has committed the transaction that begins at an offset.
func (o *txnOutcomes) hasStored(tp stream.TopicPartition, start int64) bool {
	stored, ok := o.stored[tp]
	return ok && stored == start
}

// hasNoCommitFrom reports whether the writer knows that no commit of a predecessor hangs at an offset or behind it.
func (o *txnOutcomes) hasNoCommitFrom(tp stream.TopicPartition, offset int64) bool {
	if !o.hasAccount() || o.byTarget[txnTarget{tp: tp}] != nil {
		return false
	}
	start, ok := o.stored[tp]
	return !ok || start < offset
}

// unconfirmedCommits returns the targets in which a commit of this session may lack its marker.
func (o *txnOutcomes) unconfirmedCommits() (targets []txnTarget) {
	for target, last := range o.byTarget {
		if last != nil && last.isCommitted {
			targets = append(targets, target)
		}
	}
	return targets
}

// isForgotten reports whether the transaction that hangs in a target, with an epoch, is older than the last one that the coordinator
// could tell of, and the writer keeps no account of its own. The abort after a timeout raises the epoch by one.
func (o *txnOutcomes) isForgotten(target txnTarget, epoch int16) bool {
	if o.hasAccount() || o.byTarget[target] != nil || o.predecessor.epoch == epoch {
		return false
	}
	return o.predecessor.epoch != epoch+1 || !strings.HasSuffix(o.predecessor.state, "Abort")
}

func (t txnState) isCommitted() bool { return strings.HasSuffix(t.state, "Commit") }
