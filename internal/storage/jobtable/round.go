package jobtable

import "math"

// Round is the value and the token with which a job is delivered after it has continued. The job's record is still the record of
// its first round.
type Round struct {
	Value []byte // in place of the record's
	Token string // in place of the record's identity, as kafka.HeaderOutbox is
}

// A handler's notes, their events and the signals belong to one round. Their keys contain the round's number, so that a scan need
// not skip the tombstones of earlier rounds. The table always reads the current round. Methods that change notes must not read,
// so the caller passes them the totals, which have the round's number.

func (k NoteKind) belongsToRound() bool { return k == HandlerNote || k == SignalNote || k == CallNote }

// roundPrefix returns the prefix that the job's current round puts before the names of notes of this kind. It is empty in the
// first round, and for kinds that belong to no round.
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

// SetRoundNote stores a note of any kind. A kind that belongs to a round is stored in the current round of the totals.
func (t *Table) SetRoundNote(offset int64, totals *NoteTotals, n Note) {
	n.Name = totals.roundPrefix(n.Kind) + n.Name
	t.SetNote(offset, n)
}

// RemoveRoundNote undoes SetRoundNote.
func (t *Table) RemoveRoundNote(offset int64, totals *NoteTotals, kind NoteKind, name string) {
	t.RemoveNote(offset, kind, totals.roundPrefix(kind)+name)
}

// RoundUnit is added to the stored count of a job's notes for each round. So that one number holds both the round
// and the count.
const RoundUnit = 1 << 20

// Round returns the current round of a job. Only a job whose NoteTotals.Continued is above 0 has one.
func (t *Table) Round(offset int64) (round Round, found bool, err error) {
	found, err = t.readNote(offset, roundNote, "", func(value []byte) (err error) {
		round, err = decodeRound(value)
		return err
	})
	return round, found && err == nil, err
}

// SetRound stores a copy of round as the job's current round.
func (t *Table) SetRound(offset int64, round Round) {
	t.writeNote(offset, roundNote, "", appendBytes(appendText(nil, round.Token), round.Value))
}

func decodeRound(v []byte) (Round, error) {
	r := reader{rest: v}
	round := Round{Token: r.text(math.MaxInt32), Value: r.bytes()}
	if r.failed {
		return Round{}, corrupt("round of a job", v)
	}
	return round, nil
}
