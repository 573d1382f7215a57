package queue

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// decide stands for the commit of a pin's transaction.
func (f *fixture) decide(pin *lease.Pin) {
	b := f.store.NewBatch()
	pin.AddVoucher(b)
	kit.Check(f, b.Commit(true))
}

func (f *fixture) pinFinish(l *lease.Lease) *lease.Pin {
	return kit.Must(l.PinFinish(f.Context(), []byte("result")))(f)
}

func (f *fixture) note(l *lease.Lease, name string) string {
	value, _, err := l.Note(name)
	kit.Check(f, err)
	return string(value)
}

// storedKeys returns the number of keys that the store has for the jobs of f.log.
func (f *fixture) storedKeys() int {
	synctest.Wait()
	f.reopen(0)
	table := f.queue.partition(jobs).Table
	keys := len(kit.Must(table.Vouchers())(f)) + int(table.Spans(jobtable.Reports)+table.Spans(jobtable.History))
	for _, first := range []int64{kit.Must(table.FirstWithNotes(0))(f), kit.Must(table.FirstWithLink(0))(f)} {
		if first != ledger.Never {
			keys++
		}
	}
	return keys
}

func TestPinnedLeaseOutlastsItsTimeAndItsMember(t *testing.T) {
	for _, isCommitted := range []bool{false, true} {
		withQueue(t, meta.Queue{}, 2, func(f *fixture) {
			leases := f.take("0/1", "1/1")
			late, left := f.pinFinish(leases[0]), f.pinFinish(leases[1])
			_, err := leases[0].Save(note("note", ""))
			f.wantError(err, kafka.ErrLeaseLost)
			time.Sleep(2 * leaseTime)
			f.takeNothing()
			kit.Check(f, late.Resolve(isCommitted))
			kit.Eq(f, "its lease has ended", leases[0].HasEnded(), true)

			f.member.Leave()
			drained := make(chan error, 1)
			go func() { drained <- f.queue.Drain(f.Context()) }()
			synctest.Wait()
			kit.Eq(f, "Drain has returned", len(drained), 0)
			kit.Check(f, left.Resolve(isCommitted))
			kit.Check(f, <-drained)

			f.crash()
			if isCommitted {
				f.wantDrained()
			} else {
				f.wantDrained("0/2", "1/1")
			}
		})
	}
}

func TestCancelWaitsForAPin(t *testing.T) {
	for isCommitted, want := range map[bool]int64{false: 1, true: 0} {
		withQueue(t, meta.Queue{}, 1, func(f *fixture) {
			l := f.take("0/1")[0]
			pin := f.pinFinish(l)
			cancelled := make(chan int64, 1)
			go func() { cancelled <- f.cancel(query.Filter{}) }()
			synctest.Wait()
			kit.Eq(f, "Cancel has returned", len(cancelled), 0)
			kit.Check(f, pin.Resolve(isCommitted))
			kit.Eq(f, "cancelled", <-cancelled, want)
			f.crash()
			f.wantDrained()
		})
	}
}

func TestCancelIsNotStarvedByFurtherPins(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		l := f.take("0/1")[0]
		kit.Check(f, f.pinFinish(l).Resolve(false))
		pin := kit.Must(l.PinSave(note("first", ""), nil))(f)
		go f.cancel(query.Filter{})
		synctest.Wait()
		_, err := l.PinSave(note("second", ""), nil)
		f.wantError(err, kafka.ErrJobCancelled)
		kit.Check(f, pin.Resolve(true))
		synctest.Wait()
	})
}

func TestPinInDoubtHoldsUpNoDrain(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		pin := f.pinFinish(f.take("0/1")[0])
		f.decide(pin)
		pin.SetInDoubt()
		f.member.Leave()
		kit.Check(f, f.queue.Drain(f.Context()))
		f.reopen(0)
		f.wantDrained()
	})
}

func TestSaveIsAppliedOnceTheNotesCanBeRead(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		l := f.take("0/1")[0]
		kit.Check(f, kit.Must(l.Save(note("first", strings.Repeat("too large to stay in memory", 1000))))(f).Wait(f.Context()))
		pin := kit.Must(l.PinSave(note("second", "done"), nil))(f)
		f.decide(pin)
		repair := f.failStore()
		f.wantError(f.queue.Operator.SetPaused(f.Context(), false), kafka.ErrMetaFailed)
		f.wantError(pin.Resolve(true), kafka.ErrMetaFailed)
		repair()
		kit.Check(f, pin.Resolve(true))
		kit.Eq(f, "note", f.note(l, "second"), "done")
	})
}

