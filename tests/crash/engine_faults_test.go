package crash

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var faultRun = flag.Int("faultrun", 0, "the only run of an engine with failing operations to do; 0: all")

// loadFaults is the number of runs with a failing operation and five clients at once.
func loadFaults() int { return kit.Rounds(15, 1000) }

// engineFaults is the number of runs of an engine in which an operation of the disk fails.
func engineFaults() int { return kit.Rounds(45, 4000) }

// The engine survives the failure of any disk operation, once or permanently, in the metadata store or anywhere.
// Nothing acknowledged is lost, errors are typed, and the engine recovers by itself when the disk does. Open must not
// assume that the directory entries of an interrupted Open are durable. (F2 to F4, A1 to A5, A10, C1, E3)
func TestEngineSurvivesFailingOperations(t *testing.T) {
	runEngineFaults(t, engineFaults(), false)
}

// The engine also survives failing operations with four concurrent producers and a committing consumer.
func TestEngineSurvivesFailingOperationsUnderLoad(t *testing.T) {
	runEngineFaults(t, loadFaults(), true)
}

func runEngineFaults(t *testing.T, runs int, load bool) {
	start := kit.Seed(t)
	begin := time.Now()
	n, histories, failed := 0, 0, 0
	for seed := start; n < runs; seed++ {
		dry := &engineFaultRun{seed: seed, load: load}
		if err := dry.bubble(t, dry.play); err != nil {
			t.Fatalf("seed %d, nothing fails: %v", seed, err)
		}
		ops := dry.fault.count()
		histories++
		// With a prime stride, a short test spans the whole history, and as many seeds as the stride cover every operation.
		for i := 0; i < ops && n < runs; i++ {
			at := 1 + (i*7919+int(seed%1000)*31)%ops
			for j := range 3 {
				x := &engineFaultRun{seed: seed, load: load}
				r := random(seed, uint64(1000+4*at+j))
				x.fault.At, x.fault.Mode = at, []faultMode{faultOnce, faultEver, faultKind, faultTorn}[r.IntN(4)]
				x.fault.Err = []syscall.Errno{syscall.EIO, syscall.ENOSPC}[r.IntN(2)]
				if chance(r, 0.4) {
					x.fault.Path, x.fault.At = "/meta/", 1+at%max(1, dry.metaOps)
				}
				if n++; *faultRun > 0 && n != *faultRun {
					continue
				}
				err := x.bubble(t, x.play)
				if x.fault.hit() {
					failed++
				}
				if err != nil {
					t.Fatalf("seed %d, run %d, path %q, %v: %s: %v", seed, n, x.fault.Path, &x.fault, x.step, err)
				}
			}
		}
	}
	t.Logf("%d histories, %d runs, %d with a failure, in %.1f s", histories, n, failed, time.Since(begin).Seconds())
}

// An engineFaultRun is a short history of an engine whose disk fails at some time and works again later.
type engineFaultRun struct {
	seed    uint64
	load    bool
	fault   fault
	metaOps int

	r     *rand.Rand
	disk  *vfs.Sim
	eng   *stream.Engine
	led   *faultLedger
	step  string
	names map[string]stream.Producer
	plain stream.Producer
	grown bool // the second topic may have another partition
	third int  // topic c: 0 absent, 1 unknown, 2 present

	mu struct {
		sync.Mutex
		metaDown bool
		clean    bool // nothing may fail any more
		missed   map[ledgerName]missedRecord
	}
}

// A missedRecord is a named producer's unacknowledged record.
type missedRecord struct {
	rec      *ledgerRecord
	sequence int64
}

const (
	faultGroup    = "g"
	faultTopicA   = "a"
	faultTopicB   = "b"
	faultTopicC   = "c"
	faultPatience = 2 * time.Minute // of virtual time
	faultTries    = 5               // attempts at a call that later steps depend on
)

var faultParts = []stream.TopicPartition{{Topic: faultTopicA}, {Topic: faultTopicA, Partition: 1}, {Topic: faultTopicB}}

// bubble runs a history in virtual time: probes, retries and background syncs happen when all goroutines are blocked.
func (x *engineFaultRun) bubble(t *testing.T, play func(context.Context) error) (err error) {
	defer sizeJournal(x.seed)()
	synctest.Test(t, func(t *testing.T) { err = catchPanic(func() error { return play(t.Context()) }) })
	return err
}

