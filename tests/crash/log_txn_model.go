package crash

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// txnProducers are the producer ids that write in transactions.
var txnProducers = []int64{2000, 2001, 2002}

// A logTxns writes transactions to a log.
type logTxns struct {
	epochs    [3]int16 // of txnProducers
	sequences [3]int32
	open      [3]bool
}

// append sends a batch of a transaction of producer i.
func (x *logTxns) append(l *log.Log, w *logModel, i int, rs []record) error {
	stamp := batch.Stamp{
		ProducerID: txnProducers[i], ProducerEpoch: x.epochs[i], BaseSequence: x.sequences[i],
		Attributes: batch.AttrTransactional,
	}
	x.sequences[i] += int32(len(rs))
	x.open[i] = true
	return appendTo(l, w, buildAll(rs, stamp), 0)
}

// mark ends the transaction of producer i.
func (x *logTxns) mark(l *log.Log, w *logModel, i int, commit bool) error {
	e := log.TxnEnd{
		ProducerID: txnProducers[i], Epoch: x.epochs[i], MarkerEpoch: x.epochs[i] + 1, Commit: commit,
	}
	x.epochs[i]++
	x.sequences[i], x.open[i] = 0, false
	a, err := l.AppendMarker(e)
	if err != nil || a.Base != w.end() || a.Last != a.Base {
		return fmt.Errorf("D2: the marker at %d got %+v, error %v", w.end(), a, err)
	}
	c := l.NewCursor(a.Base)
	defer c.Close()
	b, err := c.Next(l.EndOffset())
	if err != nil {
		return fmt.Errorf("D2: the marker at %d: %w", a.Base, err)
	}
	m, err := b.Marker()
	if err != nil || m != e.Marker || b.ProducerID() != e.ProducerID || b.ProducerEpoch() != e.MarkerEpoch {
		return fmt.Errorf("D2: the marker at %d is %s, %+v, error %v", a.Base, describe(b), m, err)
	}
	w.Sent = append(w.Sent, bytes.Clone(b))
	w.Written = w.end()
	return nil
}

// aborted derives from the batches the aborted transactions, in marker order, and the last stable offset.
func (w *logModel) aborted() (all []index.AbortedTxn, stable int64) {
	open := map[int64]int64{}
	for _, b := range w.Sent {
		id := b.ProducerID()
		first, is := open[id]
		switch {
		case !b.Transactional():
		case !b.Control() && !is:
			open[id] = b.BaseOffset()
		case b.Control() && is:
			delete(open, id)
			if m, err := b.Marker(); err == nil && !m.Commit {
				all = append(all, index.AbortedTxn{ProducerID: id, FirstOffset: first, LastOffset: b.LastOffset()})
			}
		}
	}
	stable = int64(math.MaxInt64)
	for _, first := range open {
		stable = min(stable, first)
	}
	return all, min(stable, w.end())
}

// probeAborted checks the aborted transactions of a random range. (B2)
func (w *logModel) probeAborted(l *log.Log, r *rand.Rand) error {
	all, stable := w.aborted()
	if is := l.LastStableOffset(); is != stable {
		return fmt.Errorf("B2: the last stable offset is %d, it was %d", is, stable)
	}
	from := r.Int64N(stable + 1)
	upTo := from + r.Int64N(stable-from+1)
	got, err := l.Aborted(nil, from, upTo)
	if err != nil {
		return fmt.Errorf("B2: aborted from %d to %d: %w", from, upTo, err)
	}
	i := 0
	for _, t := range all {
		if t.LastOffset < from || t.FirstOffset >= upTo {
			continue
		}
		if i == len(got) {
			return fmt.Errorf("B2: aborted from %d to %d are %+v, without %+v", from, upTo, got, t)
		}
		t.LastStableOffset = got[i].LastStableOffset
		if got[i] != t {
			return fmt.Errorf("B2: aborted from %d to %d are %+v, number %d has to be %+v", from, upTo, got, i, t)
		}
		i++
	}
	if i < len(got) {
		return fmt.Errorf("B2: aborted from %d to %d are %+v, %d too many", from, upTo, got, len(got)-i)
	}
	return nil
}
