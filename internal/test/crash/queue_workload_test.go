package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// queueHistories is the number of histories of a queue on a simulated disk.
func queueHistories() int { return kit.Rounds(6, 500) }

// Every record of a queue ends accepted, or dead with its reason, through kills, power cuts, failing operations, clock
// steps and redrives. No record is with two workers, and attempts fall only by a return or a redrive. (G1 to G7)
func TestQueueAsAModel(t *testing.T) {
	var stats queueStats
	c := Campaign{Seed: kit.Seed(t), Histories: queueHistories(), Workload: func(h *history) (err error) {
		synctest.Test(t, func(*testing.T) { err = newQueueHistory(h, &stats).play() })
		return err
	}}
	s, err := c.Run()
	t.Logf("%d histories, %d operations, %+v", s.Histories, s.Ops, stats)
	kit.Check(t, err)
}

const (
	queueName = "workers"
	// Durations are multiples of queueTick, so that many events fall on the same instant and race.
	queueTick       = 10 * time.Millisecond
	queueTxnTimeout = 2 * time.Second
	queueMaxBoots   = 50
)

var (
	queueParts  = []stream.TopicPartition{{Topic: "a"}, {Topic: "a", Partition: 1}, {Topic: "b"}}
	queueCopies = stream.TopicPartition{Topic: "dead"}
)

func ticks(r *rand.Rand, lo, hi int) time.Duration {
	return time.Duration(between(r, lo, hi)) * queueTick
}

// A queueHistory starts engines one after the other, each on the disk that the last one left.
type queueHistory struct {
	*history
	r          *rand.Rand
	deadLetter string
	tiny       int          // see shrinkQueues
	skew       atomic.Int64 // of the wall clock, in nanoseconds

	mu      sync.Mutex // guards the rest; the disk's lock is taken first
	model   queueModel
	next    *vfs.Sim // the disk of the next engine
	poisons int      // left to produce
}

// drawTiny returns a history's argument for shrinkQueues: 0 for half of the seeds, and 1 to 3 for the others.
func drawTiny(seed uint64) int { return []int{0, 0, 0, 1, 2, 3}[random(seed, 22).IntN(6)] }

// shrinkQueues gives the budgets and caches of a new engine's queues the size tiny, so that a short history goes the ways
// of a long backlog. With 0 they keep their sizes.
func shrinkQueues(eng *stream.Engine, tiny int) {
	if tiny > 0 {
		internals.Broker(eng).Queues().SetLimits(ledger.TinyLimits(tiny))
	}
}

func newQueueHistory(base *history, stats *queueStats) *queueHistory {
	r := random(base.seed, 19)
	h := &queueHistory{history: base, r: r, tiny: drawTiny(base.seed), next: newDisk(base.seed), model: queueModel{
		maxAttempts: []int{-1, 1, 2, 3, 3, 5}[r.IntN(6)],
		jobs:        map[string]*queueJob{}, at: map[queuePosition]*queueJob{}, stats: stats,
	}}
	if chance(r, 0.5) {
		h.deadLetter = queueCopies.Topic
	}
	if h.model.maxAttempts > 0 && chance(r, 0.3) {
		h.poisons = between(r, 1, 2)
	}
	return h
}

// play runs some engines under random load, and then more until one has finished all records.
func (h *queueHistory) play() error {
	loaded := between(h.r, 2, 7)
	for i := range queueMaxBoots {
		b := &queueBoot{queueHistory: h, disk: h.next, r: random(h.seed, uint64(100+i))}
		idle := b.run(i < loaded)
		if h.model.err != nil || idle && i >= loaded {
			return h.model.err
		}
		time.Sleep(ticks(h.r, 0, 10))
	}
	return fmt.Errorf("G6: still crashing after %d starts", queueMaxBoots)
}

// A queueBoot is the time from one start of the engine to its end. A crash takes an image of the disk and detaches the
// model in one step. The engine then shuts down on the old disk, unobserved.
type queueBoot struct {
	*queueHistory
	r      *rand.Rand
	disk   *vfs.Sim
	fault  fault
	eng    *stream.Engine
	lease  time.Duration
	ctx    context.Context // ends with the boot
	cancel context.CancelFunc

	// Guarded by mu.
	ended, closing bool
	crashRand      *rand.Rand
	crashInOps     int                            // operations until the crash, if positive
	crashRate      float64                        // share of deliveries and acknowledgements that a crash follows
	holders        map[*queueHolder]time.Duration // with their drain timeouts
}

