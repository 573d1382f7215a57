package owner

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
	budget := f.host.Source.Budget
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
			if r.partition.input.Prepare == nil || r.prepared.hasArrived.Load() {
				continue
			}
			r.prepared.decoded = r.prepare()
			if r.prepared.hasArrived.Swap(true) { // the loop has caught up, and both would decode each record
				i += headStart
			}
		}
	})
}

// prepare returns nil after a panic. The loop then decodes the record, and treats its own panic as bad input.
func (r *record) prepare() Decoded {
	defer func() { _ = recover() }()
	return r.partition.input.Prepare(r.Record)
}
