package jobtable

// Outcome says how a job has ended. The numbers are stored.
type Outcome uint8

const (
	// NoOutcome is the outcome of a job that is still open.
	NoOutcome Outcome = iota
	// Succeeded jobs were accepted.
	Succeeded
	// WasCancelled jobs were finished by a call of Cancel.
	WasCancelled
	// WasReplaced jobs have given their ids to later records.
	WasReplaced
	// Died jobs have been given up.
	Died
	// WasDuplicate records have never run, since another job blocked their ids.
	WasDuplicate
	// WasRemoved jobs have lost their records.
	WasRemoved

	outcomeCount
)

// End is how a job has ended.
type End struct {
	Outcome Outcome
	Value   []byte // the result if it has succeeded, and the reason if it has died
}

func (e *End) appendTo(v []byte) []byte {
	return append(appendVarints(v, int64(e.Outcome)), e.Value...)
}

// end decodes an End from all remaining bytes. It copies the value.
func (r *reader) end() End {
	e := End{Outcome: Outcome(r.upTo(int64(outcomeCount - 1)))}
	e.Value = append(e.Value, r.rest...)
	r.rest = nil
	return e
}
