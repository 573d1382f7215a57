package log

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Backlog's count and first timestamp match the records that a reader gets between two offsets. Markers and compaction
// holes do not count, nor do aborted records when reading committed. (B2)
func TestBacklogOfTransactionsAsAModel(t *testing.T) {
	n := max(txnHistories()/4, 20)
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		h := newTxnRun(t, rand.New(rand.NewPCG(r.Uint64(), 11)))
		if err := h.behind(); err != nil {
			t.Fatalf("log %d from seed %d: %s: %v", i, s, h.step, err)
		}
	}
}

func (h *txnRun) behind() error {
	if err := h.open(); err != nil {
		return err
	}
	defer func() { h.abandon() }()
	for range 2 {
		for range h.r.IntN(30) {
			if err := h.write(); err != nil {
				return err
			}
		}
		if h.r.IntN(3) == 0 {
			if err := h.trim(); err != nil {
				return err
			}
		}
		if h.r.IntN(2) == 0 {
			if _, _, err := h.compact(false); err != nil {
				return err
			}
			// The cleaner point need not be durable. If it is lost, holes count as records until the next pass.
			if err := h.marks.write(true, func(*checkpoints) error { return nil }); err != nil {
				return err
			}
		}
		if err := h.checkBehind(); err != nil {
			return err
		}
		if err := h.reopen(); err != nil {
			return err
		}
		if err := h.checkBehind(); err != nil {
			return err
		}
	}
	return nil
}

func (h *txnRun) checkBehind() error {
	k := h.m.known()
	start := h.l.StartOffset()
	have, _, err := h.contents(start)
	if err != nil {
		return err
	}
	for i := range 12 {
		only := i%2 == 0
		end := h.l.EndOffset()
		if only {
			end = h.l.LastStableOffset()
		}
		if end < start {
			continue
		}
		from := start + h.r.Int64N(end-start+1)
		to := from + h.r.Int64N(end-from+1)
		var want, oldest int64 = 0, kafka.NoTimestamp
		for j := range h.m.all {
			w := &h.m.all[j]
			for o := max(from, w.base); o <= w.last && o < to; o++ {
				if rec, there := have[o]; there && (!only || k.decided(w)) {
					if want++; want == 1 {
						oldest = rec.ts
					}
				}
			}
		}
		if n, ts, err := h.l.Backlog(from, to, only); n != want || ts != oldest || err != nil {
			return fmt.Errorf("B2: from %d to %d (committed only: %t) there are %d records from %d on, want %d from %d on, %w", from, to, only, n, ts, want, oldest, err)
		}
	}
	return nil
}
