package queue

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// withChild runs a test with a parent in f.second, whose child is the only record of f.log. prepare, if set, is called before the child
// is committed.
func withChild(t *testing.T, prepare func(f *fixture), test func(f *fixture, parent *lease.Lease)) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.second.add(record{})
		parent := f.take("jobs1:0/1")[0]
		pin := f.spawn(parent, record{})
		if prepare != nil {
			prepare(f)
		}
		f.log.commit(1)
		kit.Check(f, pin.Resolve(true))
		test(f, parent)
	})
}

func TestFirstEndOfAChildStands(t *testing.T) {
	withChild(t, nil, func(f *fixture, parent *lease.Lease) {
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
		kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f)
		f.wantDrained("0/1")
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.Died)
	})
}

func TestReportWaitsForThePartitionOfTheParent(t *testing.T) {
	withChild(t, nil, func(f *fixture, parent *lease.Lease) {
		f.second.change(func() { f.second.boundsErr = errors.New("it is offline") })
		f.wantDrained("0/1")
		f.second.change(func() { f.second.boundsErr = nil })
		time.Sleep(kafka.StorageBackoff.Longest + time.Second)
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.Succeeded)
	})
}

func TestDamagedChildIsNotRemoved(t *testing.T) {
	damage := func(f *fixture) { f.log.failRead(0, &kafka.CorruptError{From: 0, To: 1}) }
	withChild(t, damage, func(f *fixture, parent *lease.Lease) {
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.NoOutcome)
		f.log.failRead(0, nil)
		f.accept(f.take("0/1")...)
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.Succeeded)
	})
}

func (f *fixture) restartLog(offset int64) {
	kit.Check(f, f.queue.ledger.Lock())
	f.queue.partition(jobs).restartAt(offset)
	f.queue.ledger.Unlock()
}

func TestChildThatTheQueueHasForgottenIsRemoved(t *testing.T) {
	withChild(t, nil, func(f *fixture, parent *lease.Lease) {
		synctest.Wait()
		f.restartLog(2)
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.WasRemoved)
	})
}

func TestConcurrentSavesShareTheNameOfAChild(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		parent := f.take("0/1")[0]
		first, second := f.spawn(parent, record{}), f.spawn(parent, record{})
		f.log.commit(1)
		kit.Check(f, errors.Join(first.Resolve(true), second.Resolve(true)))
		f.accept(f.take("1/1", "2/1")[0])
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.Succeeded)
	})
}

func TestNumbersOfNotesAndChildrenAreLimited(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 1, func(f *fixture) {
		l := f.take("0/1")[0]
		for i := range notes.MaxNotes {
			kit.Must(l.Save(note(fmt.Sprint(i), "")))(f)
		}
		_, err := l.Save(note("more", ""))
		f.wantError(err, kafka.ErrRecordTooLarge)

		children := make([]notes.NewChild, notes.MaxChildren+1)
		for i := range children {
			children[i] = notes.NewChild{Name: fmt.Sprint(i), Topic: jobs.Topic}
		}
		_, err = l.PinSave(note("0", ""), children)
		f.wantError(err, kafka.ErrRecordTooLarge)
		kit.Check(f, kit.Must(l.PinSave(note("0", ""), children[1:]))(f).Resolve(false))
	})
}

func TestReportWaitsUntilARepairedPartitionHasTheParentAgain(t *testing.T) {
	withChild(t, nil, func(f *fixture, _ *lease.Lease) {
		child := f.take("0/1")
		f.second.failRead(0, errBroken)
		kit.Check(f, f.queue.ledger.Lock())
		f.queue.partition(kafka.TopicPartition{Topic: jobs.Topic, Partition: 1}).restartAfterRepair(0)
		f.queue.ledger.Unlock()
		f.accept(child...)
		time.Sleep(time.Minute)

		f.second.failRead(0, nil)
		time.Sleep(2 * kafka.StorageBackoff.Longest)
		kit.Eq(f, "outcome", f.outcomeOfChild(f.take("jobs1:0/1")[0]), jobtable.Succeeded)
	})
}
