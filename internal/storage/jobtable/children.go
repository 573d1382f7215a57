package jobtable

import (
	"cmp"
	"math"
)

// Place is where a job is among all topics.
type Place struct {
	Topic [16]byte // its id
	Location
}

func (p *Place) appendTo(v []byte) []byte {
	return appendVarints(append(v, p.Topic[:]...), int64(p.Partition), p.Offset)
}

func (r *reader) place() (p Place) {
	r.require(len(r.rest) >= len(p.Topic))
	if !r.failed {
		r.rest = r.rest[copy(p.Topic[:], r.rest):]
	}
	p.Partition = int32(r.upTo(math.MaxInt32))
	p.Offset = r.upTo(maxOffset)
	return p
}

// Child is what a parent knows of one child.
type Child struct {
	Place Place
	End
}

// Encode returns the value of a ChildNote.
func (c *Child) Encode() []byte { return c.End.appendTo(c.Place.appendTo(nil)) }

// DecodeChild reads the value of a ChildNote.
func DecodeChild(v []byte) (Child, error) {
	r := reader{rest: v}
	c := Child{r.place(), r.end()}
	if r.failed {
		return Child{}, corrupt("child of a job", v)
	}
	return c, nil
}

// IndirectName returns the name of the IndirectNote for the job at a place.
func IndirectName(at Place) string { return string(at.appendTo(nil)) }

// NewIndirectNote returns the IndirectNote for the job at a place; see HandsOverUndos.
func NewIndirectNote(at Place, handsOverUndos bool) Note {
	n := Note{Kind: IndirectNote, Name: IndirectName(at)}
	if handsOverUndos {
		n.Value = []byte{1}
	}
	return n
}

// HandsOverUndos reports whether the job that this ChildNote or IndirectNote names passes its undos to the note's owner if it
// succeeds. A child always does. An indirect descendant does if its parent was a job that has passed its own undos on.
func (n *Note) HandsOverUndos() bool { return n.Kind == ChildNote || len(n.Value) > 0 }

// DecodeIndirect reverses IndirectName.
func DecodeIndirect(name string) (Place, error) {
	r := reader{rest: []byte(name)}
	at := r.place()
	if r.failed {
		return Place{}, corrupt("descendant of a job", []byte(name))
	}
	return at, nil
}

// Link points from a child to its parent. It is stored under the child's offset, before the queue reads the child's record.
type Link struct {
	Parent Place
	Name   string // of the parent's ChildNote; "": the parent has an IndirectNote or an UndoJobNote
}

// SetLink gives the job at an offset a parent.
func (t *Table) SetLink(offset int64, l Link) {
	t.hasSoughtLinks, t.mayHaveLinks = true, true
	t.setKey(offsetKey(kindLink, offset), append(l.Parent.appendTo(nil), l.Name...))
}

// RemoveLink undoes SetLink.
func (t *Table) RemoveLink(offset int64) { t.deleteKey(offsetKey(kindLink, offset)) }

// Link returns the link of the job at an offset.
func (t *Table) Link(offset int64) (l Link, found bool, err error) {
	// Each workflow that ends asks for its link, and most queues never have one.
	if !t.hasSoughtLinks {
		first, err := t.FirstWithLink(0)
		t.hasSoughtLinks, t.mayHaveLinks = true, first != math.MaxInt64 || err != nil
	}
	if !t.mayHaveLinks {
		return Link{}, false, nil
	}
	found, err = t.buffered.get(offsetKey(kindLink, offset), func(value []byte) (err error) {
		l, err = decodeLink(value)
		return err
	})
	return l, found && err == nil, err
}

// FirstWithLink returns the lowest offset at or after from that has a link, or math.MaxInt64 if there is none.
func (t *Table) FirstWithLink(from int64) (int64, error) { return t.firstOffset(kindLink, from) }

func decodeLink(v []byte) (Link, error) {
	r := reader{rest: v}
	l := Link{Parent: r.place(), Name: string(r.rest)}
	if r.failed {
		return Link{}, corrupt("parent of a job", v)
	}
	return l, nil
}

// Report records that a job has ended and that work remains: its parent has yet to be told, or its notes have yet to be removed.
type Report struct {
	Entry Entry // in the index Reports; it has the job's offset
	End
}

// AddReport appends a report for the job at an offset, after all other reports.
func (t *Table) AddReport(offset int64, e End) {
	t.addEntry(Reports, Entry{t.Sequence(), offset}, e.appendTo(nil))
}

// RemoveReport removes a report that the table has.
func (t *Table) RemoveReport(r *Report) { t.removeEntry(Reports, r.Entry) }

// FirstReport returns the oldest report.
func (t *Table) FirstReport() (_ Report, ok bool, err error) {
	e, ok, err := t.FirstEntry(Reports)
	if !ok {
		return Report{}, false, err
	}
	value, found, err := t.valueOf(Reports, e)
	if !found {
		return Report{}, false, cmp.Or(err, errMismatch)
	}
	end, err := decodeEnd(value)
	return Report{e, end}, err == nil, err
}

func decodeEnd(v []byte) (End, error) {
	r := reader{rest: v}
	end := r.end()
	if r.failed {
		return End{}, corrupt("end of a job", v)
	}
	return end, nil
}
