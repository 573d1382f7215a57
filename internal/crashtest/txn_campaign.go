package crashtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A TxnCampaign runs scripts of transactions on a whole engine, and cuts its disk after every operation of every
// script: with all, half and none of what was not synced kept. What repeats of a seed is as with EngineCampaign.
type TxnCampaign struct {
	Seed   uint64  // of the first script; the next ones count up
	Seeds  int     // how many scripts
	Share  float64 // of operations after which the disk is cut: 1 is all of them
	Images string  // directory for the image of a failure; "": the system's
}

// TxnStats says what a campaign has done.
type TxnStats struct {
	Scripts, Ops, Cuts, Lives    int
	Txns, Commits, Moved, Undone int // begun, acknowledged, with offsets, and not committed
}

// Run returns after the wanted number of scripts, or with a *Failure.
func (c TxnCampaign) Run() (TxnStats, error) {
	var s TxnStats
	for i := range c.Seeds {
		seed := c.Seed + uint64(i)
		x := &txnRun{stats: &s, r: random(seed, 60), keeps: []float64{0, 0.5, 1}}
		x.mu.r, x.mu.rate = random(seed, 61), c.Share
		err := contain(x.script)
		s.Scripts++
		s.Ops += x.mu.ops
		if err == nil {
			continue
		}
		f := where(fmt.Sprintf("script of %d operations", x.mu.ops), seed, err)
		if x.failed != nil {
			name, err := x.failed.save(c.Images)
			f.Image = name
			if err != nil {
				f.Image = "not written: " + err.Error()
			}
		}
		return s, f
	}
	return s, nil
}

const (
	txnGroup = "g" // of consumers that are assigned
	txnLoop  = "p" // of Process
)

var (
	txnGroups = []string{txnGroup, txnLoop}
	txnNames  = []string{"first", "second"} // transactional ids
	txnParts  = []stream.TopicPartition{{Topic: "a"}, {Topic: "a", Partition: 1}, {Topic: "b"}}
)

// A txnRun is an engine that is driven by one goroutine: a script, or what is done with an image.
type txnRun struct {
	stats *TxnStats // nil: of an image
	r     *rand.Rand
	disk  *vfs.Sim
	shape engineShape
	depth int
	keeps []float64 // of the images that are taken at one moment; below 0 it is drawn

	eng  *stream.Engine
	ev   *events
	ids  map[string]stream.Producer
	live map[string]*txnLife // transactions that are open, by id

	failed *txnImage

	// What the goroutines of the engine see when they reach the disk. The lock of the disk is taken before this one.
	mu struct {
		sync.Mutex
		want   txnWant
		step   string
		r      *rand.Rand // for images
		rate   float64
		ops    int
		images []*txnImage
	}
}

// A txnLife is an open transaction.
type txnLife struct {
	n  int // in the model
	tx stream.Txn
}

func (x *txnRun) update(f func(w *txnWant)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	f(&x.mu.want)
}

func (x *txnRun) image() txnWant {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.want.image()
}

func (x *txnRun) count(f func(s *TxnStats)) {
	if x.stats != nil {
		f(x.stats)
	}
}

// script makes an empty disk with topics, and then does all acts in an order that is drawn.
func (x *txnRun) script() (err error) {
	x.shape = engineShape{
		SyncInterval: []time.Duration{0, time.Millisecond}[x.r.IntN(2)],
		SyncBytes:    []int64{0, 4 << 10}[x.r.IntN(2)],
	}
	x.disk = vfs.NewSim(x.r.Uint64())
	x.mu.want = txnWant{Parts: map[stream.TopicPartition]txnPart{}, IDs: map[string]txnID{}}
	defer func() { err = x.end(err) }()
	rate := x.mu.rate
	x.mu.rate = 0 // topics are the other campaign's
	if err := x.start(); err != nil {
		return err
	}
	for name, n := range map[string]int{"a": 2, "b": 1} {
		config := map[string]string{"segment.bytes": fmt.Sprint(between(x.r, 1, 4) << 10)}
		if err := x.eng.Admin().CreateTopic(context.Background(), name,
			stream.TopicConfig{Partitions: n, Config: config}); err != nil {
			return err
		}
	}
	x.update(func(w *txnWant) {
		for _, tp := range txnParts {
			w.Parts[tp] = txnPart{}
		}
	})
	acts := x.acts()
	for _, i := range append(x.r.Perm(len(acts)), x.r.Perm(len(acts))...) {
		a := acts[i]
		x.mu.Lock()
		x.mu.step, x.mu.rate = a.name, rate
		x.mu.Unlock()
		if err := a.do(context.Background()); err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
		if err := errors.Join(x.ev.err(), x.drain()); err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
	}
	return nil
}

