package broker

import (
	"slices"

	"github.com/runnelmq/runnel/log"
)

// Fetch reads stored batches for a Kafka client; see log.Log.Fetch. It ignores r.Borrow while too many files are open.
func (f *LogHandle) Fetch(r log.FetchRequest) (log.Fetched, error) {
	r.Borrow = r.Borrow && !f.AtFileLimit()
	got, err := f.l.Fetch(r)
	return got, f.ReadError(err)
}

// leaderEpoch is the leader epoch of the partition's next batch. It never falls, and does not open the log.
func (p *Partition) leaderEpoch() int32 {
	if f := p.handle.Load(); f != nil {
		return f.epoch
	}
	p.mu.Lock() // a running open may have taken an older epoch than the broker's
	defer p.mu.Unlock()
	if f := p.handle.Load(); f != nil {
		return f.epoch
	}
	return p.b.Epoch()
}

// allEpochStarts returns f.epochStarts together with the stored epoch starts of earlier runs that have appended, in no order.
func (f *LogHandle) allEpochStarts() ([]epochStart, error) {
	b := f.p.b
	if err := b.beginCall(); err != nil {
		return nil, err
	}
	defer b.endCall()
	stored, err := b.meta.Epochs(f.p.id)
	all := slices.Clone(f.epochStarts)
	for _, e := range stored {
		all = append(all, epochStart{e.Epoch, e.Start})
	}
	return all, err
}

// EpochEnd returns the offset at which the records of a leader epoch end. A reader beyond it has seen records that are
// lost.
func (f *LogHandle) EpochEnd(epoch int32) (int64, error) {
	all, err := f.allEpochStarts()
	// A read-only log begins no epoch, and grows with its writer's.
	later := slices.DeleteFunc(all, func(e epochStart) bool { return e.epoch <= epoch || e.epoch == anyEpoch })
	if f.p.b.o.ReadOnly {
		f.refreshNow()
	}
	return min(minOffset(later), f.EndOffset()), err
}

// EpochAt returns the leader epoch of an offset, -1 if it is unknown.
func (f *LogHandle) EpochAt(offset int64) int32 {
	if offset >= f.epochStarts[len(f.epochStarts)-1].offset {
		return f.epoch
	}
	epoch := int32(-1)
	if all, err := f.allEpochStarts(); err == nil {
		for _, e := range all {
			if e.offset <= offset {
				epoch = max(epoch, e.epoch)
			}
		}
	}
	return epoch
}
