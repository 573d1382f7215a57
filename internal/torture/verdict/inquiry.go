package verdict

import (
	"slices"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
)

// inquiry establishes what the events of a run show. The causes rest on that alone, and never decide whether a run fails.
type inquiry struct {
	*Run
	rules  *Rules
	clean  *Clean
	struck *Event   // at which the fault has come
	named  []*Event // those that the cause refers to
}

// name puts events into the excerpt of the finding.
func (q *inquiry) name(events ...*Event) { q.named = append(q.named, events...) }

// find returns the events for which matches returns true.
func (q *inquiry) find(matches func(*Event) bool) []*Event {
	return slices.DeleteFunc(slices.Clone(q.Events), func(e *Event) bool { return !matches(e) })
}

// next returns the first event after one for which matches returns true, or nil.
func (q *inquiry) next(after *Event, matches func(*Event) bool) *Event {
	later := q.Events[after.Index+1:]
	if i := slices.IndexFunc(later, matches); i >= 0 {
		return later[i]
	}
	return nil
}

// attempts returns the Produce requests that have a record.
func (q *inquiry) attempts(record stream.Record) []*Event {
	return q.find(func(e *Event) bool {
		return slices.ContainsFunc(e.Request.Records, func(r stream.Record) bool { return q.areEqual(r, record) })
	})
}

// copies returns the Produce requests that have put a record into the output.
func (q *inquiry) copies(record stream.Record) []*Event {
	return slices.DeleteFunc(q.attempts(record), func(e *Event) bool { return !q.lasts(e) })
}

func (q *inquiry) areEqual(a, b stream.Record) bool {
	return identityOf(a, q.rules.Ignore) == identityOf(b, q.rules.Ignore)
}

// struckFirst moves a record that the fault has met to the front, since its story is the clearest.
func (q *inquiry) struckFirst(records []stream.Record) []stream.Record {
	for _, struck := range q.struck.Request.Records {
		if i := slices.IndexFunc(records, func(r stream.Record) bool { return q.areEqual(r, struck) }); i >= 0 {
			struck.Offset = records[i].Offset // the two may differ in what is ignored
			return slices.Concat([]stream.Record{struck}, records[:i], records[i+1:])
		}
	}
	return records
}

func (e *Event) isInTxn() bool { return e.Request.TransactionalID != "" }

// txnCommitOf returns the EndTxn that has committed the transaction in which a request was sent, or nil.
func (q *inquiry) txnCommitOf(request *Event) *Event {
	if !request.isInTxn() {
		return nil
	}
	hasEndFailed := false
	for _, e := range q.Events[request.Index+1:] {
		switch {
		case e.Request.TransactionalID != request.Request.TransactionalID:
		case e.Step == plan.EndTxn && !e.hasEffect():
			hasEndFailed = true
		case e.Step == plan.EndTxn && e.Request.IsCommit:
			return e
		case e.Step == plan.EndTxn, hasEndFailed, e.Instance != request.Instance: // an abort, or the step of a new transaction
			return nil
		}
	}
	return nil
}

// lasts reports whether a step has had an effect that no abort has taken back.
func (q *inquiry) lasts(e *Event) bool {
	return e.hasEffect() && (!e.isInTxn() || q.txnCommitOf(e) != nil)
}

// commitsOutsideTxns reports whether the service commits its offsets beside its transactions. It asks the clean runs, since this one may
// have ended before its first commit.
func (q *inquiry) commitsOutsideTxns() bool {
	return q.clean.Steps.Has(plan.Commit) && !q.clean.Steps.Has(plan.TxnCommit)
}

// frontier has the highest offset that has been seen in each partition of the input.
type frontier map[stream.TopicPartition]int64

// advance raises f to those of some positions that are in the input, and returns by how many records.
func (q *inquiry) advance(f frontier, positions []intercept.Position) (records int64) {
	for _, p := range positions {
		if _, isInput := q.clean.Input[p.TopicPartition]; isInput && p.Offset > f[p.TopicPartition] {
			records += p.Offset - f[p.TopicPartition]
			f[p.TopicPartition] = p.Offset
		}
	}
	return records
}

func (f frontier) covers(other frontier) bool {
	for tp, offset := range other {
		if f[tp] < offset {
			return false
		}
	}
	return true
}

func (f frontier) sum() (records int64) {
	for _, offset := range f {
		records += offset
	}
	return records
}

// commits returns the requests that have moved the group on in its input.
func (q *inquiry) commits() []*Event {
	committed := frontier{}
	return q.find(func(e *Event) bool {
		return len(e.Request.Offsets) > 0 && q.lasts(e) && q.advance(committed, e.Request.Offsets) > 0
	})
}

