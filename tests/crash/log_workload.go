package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// LogWorkload runs one log without an engine. It takes images after every operation of the disk and the checkpoints.
func LogWorkload(h *history) error { return (&logHistory{history: h, r: random(h.seed, 0)}).run() }

// A logHistory is one run of LogWorkload.
type logHistory struct {
	*history
	r     *rand.Rand
	shape shape

	disk  *vfs.Sim
	st    *store
	log   *log.Log
	epoch int32
	want  logModel
	step  string

	images bool // take images after each operation
	inside bool // an append inside a sync is running
	nested bool // append during the next sync

	err error
}

func (h *logHistory) run() error {
	r := h.r
	h.shape = shape{SegmentBytes: int64(between(r, 2, 16)) << 10, IndexInterval: int64(between(r, 0, 4)) << 9}
	if h.shape.Clean = chance(r, 0.5); !h.shape.Clean && chance(r, 0.4) {
		h.shape.SegmentBytes = 1 << 30
	}
	if chance(r, 0.2) {
		h.shape.IndexBytes = 8 * between(r, 3, 20)
	}
	h.disk = newDisk(r.Uint64())
	h.disk.SetWriteBack([]float64{0, 0, 0.05, 0.4}[r.IntN(4)])
	if err := errors.Join(h.disk.Mkdir(root), h.disk.SyncDir(".")); err != nil {
		return err
	}
	h.st = &store{}
	defer func() {
		if h.log != nil {
			h.images = false
			h.log.Abandon()
		}
	}()
	return h.runSteps()
}

func (h *logHistory) done() bool { return h.err != nil || h.cutsLeft() == 0 }

func (h *logHistory) runSteps() error {
	if err := h.open(); err != nil {
		return err
	}
	steps := between(h.r, 5, 80)
	size := between(h.r, 8, 160) << 10
	for range steps {
		bytes := 0
		for _, b := range h.want.Sent {
			bytes += len(b)
		}
		if h.done() || bytes > size {
			break
		}
		if err := h.act(); err != nil {
			return fmt.Errorf("%s: %w", h.step, err)
		}
		h.want.markDurable(h.log.DurableEnd())
	}
	return h.err
}

// open opens the log on what the disk and the store hold now.
func (h *logHistory) open() error {
	h.stats.Opens++
	h.disk.OnOp(func(op vfs.Op) { h.onOp(op.String()) })
	h.st.reached = h.onOp
	h.st.claimed = h.want.markDurable
	m := h.st.now()
	if m.Dirty {
		m.Epoch++
	}
	h.epoch = m.Epoch
	h.images = true
	var err error
	h.log, err = log.Open(h.shape.options(syncFS{h.disk, h.appendDuringSync}, h.st, m))
	if err != nil {
		h.log = nil
		return fmt.Errorf("open (%+v): %w", m, err)
	}
	n, err := h.want.verify(h.log, h.want.Written, h.want.end())
	if err == nil {
		err = checkFiles(h.disk, partitionDir(0), h.want.Start)
	}
	if err != nil {
		return err
	}
	// In place: the store's claimed refers to h.want.
	h.want = h.want.truncated(n)
	h.want.markDurable(h.log.DurableEnd())
	return nil
}

// onOp takes and checks images. The disk waits meanwhile.
func (h *logHistory) onOp(op string) {
	n := h.ops.Add(1)
	if !h.images || h.done() {
		return
	}
	place := fmt.Sprintf("%s: operation %d, %s", h.step, n, op)
	h.checkCrash(place, []float64{0, 1, keepRandom, keepRandom}[h.r.IntN(4)])
	if chance(h.r, 0.3) {
		h.checkCrash(place, keepKilled)
	}
	if n <= firstOps {
		// These operations happen only once for each partition.
		for range 3 {
			h.checkCrash(place, drawKeep(h.r))
		}
	}
}

// firstOps is roughly the number of operations that create a partition and its first segment.
const firstOps = 20

func (h *logHistory) checkCrash(place string, keep float64) {
	if h.err != nil {
		return
	}
	h.err = h.checkImages(newLogImage(h.disk, h.st, &h.want, h.shape, keep, h.r, 0, place))
}

// appendDuringSync appends a batch during a sync, which therefore does not cover it.
func (h *logHistory) appendDuringSync(string, bool) {
	if !h.nested || h.inside || !chance(h.r, 0.5) {
		return
	}
	b := h.batch()
	if !h.fits(len(b)) {
		return // it would roll, and wait for the sync that is running
	}
	h.inside = true
	step := h.step
	h.step += ", append while it syncs"
	if err := h.append(b); err != nil && h.err == nil {
		h.err = fmt.Errorf("%s: %w", h.step, err)
	}
	h.step, h.inside = step, false
}

