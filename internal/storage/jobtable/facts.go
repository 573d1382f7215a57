package jobtable

// The stored notes of signals and children have no room for further fields. So further facts about a
// signal or a child are stored in a second note, of another kind and with the same name. These notes count towards no limit.

// SignalFacts says what has become of a signal.
type SignalFacts struct {
	Name    string
	Time    int64 // at which it came, in ms of the wall clock
	WasRead bool
	JobID   string // for the log, once the job is gone
}

// SignalFacts returns the facts of a job's signal. A stored signal may have none.
func (t *Table) SignalFacts(offset int64, name string) (facts SignalFacts, found bool, err error) {
	found, err = t.readNote(offset, signalFactsNote, name, func(value []byte) (err error) {
		facts, err = decodeSignalFacts(name, value)
		return err
	})
	return facts, found && err == nil, err
}

// SetSignalFacts stores the facts of a job's signal.
func (t *Table) SetSignalFacts(offset int64, f SignalFacts) {
	t.writeNote(offset, signalFactsNote, f.Name, appendText(appendVarints(nil, f.Time, oneIf(f.WasRead)), f.JobID))
}

// RemoveSignal removes a signal with its facts. The caller corrects the totals.
func (t *Table) RemoveSignal(offset int64, totals *NoteTotals, name string) {
	t.RemoveRoundNote(offset, totals, SignalNote, name)
	t.RemoveNote(offset, signalFactsNote, name)
}

func decodeSignalFacts(name string, v []byte) (SignalFacts, error) {
	r := reader{rest: v}
	facts := SignalFacts{Name: name, Time: r.number(), WasRead: r.upTo(1) == 1, JobID: r.text(MaxID)}
	if r.failed {
		return SignalFacts{}, corrupt("signal of a job", v)
	}
	return facts, nil
}

// ChildFacts is what a parent has yet to see of a child that has died.
type ChildFacts struct {
	CheckedAt int64 // the parent's NoteTotals.RevivedAt when it last looked at the child
	End             // the child's success since, if any
}

// ChildFacts returns the facts of a job's child, or the zero value if there are none.
func (t *Table) ChildFacts(offset int64, name string) (facts ChildFacts, err error) {
	_, err = t.readNote(offset, childFactsNote, name, func(value []byte) (err error) {
		facts, err = decodeChildFacts(value)
		return err
	})
	return facts, err
}

// SetChildFacts stores the facts of a job's child.
func (t *Table) SetChildFacts(offset int64, name string, f ChildFacts) {
	t.writeNote(offset, childFactsNote, name, f.End.appendTo(appendVarints(nil, f.CheckedAt)))
}

// RemoveChild removes the note of a child with its facts. The caller corrects the totals.
func (t *Table) RemoveChild(offset int64, name string) {
	t.RemoveNote(offset, ChildNote, name)
	t.RemoveNote(offset, childFactsNote, name)
}

func decodeChildFacts(v []byte) (ChildFacts, error) {
	r := reader{rest: v}
	facts := ChildFacts{r.number(), r.end()}
	if r.failed {
		return ChildFacts{}, corrupt("dead child of a job", v)
	}
	return facts, nil
}

func oneIf(condition bool) int64 {
	if condition {
		return 1
	}
	return 0
}
