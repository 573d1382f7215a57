package journal

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Whichever operation of the first sync group fails, and of the removal after it, the journal refuses until RUNNEL no longer
// names it, and then works again. (J5, J9)
func TestFailureAtEveryOperation(t *testing.T) {
	for fail, failed := 1, true; failed; fail++ {
		synctest.Test(t, func(t *testing.T) {
			r, sim := newSimRig(t, 0)
			first := sim.Ops() + fail
			sim.Inject(func(op vfs.Op) error {
				if op.N >= first && op.Kind != vfs.OpRead {
					return syscall.EIO
				}
				return nil
			})
			f := r.newFile("a-0")
			if failed = f.stage("one").Wait(t.Context()) != nil; !failed {
				return
			}
			f.sync()
			time.Sleep(2 * retryAfter)
			r.Tidy()
			kit.Eq(t, "refuses while the disk fails", f.stage("two") == nil, true)

			sim.Inject(nil)
			r.Tidy()
			kit.Eq(t, "format", r.format(), "runnel 1")
			r.write(f, "two")
			kit.Eq(t, "restored", string(f.restoredFrom(t, contentsOf(t, sim.Cut(vfs.Cut{})))), "onetwo")
		})
	}
}

// No failed operation of the first sync group is passed over, even if the next ones work. (J1)
func TestSingleFailureFailsTheSyncGroup(t *testing.T) {
	for fail, failed := 1, true; failed; fail++ {
		r, sim := newSimRig(t, 0)
		target := sim.Ops() + fail
		sim.Inject(func(op vfs.Op) error {
			if op.N == target && op.Kind != vfs.OpRead {
				return syscall.EIO
			}
			return nil
		})
		err := r.newFile("a-0").stage("one").Wait(t.Context())
		failed = sim.Ops() >= target
		kit.Eq(t, fmt.Sprint("the round fails with operation ", fail), err != nil, failed)
	}
}

// The journal does not grow into the space that is kept for the store and for deletions. (J5, F2)
func TestJournalLeavesTheReserve(t *testing.T) {
	r, sim := newSimRig(t, 1<<20)
	r.o.MinFree = 64 << 10
	f := r.newFile("a-0")
	r.write(f, "small")
	sim.SetFree(r.o.MinFree + 8<<10)
	err := f.stage(strings.Repeat("x", 16<<10)).Wait(t.Context())
	kit.Eq(t, "the round is refused", errors.Is(err, vfs.ErrNoSpace), true)
}

// A sync group that no one has waited for before Close is not durable, and says so. (J1)
func TestSyncGroupAfterCloseFails(t *testing.T) {
	r, _ := newSimRig(t, 0)
	f := r.newFile("a-0")
	group := f.stage("text")
	r.Close()
	kit.Eq(t, "the error", group.Wait(t.Context()), error(kafka.ErrClosed))
	kit.Eq(t, "durable", f.durable, 0)
}

// An engine that could not be opened leaves the journal of the last run as it is. (J3)
func TestAbandonKeepsTheFiles(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	r.write(f, "text")
	image := sim.Crash()
	options := r.o
	options.Dir = datadir.Dir{FS: image, Path: r.dir.Path}
	New(options, true).Abandon()
	kit.Eq(t, "restored", string(f.restoredFrom(t, contentsOf(t, image))), "text")
}

// Renew removes the files for good, but only once their targets are synced, and says if it could not. (J3)
func TestRenew(t *testing.T) {
	r, sim := newSimRig(t, 0)
	f := r.newFile("a-0")
	r.write(f, "durable")
	open := f.stage(" staged")
	kit.Eq(t, "a failed sync", r.Renew(func() error { return syscall.EIO }), error(syscall.EIO))
	kit.Eq(t, "the open round is refused", open.Failed(), true)
	kit.Eq(t, "a holder", errors.Is(r.Renew(func() error { return nil }), kafka.ErrStorage), true)
	kit.Eq(t, "restored", string(f.restoredFrom(t, contentsOf(t, sim.Cut(vfs.Cut{})))), "durable")

	kit.Check(t, r.Renew(func() error {
		f.sync()
		return nil
	}))
	_, err := sim.Cut(vfs.Cut{}).Stat(r.dir.Join(datadir.JournalFiles[0]))
	kit.Eq(t, "the file is gone after a power cut", err != nil, true)
	r.write(f, " again")
}