// fits reports whether a batch of this size leaves the active segment with room to spare.
func (h *logHistory) fits(size int) bool {
	if h.shape.IndexBytes > 0 {
		return false
	}
	base := activeBase(h.disk, partitionDir(0))
	for i := len(h.want.Sent) - 1; i >= 0 && h.want.Sent[i].BaseOffset() >= base; i-- {
		size += len(h.want.Sent[i])
	}
	return base >= 0 && int64(size) < h.shape.SegmentBytes
}

// act performs the next random action.
func (h *logHistory) act() error {
	r := h.r
	ctx := context.Background()
	if h.shape.Clean && chance(r, 0.25) {
		h.step = "tidy"
		return h.cleanUp()
	}
	switch n := r.IntN(100); {
	case n < 55:
		h.step = "append"
		return h.append(h.batch())
	case n < 70:
		upto := h.want.Written
		if chance(r, 0.3) && upto > 0 {
			upto = 1 + r.Int64N(upto)
		}
		h.step = "wait"
		h.nested = true
		err := h.log.WaitDurable(ctx, upto)
		h.nested = false
		if err != nil {
			return err
		}
		h.want.markDurable(upto)
	case n < 75:
		h.step = "flush"
		h.nested = true
		upto := h.want.Written
		err := h.log.Flush(ctx)
		h.nested = false
		if err != nil {
			return err
		}
		h.want.markDurable(upto)
	case n < 82:
		h.step = "retry"
		return h.retry()
	case n < 86:
		h.step = "fencing"
		return h.want.checkProducers(h.log, producerIDs)
	case n < 91:
		h.step = "close and open"
		end, err := h.log.Close()
		if err != nil || end != h.want.Written {
			return fmt.Errorf("A2: closed at %d of %d, error %v", end, h.want.Written, err)
		}
		h.log = nil
		h.want.markDurable(end)
		if err := h.st.closed(end, chance(r, 0.5)); err != nil {
			return err
		}
		return h.open()
	case n < 96:
		h.step = "kill and open"
		return h.crashAndOpen(keepKilled)
	default:
		h.step = "power cut and open"
		return h.crashAndOpen(keepRandom)
	}
	return nil
}

// cleanUp trims, applies retention or compacts.
func (h *logHistory) cleanUp() error {
	h.stats.Cleanups++
	if err := h.want.cleanUp(h.log, h.r, activeBase(h.disk, partitionDir(0))); err != nil {
		return err
	}
	// If the log start moved past the active segment, the next retention pass removes that segment.
	return checkFiles(h.disk, partitionDir(0), 0)
}

// crashAndOpen kills the process or cuts the power, and continues with what is left.
func (h *logHistory) crashAndOpen(keep float64) error {
	h.images = false
	im := newLogImage(h.disk, h.st, &h.want, h.shape, keep, h.r, 0, h.step)
	h.log.Abandon()
	h.log = nil
	h.disk = im.disk
	h.disk.SetWriteBack([]float64{0, 0, 0.05, 0.4}[h.r.IntN(4)])
	h.st = &store{Durable: im.Want.(*logState).Marks}
	if im.Cut {
		h.want.Written = h.want.Synced
	}
	return h.open()
}

// append appends a batch and takes images after each of its operations.
func (h *logHistory) append(b batch.Batch) error {
	h.stats.Batches++
	h.stats.Bytes += len(b)
	return appendTo(h.log, &h.want, b, h.epoch)
}

// batch returns a random batch, with or without a producer id.
func (h *logHistory) batch() batch.Batch {
	return h.want.next(h.r, 0, 100, 600, 600, 2000, 6000)
}

// retry sends one of the last batches of a producer again.
func (h *logHistory) retry() error {
	p := h.want.producerState(producerIDs[h.r.IntN(len(producerIDs))])
	if p == nil {
		return nil
	}
	b := p.last[max(0, len(p.last)-between(h.r, 1, remembered))]
	if b.LastOffset() < h.want.Start {
		return nil // the log may have dropped its state
	}
	a, err := h.log.Append(asSent(b))
	if err != nil || !a.Duplicate || a.Base != b.BaseOffset() || a.Last != b.LastOffset() {
		return fmt.Errorf("C1: the retry of %s was answered %+v, error %v", describe(b), a, err)
	}
	return nil
}
