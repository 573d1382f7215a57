package torture

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// status is what the engine of a run holds at one moment.
type status struct {
	output     verdict.Output
	difference verdict.Difference              // from the output of the baseline, if there is one
	committed  map[stream.TopicPartition]int64 // by the group, in the input
	// hasCommitted says that the group has committed all input, or as much of it as in the clean runs.
	hasCommitted bool
	hasOpenTxn   bool
}

// readStatus reads the offsets before the output. So the output of a correct service is complete if hasCommitted is set and no transaction
// is open.
func (r *run) readStatus() (s status, err error) {
	if s.committed, err = r.engine.readCommitted(r.inputGroup()); err != nil {
		return s, fmt.Errorf("read the committed offsets: %w", err)
	}
	goal := r.engine.inputEnds
	if r.baseline != nil && r.baseline.Commits {
		goal = r.engine.shifted(r.baseline.committed)
	}
	s.hasCommitted = shortfall(s.committed, goal) == 0

	txns, err := r.engine.broker.Transactions.Txns()
	if err != nil {
		return s, fmt.Errorf("read the transactions: %w", err)
	}
	s.hasOpenTxn = slices.ContainsFunc(txns, func(d txn.Description) bool { return d.State == txn.Ongoing })

	records, err := r.engine.readOutput(r.ctx)
	if err != nil {
		return s, fmt.Errorf("read the output: %w", err)
	}
	s.output = verdict.NewOutput(records, r.config.Ignore)
	if r.baseline != nil {
		s.difference = s.output.DifferenceFrom(r.baseline.Output)
	}
	if r.engine.bad != nil {
		s.difference = s.difference.BesideBadRecord()
	}
	return s, nil
}

// inputGroup returns the group that reads the input, or "" while that is not known.
func (r *run) inputGroup() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.group
}

func sum(offsets map[stream.TopicPartition]int64) int64 { return shortfall(nil, offsets) }

// shortfall returns by how many records the offsets are behind a goal.
func shortfall(offsets, goal map[stream.TopicPartition]int64) (records int64) {
	for tp, end := range goal {
		records += max(end-offsets[tp], 0)
	}
	return records
}
