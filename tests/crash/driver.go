package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A driverModel is the model W of a workload that runs on a whole engine.
type driverModel[W any] interface {
	*W
	imageModel
	// clone returns an independent copy.
	clone() W
	// merge combines what was acknowledged before an image was taken (the receiver) with what had been requested once it
	// was complete (after).
	merge(after *W) W
	// verify compares eng with the model, and reduces the model to what it finds. cut is true after a power cut.
	verify(ctx context.Context, eng *stream.Engine, cut bool) error
}

// A driver runs an engine on a simulated disk, keeps its model and takes images. One goroutine calls it. The engine's
// own goroutines write concurrently, so a seed repeats the calls but not always the order of disk operations. The
// image of a failure repeats exactly.
type driver[W any, M driverModel[W]] struct {
	*history
	r     *rand.Rand
	shape engineShape
	disk  *vfs.Sim
	depth int       // of the images that it takes
	keeps []float64 // one image is taken for each; nil means a single random one

	failing bool // operations of the disk may fail, and partitions with them

	eng *stream.Engine // nil while closed
	ev  *events

	// mu guards what the engine's goroutines use in onOp. The disk's lock is taken first.
	mu struct {
		sync.Mutex
		want   W
		step   string
		r      *rand.Rand // for images
		rate   float64    // share of operations that are followed by images
		images []*image   // not checked yet
	}
}

// update changes the model.
func (d *driver[W, M]) update(f func(w *W)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f(&d.mu.want)
}

// model returns a copy of the model.
func (d *driver[W, M]) model() W {
	d.mu.Lock()
	defer d.mu.Unlock()
	return M(&d.mu.want).clone()
}

func (d *driver[W, M]) setStep(step string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.step = step
}

func (d *driver[W, M]) setRate(rate float64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.rate = rate
}

// openEngine opens the engine on the current disk.
func (d *driver[W, M]) openEngine() (err error) {
	d.stats.Opens++
	disk := d.disk
	disk.OnOp(func(op vfs.Op) { d.onOp(disk, op) })
	if d.eng, d.ev, err = d.shape.open(disk, d.failing); err != nil {
		return fmt.Errorf("A1/A2: open: %w", err)
	}
	return nil
}

// verifyEngine compares the engine with the model.
func (d *driver[W, M]) verifyEngine() error {
	w := d.model() // a copy, because verify changes it while images are being taken
	if err := M(&w).verify(context.Background(), d.eng, false); err != nil {
		return err
	}
	d.update(func(old *W) { *old = w })
	return nil
}

// closeEngine closes the engine if it is open. Its error includes the events that must not happen.
func (d *driver[W, M]) closeEngine() error {
	if d.eng == nil {
		return nil
	}
	err := d.eng.Close()
	if err != nil {
		err = fmt.Errorf("F1: close: %w", err)
	}
	d.eng = nil
	d.ev.count(d.stats)
	return errors.Join(err, d.ev.err())
}

// onOp takes images. It runs in the goroutine that has just changed the disk, and the disk waits for it.
func (d *driver[W, M]) onOp(disk *vfs.Sim, op vfs.Op) {
	d.mu.Lock()
	r := d.mu.r
	due := chance(r, d.mu.rate)
	place := fmt.Sprintf("%s: operation %d, %v", d.mu.step, d.ops.Add(1), op)
	d.mu.Unlock()
	if !due {
		return
	}
	keeps := d.keeps
	if keeps == nil {
		keeps = []float64{drawKeep(r)}
	}
	for _, keep := range keeps {
		im := newEngineImage[W, M](disk, d.model, d.shape, keep, r, d.depth, place)
		d.mu.Lock()
		d.mu.images = append(d.mu.images, im)
		d.mu.Unlock()
	}
}

// newEngineImage takes an image of a running engine. It calls want before and after it copies the disk.
func newEngineImage[W any, M driverModel[W]](
	disk *vfs.Sim, want func() W, s engineShape, keep float64, r *rand.Rand, depth int, place string,
) *image {
	before := want()
	im := newImage(disk, keep, r, depth, place)
	after := want()
	merged := M(&before).merge(&after)
	im.Shape, im.Want = s, M(&merged)
	return im
}

// checkPending checks the engine's events and the images taken since the last call.
func (d *driver[W, M]) checkPending() error {
	d.mu.Lock()
	ims := d.mu.images
	d.mu.images = nil
	d.mu.Unlock()
	return errors.Join(d.ev.err(), d.checkImages(ims[:min(len(ims), d.cutsLeft())]...))
}

// crash replaces the disk and the model with an image. It leaves the engine closed and the rate at 0.
func (d *driver[W, M]) crash(keep float64) error {
	d.setRate(0)
	im := newEngineImage[W, M](d.disk, d.model, d.shape, keep, d.r, d.depth, d.mu.step)
	if err := errors.Join(d.closeEngine(), d.checkPending()); err != nil {
		return err
	}
	d.continueOn(im)
	return nil
}

// continueOn replaces the disk and the model with those of an image.
func (d *driver[W, M]) continueOn(im *image) {
	d.disk = im.disk
	d.update(func(w *W) { *w = *im.Want.(M) })
}

// An engineShape holds the random settings of a history.
type engineShape struct {
	SyncInterval, CleanInterval time.Duration
	SyncBytes, CleanMemory      int64
}

// events collects what the engine must not report after a mere crash.
type events struct {
	mu struct {
		sync.Mutex
		bad              []error
		removals, passes int64
	}
}

// count adds what retention and compaction have done.
func (e *events) count(s *CampaignStats) {
	e.mu.Lock()
	defer e.mu.Unlock()
	s.Removals += e.mu.removals
	s.Passes += e.mu.passes
}

func (e *events) add(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.bad = append(e.mu.bad, err)
}

func (e *events) err() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return errors.Join(e.mu.bad...)
}

// open opens an engine. With failing, its partitions may fail.
func (s *engineShape) open(disk *vfs.Sim, failing bool) (*stream.Engine, *events, error) {
	ev := &events{}
	eng, err := stream.Open(engineDir, internals.OnFS(disk, stream.Options{
		SyncInterval: s.SyncInterval, SyncBytes: s.SyncBytes, MinFree: -1,
		CleanInterval: s.CleanInterval, CleanMemory: s.CleanMemory, CleanRate: -1,
		Events: stream.Events{
			PartitionState: func(tp stream.TopicPartition, s stream.PartitionState, err error) {
				if !failing || s == stream.PartitionDamaged {
					ev.add(fmt.Errorf("A1/A2: partition %v is %v: %w", tp, s, err))
				}
			},
			StrayDirectory: func(from, to string) { ev.add(fmt.Errorf("A10: directory %s is a stray, now %s", from, to)) },
			OffsetClamped: func(group string, tp stream.TopicPartition, from, to int64) {
				ev.add(fmt.Errorf("E3: offset of %s in %v clamped from %d to %d", group, tp, from, to))
			},
			Expired: func(stream.TopicPartition, int, int64, int64) {
				ev.mu.Lock()
				defer ev.mu.Unlock()
				ev.mu.removals++
			},
			Compacted: func(stream.TopicPartition, int64, int64, int64, int64) {
				ev.mu.Lock()
				defer ev.mu.Unlock()
				ev.mu.passes++
			},
			Corrupt: func(err *stream.CorruptError) { ev.add(fmt.Errorf("A10/A12: %w", err)) },
			Quarantined: func(tp stream.TopicPartition, file, _ string, reason error) {
				ev.add(fmt.Errorf("A10/A12: %s of %v cannot be used: %w", file, tp, reason))
			},
		},
	}))
	return eng, ev, err
}