// observe calls f with the model, unless the boot has ended. It reports whether the boot goes on.
func (b *queueBoot) observe(f func(m *queueModel)) bool {
	if rand.IntN(4) == 0 {
		runtime.Gosched() // varies the order of events at the same instant
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.ended {
		f(&b.model)
	}
	if b.ended = b.ended || b.model.err != nil; b.ended {
		b.cancel()
	}
	return !b.ended
}

// crash ends the boot with a kill or a power cut. The caller holds mu.
func (b *queueBoot) crash(place string) {
	if b.ended {
		return
	}
	im := newImage(b.disk, drawKeep(b.crashRand), b.crashRand, 0, place)
	if im.Cut {
		b.model.stats.Cuts++
	} else {
		b.model.stats.Kills++
	}
	if !im.Cut && !b.fault.hit() {
		b.model.onKillInDrain()
	}
	b.model.onEnd(im.place+b.faultText(), false)
	b.next, b.ended = im.disk, true
}

// maybeCrash is crash at the boot's rate.
func (b *queueBoot) maybeCrash(place string) {
	if chance(b.crashRand, b.crashRate) {
		b.crash(place)
	}
}

func (b *queueBoot) faultText() string {
	if !b.fault.hit() {
		return ""
	}
	return fmt.Sprintf(" (failed: %v)", &b.fault)
}

func isAny(err error, kinds ...error) bool {
	return slices.ContainsFunc(kinds, func(k error) bool { return errors.Is(err, k) })
}

func isStorageError(err error) bool {
	return isAny(err, stream.ErrMetaFailed, stream.ErrPartitionFailed, stream.ErrDiskFull, stream.ErrStorage,
		stream.ErrOutcomeUnknown)
}

// succeeded reports whether err is nil. An error must come from the fault or from Close, or be one of allowed.
func (b *queueBoot) succeeded(call string, err error, allowed ...error) bool {
	b.observe(func(m *queueModel) {
		switch {
		case err == nil || isAny(err, allowed...):
		case b.closing && isAny(err, stream.ErrClosed, stream.ErrTxnDone):
		case b.fault.hit() && (isStorageError(err) || b.fault.caused(err)):
		default:
			m.fail("F4: %s: unexpected error: %w%s", call, err, b.faultText())
		}
	})
	return err == nil
}

// run reports whether the queue became idle. Without load, only poison records cause trouble.
func (b *queueBoot) run(load bool) (idle bool) {
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.lease, b.crashRand, b.holders = ticks(b.r, 5, 40), random(b.r.Uint64(), 0), map[*queueHolder]time.Duration{}
	b.prepareDisk(load)
	var workers, clients sync.WaitGroup
	defer func() {
		b.observe(func(*queueModel) { b.crash("at the end") })
		b.fault.disable()
		if b.eng != nil {
			b.eng.Close() // on the old disk
		}
		workers.Wait()
		clients.Wait()
		if b.fault.hit() {
			b.model.stats.Faults++
		}
	}()
	if !b.open() {
		return false
	}
	if b.fault.At == 0 && chance(b.r, 0.5) {
		b.check(false)
	}
	start := func(wg *sync.WaitGroup, n int, f func(*rand.Rand)) {
		for range n {
			r := random(b.r.Uint64(), 0)
			wg.Go(func() { f(r) })
		}
	}
	start(&workers, between(b.r, 1, 4), b.work)
	if load {
		start(&clients, between(b.r, 0, 3), b.produce)
		start(&clients, 1, b.operate)
		kit.Pause(b.ctx, ticks(b.r, 1, 200))
	}
	if !load || chance(b.r, 0.4) {
		faulty := b.fault.At > 0
		b.fault.disable()
		clients.Wait()
		if faulty {
			kit.Pause(b.ctx, 10*queueTxnTimeout) // failed partitions recover, and abandoned transactions end
		}
		idle = b.check(true)
	}
	if chance(b.r, 0.5) {
		b.closeEngine(&workers)
	}
	return idle
}

// prepareDisk draws the boot's crash and fault.
func (b *queueBoot) prepareDisk(load bool) {
	r := b.r
	b.disk.SetFree(-1)
	b.disk.SetWriteBack([]float64{0, 0, 0.05, 0.3}[r.IntN(4)])
	if load && chance(r, 0.5) {
		b.crashInOps = between(r, 1, 300)
	} else if load && chance(r, 0.5) {
		b.crashRate = 0.05
	}
	if load && chance(r, 0.4) {
		b.fault.At, b.fault.Mode = between(r, 1, 300), faultMode(r.IntN(int(faultModes)))
		b.fault.Err = []syscall.Errno{syscall.EIO, syscall.ENOSPC}[r.IntN(2)]
		switch r.IntN(3) {
		case 0:
			b.fault.Path, b.fault.At = "/meta/", between(r, 30, 150)
		case 1:
			b.fault.Path, b.fault.At = []string{"/a-", "/dead-"}[r.IntN(2)], between(r, 1, 40)
		}
	}
	b.fault.install(b.disk)
	b.disk.OnOp(func(op vfs.Op) {
		b.observe(func(*queueModel) {
			b.ops.Add(1)
			if b.crashInOps--; b.crashInOps == 0 {
				b.crash("after " + op.String())
			}
		})
	})
}

// open opens the engine and creates missing topics.
func (b *queueBoot) open() bool {
	eng, err := stream.Open(engineDir, &stream.Options{
		FS: b.disk, MinFree: -1,
		// With an hour, only the queue's own sync gets AcksWritten records delivered in time.
		SyncInterval: []time.Duration{5 * queueTick, time.Hour, time.Hour}[b.r.IntN(3)],
		WallClock:    func() time.Time { return time.Now().Round(0).Add(time.Duration(b.skew.Load())) },
		Events: stream.Events{QueueRecordsRemoved: func(_ string, tp stream.TopicPartition, n int64) {
			b.observe(func(m *queueModel) { m.fail("G2: %d records of %v count as removed", n, tp) })
		}},
	})
	if !b.succeeded("open", err) {
		return false
	}
	shrinkQueues(eng, b.tiny)
	b.eng = eng
	for _, last := range []stream.TopicPartition{queueParts[1], queueParts[2], queueCopies} {
		config := stream.TopicConfig{Partitions: int(last.Partition) + 1, SegmentBytes: 2 << 10}
		err := eng.Admin().CreateTopic(b.ctx, last.Topic, config)
		if !errors.Is(err, stream.ErrTopicExists) && !b.succeeded("create topic", err) {
			return false
		}
	}
	return true
}

// check compares the engine with the model, if asked once the queue is idle. It reports whether the boot goes on.
func (b *queueBoot) check(idle bool) bool {
	if idle {
		if err := awaitQueue(b.ctx, b.eng, isFinished, 50*queueTick, faultPatience); err != nil {
			return b.observe(func(m *queueModel) { m.fail("%w%s", err, b.faultText()) })
		}
	}
	synctest.Wait()
	v, err := viewQueue(b.ctx, b.eng, synctest.Wait, append(slices.Clone(queueParts), queueCopies)...)
	return b.observe(func(m *queueModel) {
		if err == nil {
			m.checkView(v, b.deadLetter != "", idle)
		} else if len(m.at) > 0 || !errors.Is(err, stream.ErrUnknownGroup) {
			m.fail("%w%s", err, b.faultText())
		}
	})
}

// closeEngine closes the engine under its workers, and cuts the power.
func (b *queueBoot) closeEngine(workers *sync.WaitGroup) {
	if !b.observe(func(m *queueModel) {
		b.closing = true
		for h, drain := range b.holders {
			m.onStop(h, drain)
		}
	}) || !b.succeeded("close", b.eng.Close()) {
		return
	}
	workers.Wait()
	b.observe(func(m *queueModel) {
		for h := range b.holders {
			m.onStopped(h)
		}
		m.onEnd("closed"+b.faultText(), true)
		b.next, b.ended = b.disk.Cut(vfs.Cut{}), true
	})
}
