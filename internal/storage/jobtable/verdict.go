package jobtable

import "math"

// Verdict says what becomes of the undos of a job that is not simply cancelled or replaced, such as a child that outlives its parent.
type Verdict struct {
	Runs UndoScope
	// Outcome is how the job has ended. It is NoOutcome while the job is open, and the verdict then applies only if the job succeeds.
	Outcome Outcome
	ID      string // of the job
	Cause   string // why the undos that do not run are dropped
	// From is the job above whose end has led to the verdict. It is zero for the verdict of that job itself, and a stored one may lack it.
	From Origin
}

// Origin names a job that has ended.
type Origin struct {
	Place
	ID string
}

// UndoScope says which of a job's undos run. The numbers are stored.
type UndoScope uint8

const (
	// NoUndos drops all undos.
	NoUndos UndoScope = iota
	// LateUndos is only read from stored verdicts. It is AllUndos, and says that the undos are late.
	LateUndos
	// AllUndos runs all undos.
	AllUndos
)

// Note returns the verdict as a note of its job.
func (v *Verdict) Note() Note {
	value := appendVarints(nil, int64(v.Runs), int64(v.Outcome))
	value = appendText(appendText(value, v.ID), v.Cause)
	if v.From != (Origin{}) {
		value = appendText(v.From.appendTo(value), v.From.ID)
	}
	return Note{Kind: verdictNote, Value: value}
}

// Verdict returns the verdict on the undos of the job at an offset.
func (t *Table) Verdict(offset int64) (v Verdict, found bool, err error) {
	found, err = t.readNote(offset, verdictNote, "", func(value []byte) (err error) {
		v, err = decodeVerdict(value)
		return err
	})
	return v, found && err == nil, err
}

func decodeVerdict(value []byte) (Verdict, error) {
	r := reader{rest: value}
	v := Verdict{Runs: UndoScope(r.upTo(int64(AllUndos))), Outcome: Outcome(r.upTo(int64(outcomeCount - 1)))}
	v.ID = r.text(MaxID)
	v.Cause = r.text(math.MaxInt32)
	if len(r.rest) > 0 {
		v.From = Origin{r.place(), r.text(MaxID)}
	}
	if r.failed {
		return Verdict{}, corrupt("verdict on the undos of a job", value)
	}
	return v, nil
}

// SetHasLaterSuccess records, for the job at an offset, whether another job with the same id has succeeded since this job first
// died. Once the job is finished, any later job that has begun its work counts.
func (t *Table) SetHasLaterSuccess(offset int64, hasLaterSuccess bool) {
	var value []byte
	if hasLaterSuccess {
		value = []byte{1}
	}
	t.SetNote(offset, Note{Kind: laterSuccessNote, Value: value})
}

// HasLaterSuccess returns what SetHasLaterSuccess has stored. isKnown is false if it has stored nothing for the job.
func (t *Table) HasLaterSuccess(offset int64) (hasLaterSuccess, isKnown bool, _ error) {
	value, isKnown, err := t.Note(offset, laterSuccessNote, "")
	return len(value) > 0, isKnown, err
}
