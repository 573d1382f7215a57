package broker

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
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

// ScanCommitted visits the committed records at the offsets [from, to), until visit returns false. to must not exceed
// the last stable offset. A record may alias the file, and is valid only during its visit.
func (f *LogHandle) ScanCommitted(ctx context.Context, from, to int64, visit func(*batch.Record) bool) error {
	if err := f.p.b.beginCall(); err != nil {
		return err
	}
	defer f.p.b.endCall()
	cur, stable := f.NewCursor(from), f.LastStableOffset()
	defer cur.Close()
	cur.Check = log.CheckAlways
	var (
		aborts       log.AbortFilter
		decompressor batch.Decompressor
		buf          []byte
		r            batch.Record
		spans        [64]batch.Span
	)
	scan := func(b batch.Batch) (stopped bool, err error) {
		defer vfs.Catch(vfs.Arm(), cur.File(), &err)
		if aborted, err := aborts.Aborted(cur, b, stable); aborted || err != nil || b.Control() {
			return false, err
		}
		plain, err := decompressor.Decompress(b, &buf, log.MaxDecompressed)
		it := plain.Iter()
		for err == nil && !it.Done() {
			for i := range it.Spans(spans[:], len(plain)) {
				if spans[i].Decode(&r, plain, 0); r.Offset >= to || r.Offset >= from && !visit(&r) {
					return true, nil
				}
			}
		}
		if err = cmp.Or(err, it.Err()); err != nil {
			err = cur.Unreadable(b, err)
		}
		return false, err
	}
	for stopped := false; !stopped && cur.Offset() < to; {
		b, err := cur.Next(stable)
		if b != nil && err == nil {
			stopped, err = scan(b)
		} else if err == nil && cur.Offset() < to {
			err = fmt.Errorf("%w: offset %d cannot be read yet", kafka.ErrOffsetOutOfRange, cur.Offset())
		}
		if err = cmp.Or(f.ReadError(err), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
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
