package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/log"
)

// logFaults is the number of seeds of the histories of a log of which every operation fails.
func logFaults() int { return kit.Rounds(1, 30) }

// The log survives the failure of any operation, once or permanently, with an I/O error or a full disk. A failed append
// has no effect unless it reports an unknown outcome. Acknowledged data survives, and a failed sync is never trusted.
// (F2 to F4, A1 to A5, C1)
func TestLogSurvivesFailingOperations(t *testing.T) {
	start := kit.Seed(t)
	begin := time.Now()
	runs := 0
	for seed := start; seed < start+uint64(logFaults()); seed++ {
		dry := &logFaultRun{seed: seed}
		if err := watch(dry.play); err != nil {
			t.Fatalf("seed %d, nothing fails: %v", seed, err)
		}
		ops := dry.fault.count()
		for at := 1; at <= ops; at++ {
			for mode := range faultModes {
				for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC} {
					if mode == faultFull && errno == syscall.EIO {
						continue
					}
					x := &logFaultRun{seed: seed, fault: fault{At: at, Mode: mode, Err: errno, Free: int64(at * 97 % 3000)}}
					if err := watch(x.play); err != nil {
						t.Fatalf("seed %d, %v: %s: %v", seed, &x.fault, x.step, err)
					}
					runs++
				}
			}
		}
	}
	t.Logf("%d histories, %d runs in %.1f s", logFaults(), runs, time.Since(begin).Seconds())
}

// A logFaultRun is a short history of one log that continues whatever fails.
type logFaultRun struct {
	seed  uint64
	fault fault
	r     *rand.Rand
	shape shape
	disk  *vfs.Sim
	st    *store
	log   *log.Log
	epoch int32
	want  logModel
	step  string
	seen  bool // an image was taken at the first failure
	late  []*recoveryImage
}

// watch plays a history, and reports a hang or a panic.
func watch(play func() error) error {
	done := make(chan error, 1)
	go func() { done <- catchPanic(play) }()
	select {
	case err := <-done:
		return err
	case <-time.After(hang):
		return errors.New("it hangs")
	}
}

func (x *logFaultRun) play() error {
	x.r = random(x.seed, 10)
	x.shape = shape{SegmentBytes: int64(between(x.r, 2, 6)) << 10, IndexInterval: 512}
	x.disk = newDisk(x.seed)
	x.disk.SetWriteBack([]float64{0, 0.2}[x.r.IntN(2)])
	if err := errors.Join(x.disk.Mkdir(root), x.disk.SyncDir(".")); err != nil {
		return err
	}
	x.st = &store{claimed: x.want.markDurable}
	x.st.failing = func(op string) error {
		if err := x.fault.rule(vfs.Op{Name: op}); err != nil {
			return fmt.Errorf("%w: %w", kafka.ErrMetaFailed, err)
		}
		return nil
	}
	x.setDisk(x.disk)
	defer func() {
		if x.log != nil {
			x.log.Abandon()
		}
	}()
	for range 24 {
		if err := x.act(); err != nil {
			return err
		}
		if x.log != nil {
			x.want.markDurable(x.log.DurableEnd())
		}
		if x.fault.hit() && chance(x.r, 0.1) {
			if err := x.checkPowerCut(); err != nil {
				return err
			}
		}
	}
	return x.checkAfterFault()
}

// setDisk selects the disk on which operations fail.
func (x *logFaultRun) setDisk(disk *vfs.Sim) {
	x.disk = disk
	x.fault.install(disk)
	disk.OnOp(func(op vfs.Op) {
		if x.fault.hit() && !x.seen {
			x.seen = true
			x.late = append(x.late, x.cutImage(fmt.Sprintf("%s, after %v", x.step, op)))
		}
	})
}

// cutImage returns the image of a power cut at this moment.
func (x *logFaultRun) cutImage(place string) *recoveryImage {
	keep := []float64{0, 1, -1}[x.r.IntN(3)]
	return &recoveryImage{
		disk:  x.disk.Cut(vfs.Cut{Seed: x.r.Uint64(), Keep: keep}),
		logs:  []recoveryLog{{x.st.image(x.r, keep).now(), x.want.clone()}},
		place: fmt.Sprintf("%s, power cut keeping %g", place, keep),
	}
}

