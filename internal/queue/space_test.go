package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func (f *fixture) setSpace(space ledger.Space) {
	f.engine.change(func() { f.engine.space = space })
	time.Sleep(ledger.SpaceCheckInterval)
}

func TestClassifyingFollowsTheSpace(t *testing.T) {
	const backlog = 5 * smallTable
	limits := ledger.DefaultLimits
	limits.Budget = 16 * ledger.JobCost
	withLimits(t, limits, meta.Queue{}, 0, func(f *fixture) {
		f.setSpace(ledger.SpaceInReserve)
		f.log.add(distinctIDs(backlog)...)
		kit.Eq(f, "small tables that are classified without a worker", f.classified()/smallTable, 1)
		_, err := f.queue.Operator.Cancel(f.Context(), query.Filter{ID: "none"})
		f.wantError(err, kafka.ErrDiskFull)
		kit.Eq(f, "a job that is known", f.find(query.Filter{ID: "id 0"}), []string{"0 fresh"})

		// No job ends, so the table only grows.
		f.setSpace(ledger.SpaceExhausted)
		var started int64
		for range 4 {
			started += int64(len(f.acquireNow(backlog)))
			time.Sleep(2 * time.Second)
		}
		kit.Eq(f, "few jobs start on an exhausted disk", smallTable <= started && started < 3*smallTable, true)
		time.AfterFunc(time.Second, func() { f.engine.change(func() { f.engine.space = ledger.SpaceInReserve }) })
		kit.Eq(f, "next job in the reserve", kit.Must(f.acquire(1, 2*time.Second))(f)[0].Offset, started)
		kit.Eq(f, "it reads for the worker only", f.classified() < 3*smallTable, true)

		f.setSpace(ledger.SpaceAmple)
		time.Sleep(2 * time.Second)
		kit.Eq(f, "classified with ample space", f.classified(), backlog)
	})
}

func TestBacklogDrainsInTheReserve(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.setSpace(ledger.SpaceInReserve)
		f.log.add(distinctIDs(smallTable + 20)...)
		f.log.add(repeat(10, record{id: "id 0"})...)
		f.log.add(record{})
		kit.Eq(f, "jobs", len(f.acquireNow(2*smallTable)), smallTable+21)
	})
}

func TestHistoryAndNotesLeaveTheLastSpaceToTheStore(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 6, func(f *fixture) {
		l := f.acquireNow(1)[0]
		f.setSpace(ledger.SpaceExhausted)
		_, err := l.Save(note("step", ""))
		f.wantError(err, kafka.ErrDiskFull)
		f.accept(l)
		for range 4 { // their results use up what the history may gain, and this host makes no room
			kit.Must(f.acquireNow(1)[0].Finish(f.Context(), make([]byte, notes.MaxValue)))(f)
		}
		time.Sleep(history.GrantTimeout)
		_, err = f.acquire(1, time.Minute)
		f.wantError(err, history.ErrNoRoom)

		f.engine.change(func() { f.engine.space = ledger.SpaceInReserve })
		kit.Eq(f, "deliveries", describeLeases(kit.Must(f.acquire(1, time.Minute))(f)), []string{"5/1"})
	})
}

// With checkpoints of the usual size, the store of a disk of some MiB runs out of room before the queue has drained it. (G10)
func TestSmallDiskGetsSmallCheckpoints(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		limits := func() jobtable.Limits {
			return inspect(f, func(*partition) jobtable.Limits { return f.queue.tableLimits() })
		}
		kit.Eq(f, "limits on a large disk", limits(), jobtable.DefaultLimits)
		f.disk.SetFree(12 << 20)
		kit.Eq(f, "limits on a small disk", limits(), jobtable.DefaultLimits.Divided(jobtable.MaxDivisor))
	})
}
