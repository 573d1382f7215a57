package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestUnfinishedLooksUpOnlyTheStragglersOfTheHistory(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 0, func(f *fixture) {
		f.log.add(record{}, record{due: 2 * time.Hour}, record{})
		f.wantDrained("0/1", "2/1")
		time.Sleep(2 * time.Hour)
		f.wantDrained("1/1")
		for range 100 {
			time.Sleep(time.Second)
			f.log.add(record{})
			f.drain()
		}

		u := kit.Must(f.queue.Reader.Unfinished(jobs))(f)
		kit.Eq(f, "records of the history", u.Finished, []meta.Range{{From: 1, To: 2}, {From: 3, To: 103}})
		kit.Eq(f, "spans that were read", u.Spans, 1)

		f.leave()
		time.Sleep(time.Hour)
		kit.Eq(f, "records after KeepFinished", kit.Must(f.queue.Reader.Unfinished(jobs))(f).Finished, nil)
	})
}