// checkPowerCut cuts the power now and checks what is left.
func (x *logFaultRun) checkPowerCut() error {
	for _, im := range append(x.late, x.cutImage(x.step)) {
		m, w := im.logs[0].Marks, im.logs[0].Want
		m.Epoch++
		im.disk.SetFree(-1)
		l, err := log.Open(x.shape.options(im.disk, &store{Durable: m}, m))
		if err != nil {
			return fmt.Errorf("%s: A2: open (%+v): %w", im.place, m, err)
		}
		n, err := w.verify(l, w.Synced, w.end())
		if err == nil {
			w = w.truncated(n)
			err = w.checkProducers(l, producerIDs)
		}
		l.Abandon()
		if err != nil {
			return fmt.Errorf("%s: %w", im.place, err)
		}
	}
	x.late = nil
	return nil
}

func (x *logFaultRun) act() error {
	r := x.r
	if x.log == nil {
		return x.open()
	}
	if x.log.Err() != nil && chance(r, 0.5) {
		x.abandon()
		return x.open()
	}
	switch n := r.IntN(100); {
	case n < 55:
		return x.append()
	case n < 70:
		return x.wait()
	case n < 75:
		return x.flush()
	case n < 85:
		return x.read()
	case n < 89:
		return x.find()
	case n < 94:
		return x.close()
	case n < 97:
		x.step = "kill"
		x.abandon()
		return nil
	default:
		x.step = "power cut"
		im := x.cutImage(x.step)
		x.abandon()
		x.st.Durable, x.st.Pending = im.logs[0].Marks, nil
		x.want.Written = x.want.Synced
		x.setDisk(im.disk)
		return nil
	}
}

// checkError checks that an operation's error is typed and that the disk has failed.
func (x *logFaultRun) checkError(err error, kinds ...error) error {
	for _, k := range kinds {
		if errors.Is(err, k) && (x.fault.hit() && x.fault.caused(err) || x.log != nil && x.log.Err() != nil) {
			return nil
		}
	}
	return fmt.Errorf("F2/F4: unexpected error: %w", err)
}

var storageErrors = []error{kafka.ErrPartitionFailed, kafka.ErrDiskFull, kafka.ErrMetaFailed}

// open opens the log. After a read error it is retried later.
func (x *logFaultRun) open() error {
	x.step = "open"
	m := x.st.now()
	if m.Dirty {
		m.Epoch++
	}
	x.epoch = m.Epoch
	o := x.shape.options(x.disk, x.st, m)
	o.MinFree = int64(x.seed % 2)
	lost := x.fault.syncLost()
	if lost {
		x.want.Written = x.want.Synced // the page cache shows data that the disk does not have
	}
	l, err := log.Open(o)
	if err != nil {
		if !x.fault.active() || !x.unreadable(err) {
			return fmt.Errorf("A1/A2: open (%+v): %w", m, err)
		}
		return nil
	}
	x.log = l
	n, err := x.want.verify(l, x.want.Written, x.want.end())
	if err != nil && !x.unreadable(err) {
		return err
	}
	if err == nil {
		x.want = x.want.truncated(n)
		x.want.markDurable(l.DurableEnd())
		return nil
	}
	// The log is unreadable for now, so only its end offset shows how much survived.
	if end := l.EndOffset(); end < x.want.Written || end > x.want.end() {
		return fmt.Errorf("A1/A3: the log ends at %d, acknowledged is %d, sent is %d", end, x.want.Written, x.want.end())
	}
	for len(x.want.Sent) > 0 && x.want.end() > l.EndOffset() {
		x.want = x.want.truncated(len(x.want.Sent) - 1)
	}
	x.want.Written = x.want.end()
	x.want.markDurable(l.DurableEnd())
	return nil
}

// unreadable reports whether a read error comes from the disk or from a log that serves only durable data, and is not a
// false report of corruption.
func (x *logFaultRun) unreadable(err error) bool {
	if x.log != nil && x.log.Err() != nil && errors.Is(err, kafka.ErrPartitionFailed) {
		return true
	}
	return x.fault.hit() && x.fault.caused(err) && !errors.Is(err, kafka.ErrCorrupt)
}

func (x *logFaultRun) abandon() {
	x.log.Abandon()
	x.log = nil
}

func (x *logFaultRun) append() error {
	x.step = "append"
	w := &x.want
	b := w.next(x.r, 100, 600, 2000)
	n, end := len(w.Sent), w.Written
	err := appendTo(x.log, w, b, x.epoch)
	if err == nil {
		return nil
	}
	if end != x.log.EndOffset() {
		return fmt.Errorf("A1: an append that failed has moved the log end from %d to %d: %w", end, x.log.EndOffset(), err)
	}
	unknown := errors.Is(err, kafka.ErrOutcomeUnknown)
	if !unknown || errors.Is(err, kafka.ErrMetaFailed) {
		w.Sent = w.Sent[:n:n]
	} else if x.log.Err() == nil {
		return fmt.Errorf("F4: after an unknown outcome the log goes on: %w", err)
	}
	if x.fault.Mode == faultFull && !errors.Is(err, kafka.ErrDiskFull) {
		return fmt.Errorf("F2: the disk is full: %w", err)
	}
	return x.checkError(err, storageErrors...)
}

