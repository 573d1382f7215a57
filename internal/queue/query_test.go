package queue

import (
	"errors"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var errBroken = errors.New("the log is broken")

func TestLookupsSeeBehindOpenTransactions(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			f.log.addInTxn(1, record{id: "open"}, record{})
			f.log.addInTxn(2, record{id: "committed"})
			f.log.addInTxn(3, record{id: "aborted"})
			f.log.write(record{id: "scheduled", due: time.Hour}, record{id: "plain"})
			kit.Eq(f, "jobs", f.find(query.Filter{}), []string{"4 scheduled", "5 deferred"})

			f.log.commit(2)
			f.log.abort(3)
			kit.Eq(f, "committed job", f.find(query.Filter{ID: "committed"}), []string{"2 deferred"})
			kit.Eq(f, "cancelled", f.cancel(query.Filter{ID: "scheduled"}), 1)
			kit.Eq(f, "cancelled in transactions", f.cancel(query.Filter{ID: "open"})+f.cancel(query.Filter{ID: "aborted"}), 0)
			if restarts {
				f.crash()
			}
			f.takeNothing()

			f.log.commit(1)
			f.take("0/1", "1/1", "2/1", "5/1")
		})
	}
}

func TestLookupFindsAReplacementBehindABacklog(t *testing.T) {
	withLimits(t, ledger.TinyLimits(1), meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(withID)
		f.second.add(distinctIDs(100)...)
		f.second.add(record{id: withID.id, replaces: true})
		kit.Eq(f, "job", f.find(query.Filter{ID: withID.id}), []string{"100 fresh"})
	})
}

// "Not known" must not pass for "nothing is there".
func TestLookupReportsWhatItCannotRead(t *testing.T) {
	for _, fail := range []func(*fakeLog, error){
		func(l *fakeLog, err error) { l.change(func() { l.boundsErr = err }) },
		func(l *fakeLog, err error) { l.change(func() { l.syncErr = err }) },
		func(l *fakeLog, err error) { l.failRead(0, err) },
	} {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			fail(f.log, errBroken)
			f.log.write(withID, record{})
			for _, filter := range []query.Filter{{ID: "a"}, {}} {
				_, err := f.queue.Operator.Cancel(f.Context(), filter)
				f.wantError(err, errBroken)
			}
			time.AfterFunc(time.Minute, func() { fail(f.log, nil) })
			f.take("0/1", "1/1")
			kit.Eq(f, "cancelled once it can be read", f.cancel(query.Filter{ID: "a"}), 1)
		})
	}
}

func TestLookupEndsWithItsAnswer(t *testing.T) {
	withLimits(t, ledger.TinyLimits(1), meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(distinctIDs(100)...)
		f.second.add(withID)
		kit.Eq(f, "job", f.find(query.Filter{ID: "a"}), []string{"0 fresh"})
		kit.Eq(f, "it has classified little of the other partition", f.classified() < 10, true)
	})
}
