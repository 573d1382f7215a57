package stats

import (
	"cmp"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// HoldEnds samples the times at which the held jobs of a partition became ready, which no job stores. The oldest sample comes
// first.
type HoldEnds []holdEnd

type holdEnd struct {
	number int64 // jobtable.Job.ReadyBatch
	due    int64 // wall clock in ms
}

// before returns the time of the last sample at or before the ready batch with that number, or kafka.NoTimestamp.
func (h HoldEnds) before(number int64) int64 {
	if n := h.countUpTo(number); n > 0 {
		return h[n-1].due
	}
	return kafka.NoTimestamp
}

func (h HoldEnds) countUpTo(number int64) int {
	n, _ := slices.BinarySearchFunc(h, number+1, func(b holdEnd, number int64) int {
		return cmp.Compare(b.number, number)
	})
	return n
}

// Note takes a sample if one is due, and drops the samples that no ready job needs. Call it when a held job has become ready. number
// identifies the last batch of ready jobs, or is 0, and due is when the first job of that batch was due.
func (h *HoldEnds) Note(p *ledger.Partition, number, due int64) {
	samples := *h
	if first, ok, _ := p.Table.FirstEntry(jobtable.Ready.Index()); ok { // after an error, the next call drops them
		samples = samples[max(samples.countUpTo(first.At)-1, 0):]
	}
	// With n samples, the next comes n seconds after the last. So a wait of a day takes only some hundred of them.
	n := len(samples)
	isDue := n == 0 || due-samples[n-1].due >= int64(n)*1000
	if isDue && number != 0 {
		samples = append(samples, holdEnd{number, due})
	}
	*h = samples
}