func TestSaveOfARevokedLeaseChangesNoJob(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		pin := kit.Must(f.take("0/1")[0].PinSave(note("step", "done"), nil))(f)
		f.decide(pin)
		f.restartLog(0)
		next := f.take("0/1")[0]
		kit.Check(f, pin.Resolve(true))
		kit.Eq(f, "note", f.note(next, "step"), "")
	})
}

func TestCommittedFinishCountsForAJobThatIsReplacedMeanwhile(t *testing.T) {
	for isCommitted, want := range map[bool]string{true: "0 result", false: "1 "} {
		withQueue(t, meta.Queue{KeepFinished: time.Hour}, 0, func(f *fixture) {
			f.log.add(withID)
			l := f.take("0/1")[0]
			pin := f.pinFinish(l)
			f.log.add(record{id: withID.id, replaces: true})
			kit.Eq(f, "jobs that start beside the replaced one", len(f.acquireNow(1)), 0)
			result := make(chan string, 1)
			go func() {
				job, _ := f.queue.Waits.Wait(f.Context(), wait.Ticket{ID: withID.id, At: &ledger.Place{TopicPartition: jobs, Offset: 0}})
				result <- fmt.Sprintf("%d %s", job.Status.Offset, job.End.Value)
			}()
			synctest.Wait()
			kit.Check(f, pin.Resolve(isCommitted))
			if !isCommitted {
				f.accept(l)
			}
			f.accept(f.take("1/1")...)
			kit.Eq(f, "job", <-result, want)
		})
	}
}

func TestVouchersAreAppliedOnceAfterACrash(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: time.Hour}, 0, func(f *fixture) {
		f.log.add(withID, record{})
		leases := f.take("0/1", "1/1")
		f.decide(f.pinFinish(leases[0]))
		f.decide(kit.Must(leases[1].PinSave(note("step", "first"), nil))(f))
		f.second.add(withID)
		f.crash()

		l := f.take("1/2")[0]
		kit.Eq(f, "note", f.note(l, "step"), "first")
		kit.Check(f, kit.Must(l.Save(note("step", "second")))(f).Wait(f.Context()))
		f.crash()
		l = f.take("1/3")[0]
		kit.Eq(f, "note", f.note(l, "step"), "second")
		f.accept(l)
		kit.Eq(f, "keys that are left", f.storedKeys(), 0)
	})
}

// spawn gives a job a child at the end of f.log, up to the decision.
func (f *fixture) spawn(parent *lease.Lease, child record) *lease.Pin {
	pin := kit.Must(parent.PinSave(note("spawn", ""), []notes.NewChild{{Name: "child", Topic: jobs.Topic}}))(f)
	offset := f.log.end
	child.isChild = true
	f.log.addInTxn(1, child)
	kit.Check(f, pin.Link([]ledger.Place{{TopicPartition: jobs, Offset: offset}}))
	kit.Check(f, f.queue.Flush(f.Context()))
	return pin
}

func (f *fixture) outcomeOfChild(parent *lease.Lease) jobtable.Outcome {
	synctest.Wait()
	return kit.Must(parent.Children([]string{"child"}))(f)[0].Outcome
}

func TestChildThatEndsBeforeItsParentKnowsIt(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID)
		parent := f.take("0/1")[0]
		pin := f.spawn(parent, withID)
		f.decide(pin)
		f.log.commit(1)
		synctest.Wait()
		kit.Check(f, pin.Resolve(true))
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.WasDuplicate)
		f.accept(parent)
		kit.Eq(f, "keys that are left", f.storedKeys(), 0)
	})
}

func TestAbortedChildIsNotTakenForItsSuccessor(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		parent := f.take("0/1")[0]
		f.leaveLinksUnchecked(func() {
			kit.Check(f, f.spawn(parent, record{}).Resolve(false))
			f.log.abort(1)
			pin := f.spawn(parent, record{})
			f.log.commit(1)
			kit.Check(f, pin.Resolve(true))
		})
		child := f.take("3/1")
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.NoOutcome)
		f.accept(child...)
		kit.Eq(f, "outcome", f.outcomeOfChild(parent), jobtable.Succeeded)
		f.accept(parent)
		kit.Eq(f, "keys that are left", f.storedKeys(), 0)
	})
}

