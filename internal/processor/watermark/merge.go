package watermark

import (
	"container/heap"
	"math"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// Merge orders the records of all partitions, and what falls due between them. Only Next and NoteHandled change its Clock.
type Merge struct {
	// Round counts the polls that have returned records.
	Round int64
	// HasFeedback says that a handler has produced to an input, and that this may not be committed. No end counts meanwhile.
	HasFeedback bool
	// TiesByTimestamp sorts records of equal time by their Timestamp first. Set it before the first record.
	TiesByTimestamp bool

	clock      *Clock
	partitions []*Partition
	waiting    byTime
	dry        drySummary
	lastRound  int64 // the latest round of a record that was handled
	firstRound int64 // ends from earlier rounds do not count
}

// drySummary sums up the dry partitions.
type drySummary struct {
	checked Stamp // the oldest
	ordered int64 // the oldest round of a check among those that are not holding
}

// NewMerge returns a merge of empty partitions. Their order decides between records of equal time.
func NewMerge(clock *Clock, partitions []*Partition) *Merge {
	for i, p := range partitions {
		p.index = i
		p.place = -1
		p.isDry = true
		p.Checked = Stamp{Round: -1, Wall: form.None}
	}
	m := &Merge{clock: clock, partitions: partitions}
	m.Recount()
	return m
}

// SetFirst says which record is the first that waits in a partition. isDry says that all which wait there are timeless. If the
// partition was dry and is no longer, call Recount before Next.
func (m *Merge) SetFirst(p *Partition, r Record, isDry bool) {
	p.first = r
	if m.TiesByTimestamp {
		p.tie = r.Timestamp
	}
	if p.place < 0 {
		heap.Push(&m.waiting, p)
	} else {
		heap.Fix(&m.waiting, p.place)
	}
	if p.isDry = isDry; isDry {
		m.countDry(p)
	}
}

// SetEmpty says that no record waits in a partition any more.
func (m *Merge) SetEmpty(p *Partition) {
	heap.Remove(&m.waiting, p.place)
	p.isDry = true
	m.countDry(p)
}

// Recount looks at all partitions again.
func (m *Merge) Recount() {
	m.dry = drySummary{checked: Stamp{math.MaxInt64, form.Never}, ordered: math.MaxInt64}
	for _, p := range m.partitions {
		if p.isDry {
			m.countDry(p)
		}
	}
}

func (m *Merge) countDry(p *Partition) {
	m.dry.checked.Round = min(m.dry.checked.Round, p.Checked.Round)
	m.dry.checked.Wall = min(m.dry.checked.Wall, p.Checked.Wall)
	if !p.IsHolding {
		m.dry.ordered = min(m.dry.ordered, p.Checked.Round)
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
	r := m.head()
	m.lastRound = max(m.lastRound, r.Round)
	if !isDeadLetter && !r.IsTimeless {
		m.clock.noteRecord(r.At, wall)
	}
}
