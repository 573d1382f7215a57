package queue

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var withID = record{id: "a"}

// wantNoTraceOfIDs expects that marks and ended ids go once they can block no record.
func (f *fixture) wantNoTraceOfIDs() {
	f.Helper()
	time.Sleep(f.settings.DedupWindow + 2*ledger.ForgetSlack)
	kit.Eq(f, "marks, freed ids and accepted ids",
		[]int64{f.entries(jobtable.Arrivals), f.entries(jobtable.FreedIDs), f.entries(jobtable.AcceptedIDs)}, []int64{0, 0, 0})
}

// The repeats are not durable, so the queue cannot have read them when the first job ends.
func TestFreedIDBlocksWhatArrivedBefore(t *testing.T) {
	for _, end := range []lease.AckType{lease.Accept, lease.Reject} {
		for _, restart := range []func(*fixture){func(*fixture) {}, (*fixture).crash, func(f *fixture) { f.reopen(0) }} {
			withQueue(t, meta.Queue{Topics: fakeTopics}, 0, func(f *fixture) {
				f.log.add(withID)
				first := f.take("0/1")[0]
				f.second.write(withID, record{})
				f.more.write(withID)
				f.answer(lease.Ack{Lease: first, Type: end})
				kit.Eq(f, "freed ids", f.entries(jobtable.FreedIDs), 1)

				restart(f)
				f.wantDrained("jobs1:1/1")
				f.wantNoTraceOfIDs()
				f.second.add(withID)
				f.wantDrained("jobs1:2/1")
			})
		}
	}
}

func TestRecordAfterTheEndOfItsIDRuns(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID)
		first := f.take("0/1")[0]
		f.log.write(withID)
		f.accept(first)
		f.log.write(withID)
		f.wantDrained("2/1")
		f.wantNoTraceOfIDs()
	})
}

func TestRecordOfATransactionArrivesWithItsCommit(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID, record{id: "b"})
		leases := f.take("0/1", "1/1")
		f.log.addInTxn(1, withID)
		f.log.addInTxn(2, record{id: "b"})
		f.log.commit(2)
		f.accept(leases...)
		f.log.commit(1)
		f.wantDrained("2/1")
		f.wantNoTraceOfIDs()
	})
}

// The producer of a transaction may be in another process, and commit after a restart of this one.
func TestTransactionThatOutlivesARestartArrivesWithItsCommit(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.second.addInTxn(1, withID)
		f.reopen(0)
		f.log.add(withID)
		f.wantDrained("0/1")
		f.second.commit(1)
		f.wantDrained("jobs1:0/1")
	})
}

func TestWindowCountsUntilTheArrival(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		withQueue(t, meta.Queue{DedupWindow: time.Minute}, 0, func(f *fixture) {
			f.log.add(withID, record{id: "b"}, record{id: "c"})
			f.wantDrained("0/1", "1/1", "2/1")
			f.leave()
			if restarts {
				f.close()
				f.start(false)
			}
			time.Sleep(50 * time.Second)
			f.second.add(withID)
			time.Sleep(20 * time.Second)
			f.second.add(record{id: "b"}, record{id: "c", age: 30 * time.Second})
			time.Sleep(time.Hour)

			f.reopen(time.Hour)
			f.wantDrained("jobs1:1/1", "jobs1:2/1")
			f.wantNoTraceOfIDs()
		})
	}
}

func TestRevivedJobYieldsToAnUnreadRecordWithItsID(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(withID)
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
		f.second.write(record{}, withID)
		kit.Eq(f, "revived", kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f), 0)
		f.wantDrained("jobs1:0/1", "jobs1:1/1")
	})
}

func TestJobWhoseRecordIsGoneBlocksNoID(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.second.add(record{id: "a", due: time.Hour})
		f.wantDrained()
		f.second.engine.change(func() { f.second.start = 1 })
		f.log.add(withID)
		f.wantDrained("0/1")
	})
}

// idModel decides at each arrival whether the record is a duplicate. It does not know when the queue reads.
type idModel struct {
	*fixture
	open     map[string]bool
	accepted map[string]time.Time
}

func (m *idModel) arrive(id string) {
	if time.Since(m.accepted[id]) >= m.settings.DedupWindow {
		m.open[id] = true
	}
}

// work starts up to n jobs, and ends each.
func (m *idModel) work(n int, end lease.AckType) {
	for _, l := range m.acquireNow(n) {
		kit.Eq(m, fmt.Sprintf("%s offset %d has an open id, %s", l.TopicPartition, l.Offset, l.JobID()), m.open[l.JobID()], true)
		m.open[l.JobID()] = end == lease.Release
		if end == lease.Accept {
			m.accepted[l.JobID()] = time.Now()
		}
		m.answer(lease.Ack{Lease: l, Type: end})
	}
}

func TestIDsAsAModel(t *testing.T) {
	rng := kit.Rand(t)
	for round := range kit.Rounds(12, 400) {
		settings := meta.Queue{Topics: fakeTopics, MaxAttempts: -1, PerKey: int32(round / 2 % 2)}
		settings.DedupWindow = time.Duration(round%2) * 10 * time.Second
		withQueue(t, settings, 0, func(f *fixture) {
			m := &idModel{f, map[string]bool{}, map[string]time.Time{}}
			logs := []*fakeLog{f.log, f.second, f.more}
			inTxn := map[*fakeLog][]string{}
			commit := func(log *fakeLog) {
				if len(inTxn[log]) > 0 {
					log.commit(1)
				}
				for _, id := range inTxn[log] {
					m.arrive(id)
				}
				inTxn[log] = nil
			}
			for range 60 {
				log := logs[rng.IntN(len(logs))]
				r := record{id: fmt.Sprint(rng.IntN(4)), key: fmt.Sprint(rng.IntN(2))}
				switch n := rng.IntN(24); {
				case n < 8:
					log.write(r)
					m.arrive(r.id)
				case n < 10:
					log.addInTxn(1, r)
					inTxn[log] = append(inTxn[log], r.id)
				case n < 13:
					commit(log)
				case n < 18:
					m.work(1+rng.IntN(2), lease.AckType(rng.IntN(3)))
				case n < 20:
					f.cancel(query.Filter{ID: r.id})
					m.open[r.id] = false
				case n < 23:
					time.Sleep(7 * time.Second)
				default:
					f.reopen(0)
				}
			}
			for _, log := range logs {
				commit(log)
			}
			for range 5 {
				m.work(4, lease.Accept)
			}
			for id, isOpen := range m.open {
				kit.Eq(f, "id "+id+" has yet to run", isOpen, false)
			}
			f.wantNoTraceOfIDs()
		})
	}
}
