package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// An engineHistory is one run of EngineWorkload.
type engineHistory struct {
	driver[engineModel, *engineModel]
	topics int // created so far
	client *engineClient
}

// EngineWorkload runs a whole engine with its metadata store: topics, producers, consumers and the cleaner.
func EngineWorkload(base *history) (err error) {
	h := newEngineHistory(base, random(base.seed, 2))
	defer func() { err = errors.Join(err, h.closeEngine()) }()
	rate := []float64{0.1, 0.3, 1}[h.r.IntN(3)]
	if err := h.open(rate); err != nil {
		return err
	}
	for range between(h.r, 20, 150) {
		if h.cutsLeft() == 0 {
			break
		}
		if err := h.act(rate); err != nil {
			return fmt.Errorf("%s: %w", h.mu.step, err)
		}
		if err := h.checkPending(); err != nil {
			return fmt.Errorf("%s: %w", h.mu.step, err)
		}
	}
	return nil
}

// newEngineHistory starts a history on an empty disk.
func newEngineHistory(base *history, r *rand.Rand) *engineHistory {
	h := &engineHistory{}
	h.history, h.r = base, r
	h.mu.r = random(h.r.Uint64(), 3)
	h.mu.want.Topics = map[string]topicModel{}
	h.shape = engineShape{
		SyncInterval:  []time.Duration{0, time.Millisecond}[h.r.IntN(2)],
		SyncBytes:     []int64{0, 4 << 10}[h.r.IntN(2)],
		CleanInterval: []time.Duration{0, time.Millisecond, 20 * time.Millisecond}[h.r.IntN(3)],
		CleanMemory:   []int64{0, 24 * 8}[h.r.IntN(2)],
	}
	h.disk = newDisk(h.r.Uint64())
	return h
}

// open opens the engine on the disk and checks it.
func (h *engineHistory) open(rate float64) error {
	h.disk.SetWriteBack([]float64{0, 0, 0.05, 0.3}[h.r.IntN(4)])
	h.setRate(rate)
	if err := h.openEngine(); err != nil {
		return err
	}
	h.client = &engineClient{eng: h.eng, names: map[string]stream.Producer{}}
	return h.verifyEngine()
}

func (h *engineHistory) act(rate float64) error {
	ctx := context.Background()
	r := h.r
	w := h.model() // only the driver changes it
	tps := w.partitions()
	n := r.IntN(100)
	switch {
	case len(w.Topics) == 0 || n < 4 && len(w.Topics) < 3:
		h.setStep("create topic")
		return h.create(ctx, &w)
	case n < 5:
		h.setStep("delete topic")
		return h.delete(ctx, &w)
	case n < 6:
		h.setStep("delete topic and make it again")
		return h.recreate(ctx, &w)
	case n < 8:
		h.setStep("add partitions")
		return h.grow(ctx, &w)
	case n < 11:
		h.setStep("alter topic")
		return h.alter(ctx, &w)
	case n < 15:
		h.setStep("delete records")
		return h.trim(ctx, tps)
	case n < 16:
		h.setStep("start offsets")
		return h.checkStartOffsets(ctx, tps)
	case n < 32:
		h.setStep("produce")
		return h.produce(ctx, tps[r.IntN(len(tps))])
	case n < 45:
		h.setStep("produce all")
		return h.produceAll(ctx, tps)
	case n < 55:
		h.setStep("produce async")
		return h.produceAsync(ctx, tps)
	case n < 75:
		h.setStep("produce by name")
		return h.produceNamed(ctx, tps[r.IntN(len(tps))])
	case n < 90:
		h.setStep("consume")
		return h.consume(ctx, tps)
	case n < 94:
		h.setStep("close and open")
		return h.reopen(rate)
	case n < 97:
		h.setStep("kill and open")
		return h.crashAndOpen(keepKilled, rate)
	default:
		h.setStep("power cut and open")
		return h.crashAndOpen(keepRandom, rate)
	}
}

// reopen closes the engine cleanly and opens it again.
func (h *engineHistory) reopen(rate float64) error {
	h.update(func(w *engineModel) { w.Used = false }) // a crash while it closes may come after the clean mark
	if err := h.closeEngine(); err != nil {
		return err
	}
	h.update((*engineModel).closed)
	return h.open(rate)
}

func (h *engineHistory) partitions() []stream.TopicPartition {
	w := h.model()
	return w.partitions()
}

// crashAndOpen crashes the engine and opens it on what is left.
func (h *engineHistory) crashAndOpen(keep, rate float64) error {
	if err := h.crash(keep); err != nil {
		return err
	}
	if keep != keepKilled {
		h.update(func(w *engineModel) {
			for _, tp := range w.partitions() {
				w.part(tp).Written = w.part(tp).Synced
			}
		})
	}
	return h.open(rate)
}
