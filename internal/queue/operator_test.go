package queue

import (
	"testing"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestRunNowDurablyResetsTheChosenRecords(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 1}, 2, func(f *fixture) {
		for _, l := range f.take("0/1", "1/1") {
			f.answer(lease.Ack{Lease: l, Type: lease.Release, Reason: "bad"})
		}
		revived := kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{Offset: new(int64(1))}))(f)
		kit.Eq(f, "revived", revived, 1)

		f.crash()
		f.take("1/1")
		kit.Eq(f, "dead", f.dead(), []string{"0: bad"})
	})
}