// leaveLinksUnchecked keeps the queue from reading f.log during fn, with a transaction that is open.
func (f *fixture) leaveLinksUnchecked(fn func()) {
	f.log.change(func() { f.log.openTxns = []jobtable.OpenTxn{{ProducerID: 2, First: f.log.end}} })
	fn()
	f.log.commit(2)
}

func TestNotesAndChildrenOutlastARepair(t *testing.T) {
	withQueue(t, meta.Queue{}, 2, func(f *fixture) {
		parent := f.take("0/1", "1/1")[1]
		kit.Must(parent.Save(note("step", "done")))(f)
		pin := f.spawn(parent, record{})
		f.log.commit(1)
		kit.Check(f, pin.Resolve(true))

		kit.Check(f, f.queue.ledger.Lock())
		f.queue.partition(jobs).restartAfterRepair(0)
		f.queue.ledger.Unlock()
		kit.Check(f, f.queue.Flush(f.Context()))
		f.crash()
		leases := f.take("0/1", "1/1", "2/1")
		kit.Eq(f, "notes", []string{f.note(leases[0], "step"), f.note(leases[1], "step")}, []string{"", "done"})
		f.accept(leases[2])
		kit.Eq(f, "outcome", f.outcomeOfChild(leases[1]), jobtable.Succeeded)
	})
}

func TestNotesAndHistoryGoWithTheEndOfTheLog(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 2, func(f *fixture) {
		leases := f.take("0/1", "1/1")
		kit.Must(leases[0].Save(note("step", "done")))(f)
		f.accept(leases[1])
		f.close()
		*f.log = fakeLog{engine: f.engine, epoch: 1}
		f.start(false)
		kit.Must(f.store.ClampQueues(meta.PartitionID{Topic: meta.TopicID{1}}, 0))(f)
		f.log.add(record{}, record{})
		f.join()
		kit.Eq(f, "history", f.find(query.Filter{States: []jobtable.State{jobtable.Accepted}}), nil)
		kit.Eq(f, "note", f.note(f.take("0/1", "1/1")[0], "step"), "")
	})
}

func TestHistoryExpiresWithoutACall(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 3, func(f *fixture) {
		f.wantDrained("0/1", "1/1", "2/1")
		time.Sleep(time.Hour + time.Minute)
		synctest.Wait()
		kit.Eq(f, "chunks", f.entries(jobtable.History), 0)
	})
}

// A call of Jobs has the queue read past an open transaction, and that must not change which record runs.
func TestLastReplaceInTheLogWinsBehindATransaction(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.addInTxn(1, record{id: "doc", replaces: true})
		f.log.add(record{id: "doc", replaces: true})
		f.find(query.Filter{})
		f.log.commit(1)
		f.wantDrained("1/1")
	})
}

func TestCancelOfAnIDReachesTheNextRoundOfAPinnedJob(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID)
		pin := f.pinFinish(f.take("0/1")[0])
		cancelled := make(chan int64, 1)
		go func() { cancelled <- f.cancel(query.Filter{ID: withID.id}) }()
		synctest.Wait()
		f.log.add(record{id: withID.id, replaces: true})
		kit.Check(f, pin.Resolve(true))
		kit.Eq(f, "cancelled", <-cancelled, 1)
		f.wantDrained()
	})
}

func note(name, value string) client.Note { return client.Note{Name: name, Value: []byte(value)} }

// A call of Jobs reads past the open transaction of a next round. That round still loses to the replacement before it.
func TestNextRoundLosesAfterAScanHasPassedIt(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID)
		pin := f.pinFinish(f.take("0/1")[0])
		f.log.add(record{id: "a", replaces: true})
		f.log.addInTxn(1, record{id: "a", replaces: true})
		kit.Check(f, pin.Link([]ledger.Place{{TopicPartition: jobs, Offset: 2}}))
		for _, err := range f.queue.Reader.Scan(f.Context(), query.Query{}) {
			kit.Check(f, err)
		}
		f.log.commit(1)
		kit.Check(f, pin.Resolve(true))
		synctest.Wait()
		f.wantDrained("1/1")
	})
}
