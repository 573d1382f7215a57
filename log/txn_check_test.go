package log

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/index"
)

// check holds the log against the model.
func (h *txnRun) check() error {
	k := h.m.known()
	if err := h.checkState(k); err != nil {
		return err
	}
	start, stable := h.l.StartOffset(), h.stable
	if stable <= start {
		return nil
	}
	if h.r.IntN(3) == 0 {
		if err := h.readOn(k); err != nil {
			return err
		}
	}
	for range 3 {
		from := start + h.r.Int64N(stable-start)
		upTo := from + 1 + h.r.Int64N(stable-from)
		if h.r.IntN(3) == 0 {
			upTo = stable
		}
		if err := h.checkRange(k, from, upTo); err != nil {
			return err
		}
	}
	return nil
}

// checkState holds what the log says without being read against the model.
func (h *txnRun) checkState(k *txnKnown) error {
	stable := h.l.LastStableOffset()
	if want := k.firstOpen(h.m.end()); stable != want || stable < h.stable {
		return fmt.Errorf("B2: the last stable offset is %d, want %d, it was %d", stable, want, h.stable)
	}
	h.stable = stable
	if open := h.l.OpenTxns(); !slices.Equal(open, k.open) {
		return fmt.Errorf("B2: open are %+v, want %+v", open, k.open)
	}
	return h.checkProducers(k)
}

// readOn lets the reader go on.
func (h *txnRun) readOn(k *txnKnown) error {
	r := &h.reader
	if start := h.l.StartOffset(); r.c.Offset() < start || h.r.IntN(20) == 0 {
		r.c.MoveTo(start)
	}
	from, upTo := r.c.Offset(), h.stable
	if from >= upTo {
		return nil
	}
	if upTo = from + 1 + h.r.Int64N(upTo-from); h.r.IntN(2) == 0 {
		upTo = h.stable
	}
	got, err := readBy(r.c, &r.d, upTo)
	if err != nil {
		return err
	}
	if want := h.m.committed(k, from, r.c.Offset()); !sameCommitted(got, want) {
		return fmt.Errorf("B2: a reader who went on from %d to %d got %v, want %v", from, upTo, got, want)
	}
	return nil
}

func (h *txnRun) checkRange(k *txnKnown, from, upTo int64) error {
	aborted, err := h.l.Aborted([]index.AbortedTxn{{ProducerID: 99}}, from, upTo)
	if err != nil {
		return err
	}
	if want := k.abortedIn(from, upTo); aborted[0].ProducerID != 99 || !slices.Equal(aborted[1:], want) {
		return fmt.Errorf("B2: aborted from %d to %d are %+v, want %+v", from, upTo, aborted[1:], want)
	}
	got, err := readCommitted(h.l, from, upTo)
	if err != nil {
		return err
	}
	if want := h.m.committed(k, from, upTo); !sameCommitted(got, want) {
		return fmt.Errorf("B2: committed from %d to %d are %v, want %v", from, upTo, got, want)
	}
	return nil
}

func (h *txnRun) checkProducers(k *txnKnown) error {
	got := h.l.Producers()
	if len(got) != len(k.producers) {
		return fmt.Errorf("C3: producers are %+v, want %+v", got, k.producers)
	}
	for i, p := range got {
		want := k.producers[p.ProducerID]
		if p != want || i > 0 && got[i-1].ProducerID >= p.ProducerID {
			return fmt.Errorf("C3: producer %+v, want %+v", p, want)
		}
	}
	return nil
}
