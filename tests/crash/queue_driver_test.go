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
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// This file is the driver of the models of queues, jobs and workflows. It starts engines one after the other, crashes them
// and makes their disks fail. Each model brings its own callers, and its own checks.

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

// runQueueCampaign plays histories in virtual time. Each adds to counts, which is logged.
func runQueueCampaign[C any](t *testing.T, histories int, play func(h *queueHistory, counts *C) error) {
	var boots bootStats
	var counts C
	c := Campaign{Seed: kit.Seed(t), Histories: histories, Workload: func(base *history) (err error) {
		h := &queueHistory{history: base, r: random(base.seed, 19), next: newDisk(base.seed), boots: &boots}
		synctest.Test(t, func(*testing.T) { err = play(h, &counts) })
		return err
	}}
	s, err := c.Run()
	t.Logf("%d histories, %d operations, %+v, %+v", s.Histories, s.Ops, boots, counts)
	kit.Check(t, err)
}

// bootStats counts the troubles of a campaign.
type bootStats struct{ Kills, Cuts, Faults, ClockSteps int }

// A queueHistory starts engines one after the other, each on the disk that the last one left.
type queueHistory struct {
	*history
	r    *rand.Rand
	skew atomic.Int64 // of the wall clock, in nanoseconds

	mu      sync.Mutex // guards the rest, and the model; the disk's lock is taken first
	verdict verdict
	next    *vfs.Sim // the disk of the next engine
	boots   *bootStats
}

// A verdict is what a model shares with the driver.
type verdict struct {
	boot     int       // counts the starts of the engine
	lastStep time.Time // of the wall clock
	err      error     // the first mismatch
}

func (v *verdict) fail(format string, args ...any) {
	if v.err == nil {
		v.err = fmt.Errorf(format, args...)
	}
}

func (h *queueHistory) wall() time.Time { return time.Now().Round(0).Add(time.Duration(h.skew.Load())) }

// drawTiny returns a history's argument for shrinkQueues: 0 for half of the seeds, and 1 to 3 for the others.
func drawTiny(seed uint64) int { return []int{0, 0, 0, 1, 2, 3}[random(seed, 22).IntN(6)] }

// shrinkQueues gives the budgets and caches of a new engine's queues the size tiny, so that a short history goes the ways
// of a long backlog. With 0 they keep their sizes.
func shrinkQueues(eng *stream.Engine, tiny int) {
	if tiny > 0 {
		internals.Broker(eng).Queues().SetLimits(ledger.TinyLimits(tiny))
	}
}

// playBoots runs some engines under random load, and then more without, until run reports that one has finished all
// jobs. After each, up to maxRest ticks pass.
func playBoots[M any](h *queueHistory, model M, loaded, maxRest int, run func(b *queueBoot[M], load bool) (isFinished bool)) error {
	for i := range queueMaxBoots {
		r := random(h.seed, uint64(100+i))
		b := &queueBoot[M]{
			queueHistory: h, model: model, r: r, disk: h.next, crashRand: random(r.Uint64(), 0), ackRand: random(r.Uint64(), 0),
		}
		b.ctx, b.cancel = context.WithCancel(context.Background())
		load := i < loaded
		b.prepareDisk(load)
		isFinished := run(b, load)
		time.Sleep(ticks(h.r, 0, maxRest))
		if h.verdict.err != nil || isFinished && !load {
			return h.verdict.err
		}
	}
	return fmt.Errorf("G6: still crashing after %d starts", queueMaxBoots)
}

// A queueBoot is the time from one start of the engine to its end. A crash takes an image of the disk and detaches the
// model in one step. The engine then shuts down on the old disk, unobserved.
type queueBoot[M any] struct {
	*queueHistory
	model      M
	r          *rand.Rand
	disk       *vfs.Sim
	fault      fault
	eng        *stream.Engine
	ctx        context.Context // ends with the boot
	cancel     context.CancelFunc
	background sync.WaitGroup // goroutines that end with the engine
	// onCrash, if set, is called under mu. A sound kill is one on a disk that has not failed.
	onCrash func(how string, isSoundKill bool)

	// Guarded by mu.
	ended, closing     bool
	crashRand, ackRand *rand.Rand
	crashInOps         int     // operations until the crash, if positive
	crashRate          float64 // share of deliveries and acknowledgements after which the engine crashes
}

