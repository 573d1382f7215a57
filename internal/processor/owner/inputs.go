package owner

import (
	"cmp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// partition is a partition of an input.
type partition struct {
	tp       stream.TopicPartition
	siblings int // the partitions of its topic
	input    *Input

	// term.mu guards these two. The rest belongs to the loop.
	position form.Position
	hasMoved bool // since the last seal

	merged      watermark.Partition
	first, last *record // the records that wait; nil: none
	nextEvent   *record // the first of them that is not timeless, or nil
	bytes       int     // of the records that wait
	fetched     int64   // the consumer's position, as far as it is known
	growth      growth
	isPaused    bool
	hasValues   bool // a record with a value has been fetched in this term

	// goal is the end that it is being read to. goalSince is zero if there is none.
	goal       watermark.Stamp
	goalOffset int64
	goalSince  time.Time
	fetchingAt time.Time // when records were last known to be on their way

	failure      error // why it cannot be read, or nil
	failingSince time.Time
	retryAt      time.Time
	isReported   bool // as holding
}

// inputs has the records that wait in all partitions, and shows the first of each to the merge. It belongs to the loop.
type inputs struct {
	host       *host
	merge      *watermark.Merge
	partitions []*partition // in the order of the merge's
	byName     map[stream.TopicPartition]*partition
	bytes      int          // of the records that wait
	needsSweep bool         // a partition has run empty since the last sweep
	moved      []*partition // term.mu guards it
}

func newInputs(h *host, clock *watermark.Clock, partitions []*partition) *inputs {
	in := &inputs{host: h, needsSweep: true, partitions: partitions, byName: map[stream.TopicPartition]*partition{}}
	var merged []*watermark.Partition
	for _, p := range partitions {
		in.byName[p.tp] = p
		p.fetched = p.position.Offset
		p.merged = watermark.Partition{MaxDelay: p.input.MaxDelay.Milliseconds(), Newest: cmp.Or(p.position.Newest, form.None)}
		merged = append(merged, &p.merged)
		if p.hasMoved {
			in.moved = append(in.moved, p)
		}
	}
	in.merge = watermark.NewMerge(clock, merged, h.Wall())
	in.merge.NoImportWait = h.Config.NoImportWait
	return in
}

// add lets a record wait in its partition.
func (in *inputs) add(r *record, wall int64) {
	p := r.partition
	p.hasValues = p.hasValues || r.Value != nil
	// Without Input.Time, an input of mere keys, such as heartbeats, has nothing else to move the clock.
	hasOtherTimes := p.input.HasTime || p.hasValues || p.position.HasTimes
	r.merged.IsTimeless = r.Value == nil && hasOtherTimes && !sabotage.On(sabotage.TimelessMovesClock)
	if r.merged.IsTimeless && r.checkPlace(in.host) != nil { // decode finds the flaw, and skips timeless records
		r.merged.IsTimeless = false
	}
	r.merged.SeenAt = p.growth.seenAt(r.Offset, wall)
	r.storedAfter = max(p.merged.Checked.Wall, min(r.merged.Timestamp, r.merged.SeenAt))
	p.bytes += r.size()
	in.bytes += r.size()
	p.fetched = r.Offset + 1
	if p.first == nil {
		p.first = r
	} else {
		p.last.next = r
	}
	p.last = r
	if p.isStarved() {
		in.findEvent(p, r, wall)
		in.showFirst(p)
	}
}

// isStarved reports whether no record with a time waits, so that only the partition's end can show that it has no earlier one.
func (p *partition) isStarved() bool { return p.nextEvent == nil }

// earliest returns the record that is next, or nil.
func (in *inputs) earliest() *record {
	index := in.merge.Earliest()
	if index < 0 {
		return nil
	}
	return in.partitions[index].first
}

// hasHandledAllBy reports whether the records that were stored before a wall time are known to be handled. Without partitions it cannot
// tell, since the inputs are another program's.
func (in *inputs) hasHandledAllBy(wall int64) bool {
	if next := in.earliest(); next != nil && next.storedAfter < wall { // behind a backlog, that spares the look at each partition
		return false
	}
	return len(in.partitions) > 0 && !slices.ContainsFunc(in.partitions, func(p *partition) bool {
		if p.first != nil {
			return p.first.storedAfter < wall
		}
		return p.merged.Checked.Wall < wall
	})
}

// take moves past the earliest record. It needs term.mu.
func (in *inputs) take(wall int64, isDeadLetter bool) {
	r := in.earliest()
	p := r.partition
	in.merge.NoteHandled(wall, isDeadLetter)
	in.move(p, r.Offset+1)
	if p.merged.Newest != form.None {
		p.position.Newest = p.merged.Newest
	}
	if r.hasOwnTime || (!p.input.HasTime && r.Value != nil) {
		p.position.HasTimes = true
	}
	p.bytes -= r.size()
	in.bytes -= r.size()

	p.first = r.next
	r.next = nil // a record of the same poll may wait for long, and would keep all later ones in memory
	if p.first == nil {
		p.last = nil
		in.needsSweep = true
	}
	if r == p.nextEvent {
		in.findEvent(p, p.first, wall)
		if p.isStarved() && !p.goalSince.IsZero() {
			p.goalSince = time.Now() // only now is it waited for
		}
	}
	in.showFirst(p)
}

// findEvent makes the first record with a time, from a given one on, the partition's next event. It decodes the records up to that one,
// since only its value shows that a record has no time.
func (in *inputs) findEvent(p *partition, from *record, wall int64) {
	for ; from != nil; from = from.next {
		if !from.merged.IsTimeless {
			from.decode(in.host, wall)
		}
		if !from.merged.IsTimeless {
			break
		}
	}
	p.nextEvent = from
}

// showFirst tells the merge of a partition's first record. A timeless one is sorted so that it never holds back the records behind it.
func (in *inputs) showFirst(p *partition) {
	if p.first == nil {
		in.merge.SetEmpty(&p.merged)
		return
	}
	first := p.first.merged
	switch {
	case !first.IsTimeless:
	case !p.isStarved():
		first.At = min(first.Timestamp, p.nextEvent.merged.At)
		first.Timestamp = min(first.Timestamp, p.nextEvent.merged.Timestamp) // which decides between records of equal time
	case p.isPaused: // the next event is fetched only when there is room
		first.At = form.None
	default:
		first.At = first.Timestamp
	}
	in.merge.SetFirst(&p.merged, first, p.isStarved())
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
func (in *inputs) storePositions(state *tables.State) (stream.Offsets, error) {
	offsets := make(stream.Offsets, len(in.moved))
	for _, p := range in.moved {
		if err := state.Set(form.PositionKey(p.tp.Topic, p.tp.Partition), p.position.Encode()); err != nil {
			return nil, err
		}
		offsets[p.tp] = stream.OffsetMetadata{Offset: p.position.Offset, LeaderEpoch: -1, Metadata: p.position.Metadata()}
		p.hasMoved = false
	}
	in.moved = in.moved[:0]
	return offsets, nil
}
