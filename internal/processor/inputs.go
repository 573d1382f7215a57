package processor

import (
	"container/heap"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// stamp says when the end of a partition was fetched.
type stamp struct {
	round int64 // the records of this round of polls, and of earlier ones, were there by then
	wall  int64
}

// partition is a partition of an input.
type partition struct {
	tp     stream.TopicPartition
	decode Decoder

	// term.mu guards these two. The rest belongs to the loop.
	position form.Position
	hasMoved bool // since the last seal

	first, last *record // the records that wait; nil: none
	bytes       int     // of the records that wait
	fetched     int64   // the consumer's position, as far as it is known
	isPaused    bool

	// checked is the last end that has been reached. goal is the next, and goalSince is zero if there is none.
	checked    stamp
	goal       stamp
	goalOffset int64
	goalSince  time.Time

	failure      error // why it cannot be read, or nil
	failingSince time.Time
	retryAt      time.Time
	isHolding    bool // it has failed, or has not reached its goal within patience
	isReported   bool // as holding
}

// inputs merges the records of all partitions by their times.
//
// A record may move the clock only if no other partition has an earlier record. For a partition with no record waiting, this is
// known once the partition has been read up to an end that was fetched after the record had arrived. These moments are compared
// by rounds, which count the polls.
type inputs struct {
	partitions []*partition
	byName     map[stream.TopicPartition]*partition
	moved      []*partition // term.mu guards it
	waiting    byTime       // the partitions that have records
	bytes      int          // of all those records

	round     int64 // counts the polls that have returned records
	lastRound int64 // of the last record that was taken
	// whole is the oldest stamp among the partitions without records, and ordered the oldest round among those that are not holding.
	whole   stamp
	ordered int64
}

func newInputs(partitions []*partition) *inputs {
	in := &inputs{partitions: partitions, byName: map[stream.TopicPartition]*partition{}}
	for _, p := range partitions {
		in.byName[p.tp] = p
		p.fetched = p.position.Offset
		p.checked = stamp{round: -1, wall: form.None}
		if p.hasMoved {
			in.moved = append(in.moved, p)
		}
	}
	in.sumUp()
	return in
}

// sumUp computes whole and ordered.
func (in *inputs) sumUp() {
	in.whole = stamp{math.MaxInt64, form.Never}
	in.ordered = math.MaxInt64
	for _, p := range in.partitions {
		if p.first == nil {
			in.countEmpty(p)
		}
	}
}

func (in *inputs) countEmpty(p *partition) {
	in.whole = stamp{min(in.whole.round, p.checked.round), min(in.whole.wall, p.checked.wall)}
	if !p.isHolding {
		in.ordered = min(in.ordered, p.checked.round)
	}
}

// add lets a record wait in its partition.
func (in *inputs) add(r *record, wall int64) {
	p := r.partition
	p.bytes += r.size()
	in.bytes += r.size()
	p.fetched = r.Offset + 1
	if p.first != nil {
		p.last.next = r
		p.last = r
		return
	}
	p.first, p.last = r, r
	r.decode(wall)
	heap.Push(&in.waiting, p)
}

// earliest returns the record that is next, or nil.
func (in *inputs) earliest() *record {
	if len(in.waiting) == 0 {
		return nil
	}
	return in.waiting[0].first
}

// earliestArrival returns the earliest Timestamp among the first records of the partitions.
func (in *inputs) earliestArrival() int64 {
	earliest := form.Never
	for _, p := range in.waiting {
		earliest = min(earliest, millisOf(p.first.Timestamp))
	}
	return earliest
}

// take moves past the earliest record. It needs term.mu.
func (in *inputs) take(wall int64) {
	p := in.waiting[0]
	r := p.first
	in.move(p, r.Offset+1)
	in.lastRound = max(in.lastRound, r.round)
	p.bytes -= r.size()
	in.bytes -= r.size()

	p.first = r.next
	r.next = nil // a record of the same poll may wait for long, and would keep all later ones in memory
	if p.first == nil {
		p.last = nil
		if !p.goalSince.IsZero() {
			p.goalSince = time.Now() // only now is it waited for
		}
		heap.Pop(&in.waiting)
		in.countEmpty(p)
		return
	}
	in.decodeEarliest(wall)
}

// decodeEarliest decodes the first record of the partition that was next, and sorts the partition by that record's time.
func (in *inputs) decodeEarliest(wall int64) {
	in.earliest().decode(wall)
	heap.Fix(&in.waiting, 0)
}

// move sets a partition's position. It needs term.mu.
func (in *inputs) move(p *partition, offset int64) {
	p.position.Offset = offset
	if !p.hasMoved {
		p.hasMoved = true
		in.moved = append(in.moved, p)
	}
}

// storePositions writes the positions that have moved, and returns them as the group's offsets. It needs term.mu.
func (in *inputs) storePositions(w *workspace) (stream.Offsets, error) {
	offsets := make(stream.Offsets, len(in.moved))
	for _, p := range in.moved {
		if err := w.set(form.PositionKey(p.tp.Topic, p.tp.Partition), p.position.Encode()); err != nil {
			return nil, err
		}
		offsets[p.tp] = stream.OffsetMetadata{Offset: p.position.Offset, LeaderEpoch: -1, Metadata: p.position.Metadata()}
		p.hasMoved = false
	}
	in.moved = in.moved[:0]
	return offsets, nil
}

// byTime is a heap of partitions, by the times of their first records.
type byTime []*partition

func (h byTime) Len() int      { return len(h) }
func (h byTime) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *byTime) Push(p any)   { *h = append(*h, p.(*partition)) }

func (h byTime) Less(i, j int) bool {
	if a, b := h[i].first.countsAt, h[j].first.countsAt; a != b {
		return a < b
	}
	return h[i].tp.Compare(h[j].tp) < 0
}

func (h *byTime) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