// redeliveries returns the fetches that have got input which an earlier one had got.
func (q *inquiry) redeliveries() []*Event {
	fetched := frontier{}
	return q.find(func(e *Event) bool {
		isAgain := slices.ContainsFunc(e.Delivered, func(p intercept.Position) bool { return p.Offset <= fetched[p.TopicPartition] })
		q.advance(fetched, e.Delivered)
		return isAgain
	})
}

// redeliveryBetween returns the first of the redeliveries that is between two events, or nil.
func (q *inquiry) redeliveryBetween(first, last *Event) *Event {
	for _, e := range q.redeliveries() {
		if first.Index < e.Index && e.Index < last.Index {
			return e
		}
	}
	return nil
}

// work measures what a service does for its input.
type work struct {
	clean int64              // the units in a clean run
	of    func(*Event) int64 // the units that a step has
}

// writing is the work of producing the output.
func (q *inquiry) writing() work {
	topics := map[string]bool{}
	for _, r := range q.clean.Output.Records {
		topics[r.Topic] = true
	}
	return work{int64(len(q.clean.Output.Records)), func(e *Event) (records int64) {
		for _, r := range e.Request.Records {
			if topics[r.Topic] {
				records++
			}
		}
		return records
	}}
}

// changing is the work of calling State.Do.
func (q *inquiry) changing() work {
	return work{int64(len(q.clean.Steps.Marks[plan.Series{Step: plan.Do}])), func(e *Event) int64 {
		if e.Step == plan.Do {
			return 1
		}
		return 0
	}}
}

// earlyCommit returns a commit that has passed input whose work was not done, or nil if the events show none. undone is a step that has
// failed, or the fault. No request says which input a step is for, so there are three ways to know.
func (q *inquiry) earlyCommit(w work, undone *Event) *Event {
	if commit := q.commitAheadOf(w); commit != nil {
		return commit
	}
	if commit := q.commitOfAllFetched(undone); commit != nil {
		return commit
	}
	own := slices.DeleteFunc(q.commits(), func(e *Event) bool { return e.Instance != undone.Instance })
	if len(own) > 0 && q.clean.worksAfterItsCommits(w) {
		return own[len(own)-1]
	}
	return nil
}

// commitAheadOf returns the first commit that covers more input than the work so far accounts for. It returns nil unless the clean runs
// have a whole number of units for each input record.
func (q *inquiry) commitAheadOf(w work) *Event {
	input := frontier(q.clean.Input).sum()
	if input == 0 || w.clean%input != 0 {
		return nil
	}
	var done, covered int64
	committed := frontier{}
	for _, e := range q.Events {
		if !q.lasts(e) {
			continue
		}
		done += w.of(e)
		covered += q.advance(committed, e.Request.Offsets)
		// The records of a transaction may follow its offsets.
		if len(e.Request.Offsets) > 0 && covered*(w.clean/input) > done+q.restOfTxn(w, e) {
			return e
		}
	}
	return nil
}

// restOfTxn returns the work that follows a request in its transaction.
func (q *inquiry) restOfTxn(w work, request *Event) (units int64) {
	if end := q.txnCommitOf(request); end != nil {
		for _, e := range q.Events[request.Index+1 : end.Index] {
			if e.hasEffect() {
				units += w.of(e)
			}
		}
	}
	return units
}

// commitOfAllFetched returns the commit with which the instance of an event has passed all input that it had got by then, or nil.
func (q *inquiry) commitOfAllFetched(at *Event) *Event {
	fetched, committed := frontier{}, frontier{}
	for _, e := range q.Events[:at.Index+1] {
		if e.Instance == at.Instance {
			q.advance(fetched, e.Delivered)
		}
	}
	for _, e := range q.commits() {
		q.advance(committed, e.Request.Offsets)
		if e.Instance == at.Instance && len(fetched) > 0 && committed.covers(fetched) {
			return e
		}
	}
	return nil
}

// worksAfterItsCommits reports whether a clean run has done work outside of a transaction when all its input was committed.
func (c *Clean) worksAfterItsCommits(w work) bool {
	q := &inquiry{Run: &Run{Events: c.Events}, clean: c}
	committed := frontier{}
	for _, commit := range q.commits() {
		q.advance(committed, commit.Request.Offsets)
		if committed.covers(c.Input) {
			return q.next(commit, func(e *Event) bool { return w.of(e) > 0 && !e.isInTxn() }) != nil
		}
	}
	return false
}