func (x *engineFaultRun) play(ctx context.Context) (err error) {
	x.r = random(x.seed, 12)
	x.led = newFaultLedger()
	x.mu.missed = map[ledgerName]missedRecord{}
	x.disk = newDisk(x.seed)
	x.fault.install(x.disk)
	x.step = "open"
	if x.fault.At == 0 {
		x.disk.Inject(func(op vfs.Op) error {
			if inMeta(op.Name) {
				x.mu.Lock()
				x.metaOps++
				x.mu.Unlock()
			}
			return x.fault.rule(op)
		})
	}
	defer func() {
		if x.eng != nil {
			err = errors.Join(err, x.closeEngine())
		}
	}()
	if err := x.open(ctx); err != nil {
		return err
	}
	if err := x.topics(ctx); err != nil {
		return err
	}
	if x.load {
		err = x.clients(ctx)
	} else {
		for range 14 {
			if err = errors.Join(x.act(ctx), x.led.err()); err != nil {
				break
			}
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(x.checkAfterFault(ctx, x.use, x.check, x.closeEngine), x.led.err())
}

func inMeta(name string) bool { return (&fault{Path: "/meta/"}).matches(name) }

func (x *engineFaultRun) options() *stream.Options {
	return internals.OnFS(x.disk, stream.Options{
		MinFree: -1, SyncInterval: 10 * time.Millisecond,
		Events: stream.Events{
			PartitionState: func(tp stream.TopicPartition, s stream.PartitionState, err error) {
				if s == stream.PartitionFailed {
					x.led.failed(tp)
				}
				if s == stream.PartitionDamaged || s != stream.PartitionOK && x.isClean() {
					x.led.wrong(fmt.Errorf("F4: partition %v is %v: %w", tp, s, err))
				}
			},
			MetaFailed: func(err error) {
				if x.isClean() {
					x.led.wrong(fmt.Errorf("F4: the disk works, and the metadata store: %w", err))
				}
				x.meta(true)
			},
			MetaRecovered:  func() { x.meta(false) },
			StrayDirectory: func(from, to string) { x.led.wrong(fmt.Errorf("A10: directory %s is a stray, now %s", from, to)) },
			OffsetClamped: func(group string, tp stream.TopicPartition, from, to int64) {
				// A consumer that has read a record which was then lost raises the same event for its position, and that is right.
				if group == faultGroup && !bytes.Contains(debug.Stack(), []byte("stream.(*consumer).refreshLogHandle")) {
					x.led.wrong(fmt.Errorf("E3: offset in %v clamped from %d to %d", tp, from, to))
				}
			},
		},
	})
}

func (x *engineFaultRun) meta(down bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.metaDown = down
}

func (x *engineFaultRun) isClean() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.clean
}

// checkError checks the error of a call.
func (x *engineFaultRun) checkError(what string, err error) error {
	if err == nil {
		return nil
	}
	if x.fault.hit() && !x.isClean() {
		for _, k := range []error{stream.ErrMetaFailed, stream.ErrPartitionFailed, stream.ErrDiskFull, stream.ErrStorage} {
			if errors.Is(err, k) {
				return nil
			}
		}
	}
	return fmt.Errorf("F2/F4: %s: unexpected error: %w", what, err)
}

// checkOpenError is checkError for Open, which may also return errors of the file system.
func (x *engineFaultRun) checkOpenError(err error) error {
	if x.fault.hit() && !x.isClean() && x.fault.caused(err) && !errors.Is(err, stream.ErrCorrupt) {
		return nil
	}
	return x.checkError("open", err)
}

// open opens the engine. If the fault prevents that, it ends the fault.
func (x *engineFaultRun) open(ctx context.Context) error {
	x.names, x.plain = map[string]stream.Producer{}, nil
	x.meta(false)
	var err error
	for range faultTries {
		if x.eng, err = stream.Open(engineDir, x.options()); err == nil {
			return nil
		}
		x.eng = nil
		if err := x.checkOpenError(err); err != nil {
			return err
		}
		if x.fault.Mode != faultOnce && x.fault.Mode != faultTorn {
			x.fault.disable()
		}
	}
	return fmt.Errorf("F2/F4: the disk works again: %w", err)
}

// closeEngine closes the engine.
func (x *engineFaultRun) closeEngine() error {
	err := x.eng.Close()
	x.eng = nil
	return x.checkError("close", err)
}

// topics creates the history's topics. While the disk fails, it is unknown whether they exist.
func (x *engineFaultRun) topics(ctx context.Context) error {
	x.step = "create"
	for i, name := range []string{faultTopicA, faultTopicB} {
		if err := x.create(ctx, name, 2-i); err != nil {
			return err
		}
	}
	return nil
}

func (x *engineFaultRun) create(ctx context.Context, name string, n int) (err error) {
	for range faultTries {
		err = x.eng.Admin().CreateTopic(ctx, name, stream.TopicConfig{Partitions: n, SegmentBytes: 2 << 10})
		if err == nil || errors.Is(err, stream.ErrTopicExists) && x.fault.hit() {
			return nil
		}
		if err := x.checkError("create topic", err); err != nil {
			return err
		}
		if x.fault.Mode != faultOnce && x.fault.Mode != faultTorn {
			x.fault.disable()
		}
		if err := x.awaitRecovery(ctx); err != nil {
			return err
		}
	}
	return fmt.Errorf("F4: the disk works again: %w", err)
}
