package queue

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var release = jobtable.Undo{Name: "release", Topic: jobs.Topic, Partition: -1}

func (f *fixture) noteUndo(l *lease.Lease) {
	kit.Must(l.Save(note("undo:release", `{"jobs":1}`), release))(f)
}

// startChild gives a job a child at the next offset of f.log, and takes that.
func (f *fixture) startChild(parent *lease.Lease, name string) *lease.Lease {
	pin := kit.Must(parent.PinSave(note(name, ""), []notes.NewChild{{Name: name, Topic: jobs.Topic}}))(f)
	offset := f.log.end
	f.log.addInTxn(1, record{isChild: true})
	kit.Check(f, pin.Link([]ledger.Place{{TopicPartition: jobs, Offset: offset}}))
	kit.Check(f, f.queue.Flush(f.Context()))
	f.log.commit(1)
	kit.Check(f, pin.Resolve(true))
	return f.take(fmt.Sprint(offset, "/1"))[0]
}

// watchUndos returns a flag that is set when the queue tries to enqueue an undo.
func (f *fixture) watchUndos() *atomic.Bool {
	var isUndone atomic.Bool
	f.queue.coordinator.SetUndoProducer(func(pin *unwind.Pin) error {
		isUndone.Store(true)
		return pin.Resolve(false)
	})
	return &isUndone
}

// locked calls fn with the queue's lock and the first partition.
func (f *fixture) locked(fn func(p *ledger.Partition)) {
	kit.Check(f, f.queue.ledger.Lock())
	defer f.queue.ledger.Unlock()
	fn(f.queue.partition(jobs).Partition)
}

// Release 5 leaves no verdict with the children of a job that it cancels. Only the history then says how the parent has ended, and only
// an undo that has not run shows a skipping. (G28)
func TestOrphanOfAnEarlierReleaseIsJudgedByTheHistory(t *testing.T) {
	for _, c := range []struct {
		keepFinished time.Duration
		skippedUndo  string // the job that has noted it
		isUndone     bool
	}{{time.Hour, "", true}, {time.Hour, "parent", false}, {time.Hour, "sibling", false}, {0, "", false}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withQueue(t, meta.Queue{KeepFinished: c.keepFinished}, 0, func(f *fixture) {
				isUndone := f.watchUndos()
				f.second.add(record{})
				parent := f.take("jobs1:0/1")[0]
				orphan := f.startChild(parent, "orphan")
				sibling := f.startChild(parent, "sibling")
				switch c.skippedUndo {
				case "parent":
					f.noteUndo(parent)
				case "sibling":
					f.noteUndo(sibling)
				}
				f.accept(sibling)
				time.Sleep(time.Second)
				order := rules.Order{SkipsUndo: c.skippedUndo != ""}
				kit.Must(f.queue.Operator.CancelBy(f.Context(), query.Filter{Partition: new(int32(1))}, order))(f)
				f.accept(parent)
				time.Sleep(time.Second)
				f.locked(func(p *ledger.Partition) { p.Table.RemoveNote(0, new(jobtable.Verdict).Note().Kind, "") })

				f.noteUndo(orphan)
				f.accept(orphan)
				synctest.Wait()
				kit.Eq(f, "the undo is enqueued", isUndone.Load(), c.isUndone)
			})
		})
	}
}

func TestEndingThatDropsUndosWakesAJobThatAnEarlierReleaseHasBlocked(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(record{id: "a"})
		first := f.take("0/1")[0]
		f.noteUndo(first)
		kit.Must(f.queue.Operator.CancelBy(f.Context(), query.Filter{ID: "a"}, rules.Order{SkipsUndo: true}))(f)
		f.log.add(record{id: "a"})
		f.find(query.Filter{ID: "a"}) // this classifies the record
		f.locked(func(p *ledger.Partition) {
			next := kit.Must(p.Table.GetSingle(1))(f)
			kit.Must(p.Apply(next, next, rules.Event{Kind: rules.Blocked, Until: time.Now().Add(time.Hour).UnixMilli()}))(f)
		})
		f.accept(first)
		time.Sleep(time.Second)
		f.wantDrained("1/1")
	})
}

// dieTwice leaves two dead jobs with one id. The first has an undo without a token.
func (f *fixture) dieTwice() {
	f.log.add(record{id: "a"})
	first := f.take("0/1")[0]
	f.noteUndo(first)
	f.answer(lease.Ack{Lease: first, Type: lease.Reject})
	f.log.add(record{id: "a"})
	f.answer(lease.Ack{Lease: f.take("1/1")[0], Type: lease.Reject})
}

// On Kafka the history arrives after a takeover. (G28)
func TestRetryAllWaitsForTheHistory(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 0, func(f *fixture) {
		isUndone := f.watchUndos()
		f.dieTwice()
		synctest.Wait()
		arrived := make(chan struct{})
		f.locked(func(p *ledger.Partition) { p.Queue.HistoryArrived = arrived })
		began := time.Now()
		time.AfterFunc(time.Second, func() { close(arrived) })
		kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f)
		kit.Eq(f, "it has waited", time.Since(began) >= time.Second, true)
		time.Sleep(2 * time.Second)
		kit.Eq(f, "the undo is enqueued", isUndone.Load(), true)
	})
}

func TestRetryAllUndoesAJobWhoseFirstDeathCameBeforeItsUndo(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		isUndone := f.watchUndos()
		f.log.add(record{id: "a"})
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
		kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f)
		first := f.take("0/1")[0]
		f.noteUndo(first)
		f.answer(lease.Ack{Lease: first, Type: lease.Reject})
		f.log.add(record{id: "a"})
		f.answer(lease.Ack{Lease: f.take("1/1")[0], Type: lease.Reject})
		kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f)
		synctest.Wait()
		kit.Eq(f, "the undo is enqueued", isUndone.Load(), true)
	})
}