// start opens the engine on the disk.
func (x *txnRun) start() (err error) {
	x.count(func(s *TxnStats) { s.Lives++ })
	x.ids, x.live = map[string]stream.Producer{}, map[string]*txnLife{}
	disk := x.disk
	disk.OnOp(func(op vfs.Op) { x.reached(disk, op) })
	x.eng, x.ev, err = x.shape.open(x.disk)
	if err != nil {
		return fmt.Errorf("A1/A2: open: %w", err)
	}
	return nil
}

// open opens the engine and checks it.
func (x *txnRun) open() error {
	if err := x.start(); err != nil {
		return err
	}
	w := x.image() // a copy, since what is wanted shrinks to what is there, and images are taken meanwhile
	if err := w.verify(context.Background(), x.eng); err != nil {
		return err
	}
	x.update(func(old *txnWant) { *old = w })
	return nil
}

// end closes what is open.
func (x *txnRun) end(err error) error {
	if x.eng == nil {
		return err
	}
	if cerr := x.eng.Close(); cerr != nil {
		err = errors.Join(err, fmt.Errorf("F1: close: %w", cerr))
	}
	x.eng = nil
	return errors.Join(err, x.ev.err())
}

// reached is called by whoever has just changed the disk, which waits.
func (x *txnRun) reached(disk *vfs.Sim, op vfs.Op) {
	x.mu.Lock()
	x.mu.ops++
	r, keeps := x.mu.r, x.keeps
	if x.mu.rate < 1 && !chance(r, x.mu.rate) {
		keeps = nil
	}
	place := fmt.Sprintf("%s: operation %d, %v", x.mu.step, x.mu.ops, op)
	x.mu.Unlock()
	for _, keep := range keeps {
		if keep < 0 {
			keep = drawKeep(r)
		}
		im := takeTxn(disk, x.image, x.shape, keep, r, x.depth, place)
		x.mu.Lock()
		x.mu.images = append(x.mu.images, im)
		x.mu.Unlock()
	}
}

// drain checks the images that have been taken, as many at a time as there are processors.
func (x *txnRun) drain() error {
	x.mu.Lock()
	ims := x.mu.images
	x.mu.images = nil
	x.mu.Unlock()
	errs := make([]error, len(ims))
	var next, cuts atomic.Int64
	var wg sync.WaitGroup
	for range min(len(ims), runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(ims)); i = next.Add(1) - 1 {
				n := 0
				unused := *ims[i]
				unused.disk = ims[i].disk.Crash()
				if errs[i] = ims[i].check(&n); errs[i] != nil {
					next.Store(int64(len(ims))) // no others
				}
				cuts.Add(int64(n))
				ims[i] = &unused
			}
		})
	}
	wg.Wait()
	x.count(func(s *TxnStats) { s.Cuts += int(cuts.Load()) })
	for i, err := range errs {
		if err != nil {
			x.failed = ims[i]
			return err
		}
	}
	return nil
}

// stop goes on with an image: keep is as for take.
func (x *txnRun) stop(keep float64) error {
	x.mu.Lock()
	x.mu.rate = 0
	x.mu.Unlock()
	im := takeTxn(x.disk, x.image, x.shape, keep, x.r, x.depth, x.mu.step)
	if err := errors.Join(x.end(nil), x.drain()); err != nil {
		return err
	}
	x.disk = im.disk
	x.update(func(w *txnWant) { *w = im.Want })
	return x.open()
}
