package jobtable

import "math"

// Round is what a job that has continued is delivered with. Its record stays that of its first round.
type Round struct {
	Value []byte // in place of the record's
	Token string // in place of the record's identity, as kafka.HeaderOutbox is
}

// RoundUnit is what each round adds to the stored count of a job's notes. Earlier releases would deliver a later round with the value of
// the first. To them the job has far too many notes, so they run none of its steps. They also keep the number when they write the totals.
const RoundUnit = 1 << 20

// Round returns that of a job whose NoteTotals.Continued is above 0.
func (t *Table) Round(offset int64) (round Round, found bool, err error) {
	found, err = t.buffered.get(noteKey(offset, roundNote, ""), func(value []byte) (err error) {
		round, err = decodeRound(value)
		return err
	})
	return round, found && err == nil, err
}

// SetRound stores a copy of it.
func (t *Table) SetRound(offset int64, round Round) {
	t.setKey(noteKey(offset, roundNote, ""), appendBytes(appendText(nil, round.Token), round.Value))
}

func decodeRound(v []byte) (Round, error) {
	r := reader{rest: v}
	round := Round{Token: r.text(math.MaxInt32), Value: r.bytes()}
	if r.failed {
		return Round{}, corrupt("round of a job", v)
	}
	return round, nil
}
