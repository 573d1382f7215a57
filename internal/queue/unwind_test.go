package queue

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/unwind"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// 306ef90d leaves no verdict with the children of a job that it cancels. Only the history then says how the parent has ended. (G28)
func TestOrphanOfAnEarlierReleaseIsJudgedByTheHistory(t *testing.T) {
	for _, c := range []struct {
		keepFinished        time.Duration
		skipsUndo, isUndone bool
	}{{time.Hour, false, true}, {time.Hour, true, false}, {0, false, false}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withQueue(t, meta.Queue{KeepFinished: c.keepFinished}, 0, func(f *fixture) {
				var isUndone atomic.Bool
				f.queue.coordinator.SetUndoProducer(func(pin *unwind.Pin) error {
					isUndone.Store(true)
					return pin.Resolve(false)
				})
				undo := jobtable.Undo{Name: "release", Topic: jobs.Topic, Partition: -1}
				f.second.add(record{})
				parent := f.take("jobs1:0/1")[0]
				if c.skipsUndo { // only an undo of its own that has not run shows the skipping
					kit.Must(parent.Save(note("undo:release", `{"jobs":1}`), undo))(f)
				}
				pin := f.spawn(parent, record{})
				f.log.commit(1)
				kit.Check(f, pin.Resolve(true))
				kit.Must(f.queue.Operator.CancelBy(f.Context(), query.Filter{Partition: new(int32(1))}, rules.Order{SkipsUndo: c.skipsUndo}))(f)
				f.answer(lease.Ack{Lease: parent, Type: lease.Accept})
				time.Sleep(time.Second)

				kit.Check(f, f.queue.ledger.Lock())
				table := f.queue.partition(jobs).Table
				verdict, found, err := table.Verdict(0)
				table.RemoveNote(0, verdict.Note().Kind, "")
				f.queue.ledger.Unlock()
				kit.Eq(f, "the child has had a verdict", found && err == nil, c.skipsUndo)

				child := f.take("0/1")[0]
				kit.Must(child.Save(note("undo:release", `{"jobs":1}`), undo))(f)
				f.accept(child)
				synctest.Wait()
				kit.Eq(f, "the undo is enqueued", isUndone.Load(), c.isUndone)
			})
		})
	}
}
