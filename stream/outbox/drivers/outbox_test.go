//go:build linux

package drivers

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestOnceTellsJobsApart(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("a")
		box := w.box()
		relayed := streamtest.ReadAll(w.t, w.eng, topic)[0]

		tx := w.begin()
		kit.Must(box.Once(w.t.Context(), tx, &stream.Delivery{Record: relayed}))(w.t)
		kit.Check(w.t, tx.Rollback())
		kit.Eq(w.t, "after a rollback", w.once(box, relayed), true)
		kit.Eq(w.t, "after a commit", w.once(box, relayed), false)
		kit.Eq(w.t, "in another scope", w.once(box.Scope("\x00\xff"), relayed), true)

		deadLetter := relayed
		deadLetter.Topic = "dead"
		kit.Eq(w.t, "in another topic", w.once(box, deadLetter), true)

		w.addRecords(relayed)
		w.settle()
		kit.Eq(w.t, "added again", w.handleAll(), []string{"a"})

		direct := stream.Record{Topic: topic, Offset: 7, Timestamp: time.UnixMilli(1)}
		kit.Eq(w.t, "without a token", w.once(box, direct), true)
		kit.Eq(w.t, "without a token, again", w.once(box, direct), false)
		direct.Timestamp = time.UnixMilli(2)
		kit.Eq(w.t, "at an offset that is used again", w.once(box, direct), true)
	})
}

// A handler that has lost its lease runs beside the next attempt.
func TestOnceWaitsForAnOpenTransaction(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	for offset, commits := range []bool{true, false} {
		d := &stream.Delivery{Topic: topic, Offset: int64(offset)}
		early, late := w.begin(), w.begin()
		kit.Must(w.box().Once(t.Context(), early, d))(t)
		var first bool
		done := make(chan error)
		go func() {
			var err error
			first, err = w.box().Once(t.Context(), late, d)
			done <- err
		}()
		kit.Await(t, hang, "the lock", w.waitsForLock)
		if commits {
			kit.Check(t, early.Commit())
		} else {
			kit.Check(t, early.Rollback())
		}
		kit.Check(t, <-done)
		kit.Check(t, late.Commit())
		kit.Eq(t, "first", first, !commits)
	}
}

func (w *world) waitsForLock() (waits bool) {
	kit.Check(w.t, w.db.QueryRow("SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)").Scan(&waits))
	return waits
}

func TestErrorsOfTheDatabaseReachTheCaller(t *testing.T) {
	onSQLite(t, func(w *world) {
		tx := w.begin()
		defer tx.Rollback()
		w.onNext("INSERT", failBefore)
		kit.Eq(w.t, "Add fails", errors.Is(w.box().Add(w.t.Context(), tx, job("a")), errInjected), true)
		w.onNext("INSERT", failAfter)
		first, err := w.box().Once(w.t.Context(), tx, &stream.Delivery{})
		kit.Eq(w.t, "Once fails", !first && errors.Is(err, errInjected), true)
	})
}

func TestLargestAndSmallestStatement(t *testing.T) {
	onBoth(t, func(w *world) {
		for _, count := range []int{0, 10_000} {
			query, args, err := w.box().Statement(jobs(numbered("job", count)...)...)
			kit.Check(w.t, err)
			w.exec(query, args...)
			kit.Eq(w.t, "rows", w.count(pending), count)
		}
	})
}
