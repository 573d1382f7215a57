package jobtable

import "math"

// Round is what a job that has continued is delivered with. Its record stays that of its first round.
type Round struct {
	Value []byte // in place of the record's
	Token string // in place of the record's identity, as kafka.HeaderOutbox is
}

// The notes of a handler, their events and the signals belong to one round. Their keys have its number, so that a scan does not pass over
// what the store has yet to drop of earlier rounds. The table's reads are always of the present round. Its changes make no reads, so
// they are given the totals.

func (k NoteKind) belongsToRound() bool { return k == HandlerNote || k == SignalNote || k == CallNote }

// roundPrefix returns what precedes the names of a kind in the keys of the job with these totals.
func (n *NoteTotals) roundPrefix(kind NoteKind) string {
	if n.Continued == 0 || !kind.belongsToRound() {
		return ""
	}
	return numberName(n.Continued)
}

// storedName returns the name that a note has in its key.
func (t *Table) storedName(offset int64, kind NoteKind, name string) (string, error) {
	if !kind.belongsToRound() {
		return name, nil
	}
	totals, err := t.NoteTotals(offset)
	return totals.roundPrefix(kind) + name, err
}

// SetRoundNote is SetNote for any kind, in the round of the totals.
func (t *Table) SetRoundNote(offset int64, totals *NoteTotals, n Note) {
	n.Name = totals.roundPrefix(n.Kind) + n.Name
	t.SetNote(offset, n)
}

// RemoveRoundNote undoes SetRoundNote.
func (t *Table) RemoveRoundNote(offset int64, totals *NoteTotals, kind NoteKind, name string) {
	t.RemoveNote(offset, kind, totals.roundPrefix(kind)+name)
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
