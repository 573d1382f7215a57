package broker

import (
	"context"

	"github.com/runnelmq/runnel/internal/meta"
)

// storedState returns kafka.ErrLocked in a read-only broker whose copy of the metadata may be out of date.
func (p *Partition) storedState() (meta.Partition, error) {
	if err := p.b.beginCall(); err != nil {
		return meta.Partition{}, err
	}
	defer p.b.endCall()
	if err := p.b.checkUnchanged(); err != nil {
		return meta.Partition{}, err
	}
	return p.b.meta.Partition(p.id)
}

// CleanerPoint returns the offset up to which the partition has been compacted.
func (p *Partition) CleanerPoint() (int64, error) {
	st, err := p.storedState()
	return st.Cleaned, err
}

// Cleans reports whether retention and compaction run.
func (b *Broker) Cleans() bool { return !b.o.ReadOnly && b.o.Clean.Interval != NoCleaning }

// SyncStable returns an offset below which all records are durable and all transactions decided. Unless the broker is
// read-only, it syncs up to the last stable offset.
func (f *LogHandle) SyncStable(ctx context.Context) (int64, error) {
	stable := f.LastStableOffset()
	if !f.p.b.o.ReadOnly {
		return stable, f.WaitDurable(ctx, stable)
	}
	st, err := f.p.storedState()
	if st.Dirty {
		stable = min(stable, st.RecoveryPoint)
	}
	return stable, err
}

// LastSequences returns the last sequence of each named producer that has one in the partition. It fences none.
func (p *Partition) LastSequences() (map[string]int64, error) {
	if err := p.b.beginWriteCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	f, err := p.ensureOpen()
	if err != nil {
		return nil, err
	}
	names, err := p.b.meta.Names()
	if err != nil {
		return nil, err
	}
	last := map[string]int64{}
	for _, n := range names {
		st, err := p.readState(f, n.Name, n.ProducerID, nil)
		if err != nil {
			return nil, f.explainClosed(err)
		}
		if st.last > 0 {
			last[n.Name] = st.last
		}
	}
	return last, nil
}