// observe calls f with the model, unless the boot has ended. It reports whether the boot goes on.
func (b *queueBoot[M]) observe(f func(m M)) bool {
	if rand.IntN(4) == 0 {
		runtime.Gosched() // varies the order of events at the same instant
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.ended {
		f(b.model)
	}
	if b.ended = b.ended || b.verdict.err != nil; b.ended {
		b.cancel()
	}
	return !b.ended
}

// fail records a mismatch, unless the boot has ended. It returns false, since the boot does not go on.
func (b *queueBoot[M]) fail(format string, args ...any) bool {
	return b.observe(func(M) { b.verdict.fail(format, args...) })
}

// leave ends the boot, and leaves a disk to the next one. The caller holds mu.
func (b *queueBoot[M]) leave(next *vfs.Sim) {
	b.next, b.ended = next, true
	b.verdict.boot++
}

// crash ends the boot with a kill or a power cut. The caller holds mu.
func (b *queueBoot[M]) crash(place string) {
	if b.ended {
		return
	}
	im := newImage(b.disk, drawKeep(b.crashRand), b.crashRand, 0, place)
	if im.Cut {
		b.boots.Cuts++
	} else {
		b.boots.Kills++
	}
	if b.onCrash != nil {
		b.onCrash(im.place+b.faultText(), !im.Cut && !b.fault.hit())
	}
	b.leave(im.disk)
}

// crashNow is crash for a caller that does not hold mu. It returns false, since the boot does not go on.
func (b *queueBoot[M]) crashNow(place string) bool { return b.observe(func(M) { b.crash(place) }) }

// shutDown crashes the boot unless it has ended, and closes its engine on the old disk.
func (b *queueBoot[M]) shutDown() {
	b.crashNow("at the end")
	b.fault.disable()
	if b.eng != nil {
		b.eng.Close()
	}
	b.background.Wait()
	if b.fault.hit() {
		b.boots.Faults++
	}
}

// maybeCrash is crash at the boot's rate.
func (b *queueBoot[M]) maybeCrash(place string) {
	if chance(b.crashRand, b.crashRate) {
		b.crash(place)
	}
}

func (b *queueBoot[M]) faultText() string {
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
func (b *queueBoot[M]) succeeded(call string, err error, allowed ...error) bool {
	b.observe(func(M) {
		switch {
		case err == nil || isAny(err, allowed...):
		case b.closing && isAny(err, stream.ErrClosed, stream.ErrTxnDone):
		case b.fault.hit() && (isStorageError(err) || b.fault.caused(err)):
		default:
			b.verdict.fail("F4: %s: unexpected error: %w%s", call, err, b.faultText())
		}
	})
	return err == nil
}

// prepareDisk draws the boot's crash and fault.
func (b *queueBoot[M]) prepareDisk(load bool) {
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
		b.observe(func(M) {
			b.ops.Add(1)
			if b.crashInOps--; b.crashInOps == 0 {
				b.crash("after " + op.String())
			}
		})
	})
}

// postponeCrash lets up to n more operations pass. Most operations of a short boot would be those of Open.
func (b *queueBoot[M]) postponeCrash(n int) {
	if b.crashInOps > 0 {
		b.crashInOps += between(b.r, 0, n)
	}
}

// awaitRecovery lets failed partitions and the store recover, and abandoned transactions end, once the fault is disabled.
// It reports whether the boot goes on.
func (b *queueBoot[M]) awaitRecovery() bool { return kit.Pause(b.ctx, 10*queueTxnTimeout) }

// open opens an engine in which no record may be removed.
func (b *queueBoot[M]) open() bool {
	small := stream.TopicConfig{SegmentBytes: 2 << 10}
	return b.openWith(stream.Options{
		// With an hour, only the queue's own sync gets AcksWritten records delivered in time.
		SyncInterval: []time.Duration{5 * queueTick, time.Hour, time.Hour}[b.r.IntN(3)],
		Events: stream.Events{QueueRecordsRemoved: func(_ string, tp stream.TopicPartition, n int64) {
			b.fail("G2: %d records of %v count as removed", n, tp)
		}},
	}, small, small, small)
}

// openWith opens the engine, and creates the topics "a", "b" and "dead" if they are missing.
func (b *queueBoot[M]) openWith(o stream.Options, topics ...stream.TopicConfig) bool {
	internals.SetFS(&o, b.disk)
	o.WallClock = b.wall
	o.MinFree = -1
	eng, err := stream.Open(engineDir, &o)
	if !b.succeeded("open", err) {
		return false
	}
	shrinkQueues(eng, drawTiny(b.seed))
	b.eng = eng
	for i, last := range []stream.TopicPartition{queueParts[1], queueParts[2], queueCopies} {
		topics[i].Partitions = int(last.Partition) + 1
		err := eng.Admin().CreateTopic(b.ctx, last.Topic, topics[i])
		if !errors.Is(err, stream.ErrTopicExists) && !b.succeeded("create topic", err) {
			return false
		}
	}
	return true
}

type queueAckType string

const (
	ackAccept  queueAckType = "accept"
	ackRelease queueAckType = "release"
	ackReject  queueAckType = "reject"
	ackSnooze  queueAckType = "snooze"
)

// A jobAck is what a handler or the caller of Receive says.
type jobAck struct {
	kind   queueAckType
	delay  time.Duration
	reason string
}

// send gives the answer for deliveries of Receive, which cannot snooze.
func (a jobAck) send(ctx context.Context, q stream.Queue, ds []*stream.Delivery) error {
	switch a.kind {
	case ackAccept:
		return q.Accept(ctx, ds...)
	case ackRelease:
		return q.Release(ctx, a.delay, ds...)
	}
	return q.Reject(ctx, errors.New(a.reason), ds...)
}
