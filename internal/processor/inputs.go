package processor

import (
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// partition is a partition of an input.
type partition struct {
	tp     stream.TopicPartition
	decode Decoder

	// term.mu guards these two. The rest belongs to the loop.
	position form.Position
	hasMoved bool // since the last seal

	merged      watermark.Partition
	first, last *record // the records that wait; nil: none
	bytes       int     // of the records that wait
	fetched     int64   // the consumer's position, as far as it is known
	isPaused    bool

	// goal is the end that it is being read to. goalSince is zero if there is none.
	goal       watermark.Stamp
	goalOffset int64
	goalSince  time.Time

	failure      error // why it cannot be read, or nil
	failingSince time.Time
	retryAt      time.Time
	isReported   bool // as holding
}

// inputs has the records that wait in all partitions, and shows the first of each to the merge. It belongs to the loop.
type inputs struct {
	merge      *watermark.Merge
	partitions []*partition // in the order of the merge's
	byName     map[stream.TopicPartition]*partition
	bytes      int          // of the records that wait
	moved      []*partition // term.mu guards it
}

func newInputs(clock *watermark.Clock, partitions []*partition) *inputs {
	in := &inputs{partitions: partitions, byName: map[stream.TopicPartition]*partition{}}
	var merged []*watermark.Partition
	for _, p := range partitions {
		in.byName[p.tp] = p
		p.fetched = p.position.Offset
		merged = append(merged, &p.merged)
		if p.hasMoved {
			in.moved = append(in.moved, p)
		}
	}
	in.merge = watermark.NewMerge(clock, merged)
	return in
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
	in.decodeFirst(p, wall)
}

// earliest returns the record that is next, or nil.
func (in *inputs) earliest() *record {
	index := in.merge.Earliest()
	if index < 0 {
		return nil
	}
	return in.partitions[index].first
}

// take moves past the earliest record. It needs term.mu.
func (in *inputs) take(wall int64, isDeadLetter bool) {
	r := in.earliest()
	p := r.partition
	in.merge.NoteHandled(wall, isDeadLetter)
	in.move(p, r.Offset+1)
	p.bytes -= r.size()
	in.bytes -= r.size()

	p.first = r.next
	r.next = nil // a record of the same poll may wait for long, and would keep all later ones in memory
	if p.first == nil {
		p.last = nil
		if !p.goalSince.IsZero() {
			p.goalSince = time.Now() // only now is it waited for
		}
		in.merge.SetEmpty(&p.merged)
		return
	}
	in.decodeFirst(p, wall)
}

// decodeFirst decodes the first record of a partition, and sorts the partition by that record's time.
func (in *inputs) decodeFirst(p *partition, wall int64) {
	p.first.decode(wall)
	in.merge.SetFirst(&p.merged, p.first.merged)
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
