package client

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// PassedOver remembers the sequences that a named producer has left out in one partition. A record that comes later with such a sequence
// cannot be stored, and is no duplicate either. The zero value is empty.
type PassedOver struct {
	gaps []sequenceGap // ascending
}

// sequenceGap is the sequences between two that were accepted one after the other.
type sequenceGap struct{ after, before int64 }

// Records with keys leave a gap in their partition almost every time, so only the latest gaps are kept: gapsPerTopic, shared by the
// partitions, but at least gapsPerPartition. A gap takes 16 bytes.
const (
	gapsPerTopic     = 1 << 16
	gapsPerPartition = 1 << 7
)

// Accept notes that a sequence above last follows it, in a topic with so many partitions.
func (p *PassedOver) Accept(last, sequence int64, partitions int) {
	// If records have failed or were lost, last has gone back, and the sequences above it are free again.
	for n := len(p.gaps); n > 0 && p.gaps[n-1].after >= last; n-- {
		p.gaps = p.gaps[:n-1]
	}
	if sequence == last+1 {
		return
	}
	p.gaps = append(p.gaps, sequenceGap{last, sequence})
	if surplus := len(p.gaps) - max(gapsPerTopic/partitions, gapsPerPartition); surplus > 0 {
		p.gaps = p.gaps[surplus:]
	}
}

// Check returns an error if a sequence, which is not above the partition's last, was passed over. The error matches ErrInvalidRecord.
func (p *PassedOver) Check(tp kafka.TopicPartition, sequence int64) error {
	i, _ := slices.BinarySearchFunc(p.gaps, sequence, func(g sequenceGap, s int64) int { return cmp.Compare(g.before, s) })
	if i == len(p.gaps) || sequence <= p.gaps[i].after || sequence == p.gaps[i].before {
		return nil
	}
	return fmt.Errorf("%w: Sequence %d comes too late for %s, where this producer has sent %d before it; "+
		"send a partition's records in the order of their sequences", kafka.ErrInvalidRecord, sequence, tp, p.gaps[i].before)
}
