package processor

import (
	"runtime"
	"slices"
	"sync/atomic"
)

// This file lets another core decode the records of a backlog while the loop handles them. The loop never waits for that.

const (
	// headStart is how many records of a poll the loop decodes by itself, while the other goroutine starts.
	headStart = 64
	// maxAheadBytes is how many bytes of records may wait in decoded form.
	maxAheadBytes = 8 << 20
)

// prepared hands the result of Input.Prepare to the loop. The first of the two to arrive sets hasArrived.
type prepared struct {
	decoded    Decoded
	hasArrived atomic.Bool
	isTaken    bool // only the loop uses it
}

// take returns the result, or nil if there is none yet, or it has been taken.
func (p *prepared) take() Decoded {
	if p.isTaken {
		return nil
	}
	p.isTaken = true
	if !p.hasArrived.Swap(true) {
		return nil
	}
	decoded := p.decoded
	p.decoded = nil
	return decoded
}

// decodeAhead starts to prepare the records of a poll, if that is worth a goroutine.
func (f *fetcher) decodeAhead(records []record) {
	budget := f.host.source.Budget
	hasSpareCore := budget.Share(runtime.GOMAXPROCS(0)) > 1
	if len(records) < 2*headStart || f.inputs.bytes > budget.Share(maxAheadBytes) || !hasSpareCore {
		return
	}
	if !slices.ContainsFunc(f.inputs.partitions, func(p *partition) bool { return p.input.Prepare != nil }) {
		return
	}
	f.decoding.Go(func() {
		for i := headStart; i < len(records); i++ {
			r := &records[i]
			prepare := r.partition.input.Prepare
			if prepare == nil || r.prepared.hasArrived.Load() {
				continue
			}
			r.prepared.decoded = prepare(r.Record)
			if r.prepared.hasArrived.Swap(true) { // the loop has caught up, and both would decode each record
				i += headStart
			}
		}
	})
}
