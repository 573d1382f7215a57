package watermark

import (
	"container/heap"
	"math"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Merge orders the records of all partitions, and what falls due between them. Only Next and the methods Note… change its Clock.
type Merge struct {
	// Round counts the polls that have returned records.
	Round int64
	// HasFeedback says that a handler has produced to an input, and that this may not be committed. No end counts meanwhile.
	HasFeedback bool
	// NoImportWait turns off the wait for the other partitions of an import (imports.go).
	NoImportWait bool

	clock      *Clock
	partitions []*Partition
	waiting    byTime
	starved    starvedSummary
	newest     Record // among those that were handled
	steady     steadyAge
	ending     Ending
	lastRound  int64 // the latest round of a record that was handled
	firstRound int64 // ends from earlier rounds do not count
}

// starvedSummary sums up the starved partitions.
type starvedSummary struct {
	checked    Stamp // the oldest Checked
	ordered    Stamp // the same among those that are not holding
	newest     int64 // the least Newest
	importedAt int64 // the latest importedAt
	delayLimit int64 // the least result of Clock.delayLimit
}

// NewMerge returns a merge of empty partitions. Their order decides between records of equal time.
func NewMerge(clock *Clock, partitions []*Partition, wall int64) *Merge {
	for i, p := range partitions {
		p.index = i
		p.place = -1
		p.isStarved = true
		p.Checked = Stamp{Round: -1, Wall: form.None}
	}
	m := &Merge{clock: clock, partitions: partitions}
	m.newest = Record{At: clock.Newest, SeenAt: wall}
	m.Recount()
	return m
}

// SetFirst says which record is the first that waits in a partition. isStarved says that all which wait there are timeless. If the
// partition was starved and is no longer, call Recount before Next.
func (m *Merge) SetFirst(p *Partition, r Record, isStarved bool) {
	p.first = r
	if !sabotage.On(sabotage.TiesByTopic) {
		p.tie = r.Timestamp
	}
	if p.place < 0 {
		heap.Push(&m.waiting, p)
	} else {
		heap.Fix(&m.waiting, p.place)
	}
	p.isStarved = isStarved
	if isStarved {
		m.countStarved(p)
	}
}

// SetEmpty says that no record waits in a partition any more.
func (m *Merge) SetEmpty(p *Partition) {
	heap.Remove(&m.waiting, p.place)
	p.isStarved = true
	m.countStarved(p)
}

// Recount looks at all partitions again.
func (m *Merge) Recount() {
	latest := Stamp{math.MaxInt64, form.Never}
	m.starved = starvedSummary{checked: latest, ordered: latest, newest: form.Never, delayLimit: form.Never}
	for _, p := range m.partitions {
		if p.isStarved {
			m.countStarved(p)
		}
	}
}

func (m *Merge) countStarved(p *Partition) {
	m.starved.checked = older(m.starved.checked, p.Checked)
	m.starved.newest = min(m.starved.newest, p.Newest)
	m.starved.importedAt = max(m.starved.importedAt, p.importedAt)
	m.starved.delayLimit = min(m.starved.delayLimit, m.clock.delayLimit(p, p.Checked.Wall))
	if !p.IsHolding {
		m.starved.ordered = older(m.starved.ordered, p.Checked)
	}
}

// ForgetEnds says that the ends that have been fetched so far no longer count.
func (m *Merge) ForgetEnds() {
	m.Round++
	m.firstRound = m.Round
}

// Earliest returns the index of the partition whose record is next, or -1 if all are empty.
func (m *Merge) Earliest() int {
	if len(m.waiting) == 0 {
		return -1
	}
	return m.waiting[0].index
}

// head returns the record that is next, or nil.
func (m *Merge) head() *Record {
	if len(m.waiting) == 0 {
		return nil
	}
	return &m.waiting[0].first
}

// earliestArrival returns the earliest Timestamp among the first records of the partitions.
func (m *Merge) earliestArrival() int64 {
	earliest := form.Never
	for _, p := range m.waiting {
		earliest = min(earliest, p.first.Timestamp)
	}
	return earliest
}

// NoteHandled says that the earliest record is done. Call SetFirst or SetEmpty for its partition next. A dead letter does not keep
// the last windows open.
func (m *Merge) NoteHandled(wall int64, isDeadLetter bool) {
	p := m.waiting[0]
	r := p.first
	m.lastRound = max(m.lastRound, r.Round)
	if r.IsTimeless || r.At == form.None {
		return
	}
	if m.isOld(&r) && r.At >= max(p.Newest, m.clock.Closed) {
		p.importedAt = r.SeenAt
	}
	p.Newest = max(p.Newest, r.At)
	if r.At >= m.newest.At {
		m.newest = r
		m.steady.note(&r)
	}
	if !isDeadLetter {
		m.clock.noteRecord(&r, wall)
	}
}