func (x *logFaultRun) wait() error {
	x.step = "wait"
	upto := x.want.Written
	err := x.log.WaitDurable(context.Background(), upto)
	if err != nil {
		return x.checkError(err, storageErrors...)
	}
	x.want.markDurable(upto)
	return nil
}

func (x *logFaultRun) flush() error {
	x.step = "flush"
	upto := x.want.Written
	if err := x.log.Flush(context.Background()); err != nil {
		return x.checkError(err, storageErrors...)
	}
	x.want.markDurable(upto)
	return nil
}

// read reads one batch in the middle.
func (x *logFaultRun) read() error {
	x.step = "read"
	if x.want.Written == 0 {
		return nil
	}
	if err := x.want.probe(x.log, x.r.Int64N(x.want.Written)); err != nil && !x.unreadable(err) {
		return fmt.Errorf("F3: %w", err)
	}
	return nil
}

// find looks up a timestamp.
func (x *logFaultRun) find() error {
	x.step = "find"
	at := 1_700_000_000_000 + x.r.Int64N(1000)
	got, ok, err := x.log.OffsetForTime(at, x.want.Written)
	if err != nil {
		if !x.unreadable(err) {
			return fmt.Errorf("F3: %w", err)
		}
		return nil
	}
	want := firstAt(x.want.Sent, at)
	if want >= x.want.Written {
		want = -1 // of an append whose outcome is unknown
	}
	if ok != (want >= 0) || ok && got.Offset != want {
		return fmt.Errorf("A13: the first record at %d is %d (%t), want %d", at, got.Offset, ok, want)
	}
	return nil
}

// firstAt is the offset of the first record at or after a time, -1 if there is none.
func firstAt(bs []batch.Batch, at int64) int64 {
	for _, b := range bs {
		it := b.Iter()
		for r := (batch.Record{}); it.Next(&r); {
			if r.Timestamp >= at {
				return r.Offset
			}
		}
	}
	return -1
}

func (x *logFaultRun) close() error {
	x.step = "close"
	end, err := x.log.Close()
	x.want.markDurable(x.log.DurableEnd())
	if err != nil {
		err = x.checkError(err, storageErrors...)
		x.log = nil
		return err
	}
	x.log = nil
	if end != x.want.Written {
		return fmt.Errorf("A2: closed at %d of %d", end, x.want.Written)
	}
	x.want.markDurable(end)
	if err := x.st.closed(end, chance(x.r, 0.5)); err != nil && !x.fault.hit() {
		return err
	}
	return nil
}

// checkAfterFault ends the fault, reads the log, reopens it after a kill and after a power cut, and appends to it.
func (x *logFaultRun) checkAfterFault() error {
	x.fault.disable()
	if x.log != nil {
		x.step = "healed"
		if _, err := x.want.verify(x.log, x.want.Written, x.want.end()); err != nil && !x.unreadable(err) {
			return err
		}
		if d := x.log.DurableEnd(); d > 0 {
			if err := x.want.probe(x.log, d-1); err != nil {
				return fmt.Errorf("F4: what is durable is read: %w", err)
			}
		}
		// A log that only ran out of space resumes by itself.
		if x.fault.Mode == faultFull {
			if err := errors.Join(x.append(), x.wait()); err != nil || x.log.Err() != nil {
				return fmt.Errorf("F2: there is space again: %w", errors.Join(err, x.log.Err()))
			}
		}
		if err := x.checkPowerCut(); err != nil {
			return err
		}
		x.abandon()
	}
	if err := x.open(); err != nil {
		return err
	}
	x.step = "healed and open"
	if err := x.want.checkProducers(x.log, producerIDs); err != nil {
		return err
	}
	if err := errors.Join(x.append(), x.wait(), x.checkPowerCut()); err != nil {
		return err
	}
	if x.want.Synced != x.want.Written {
		return fmt.Errorf("A2: healed, and durable up to %d of %d", x.want.Synced, x.want.Written)
	}
	_, err := x.want.verify(x.log, x.want.Written, x.want.Written)
	return err
}
