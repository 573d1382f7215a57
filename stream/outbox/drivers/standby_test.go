//go:build linux

package drivers

import (
	"context"
	"database/sql"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
)

const (
	standbyWarning = "a standby of PostgreSQL has answered a read"
	standbyError   = "a standby of PostgreSQL has answered, and may lag behind; connect to the primary"
)

// Each read has the clause that proxies look for. It waits for no lock of a row, takes none, and needs no right but SELECT.
func TestReadsOnlyLookLikeLocks(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	for _, query := range w.relayStatements() {
		verb := strings.Fields(query)[0]
		if verb != "INSERT" && verb != "UPDATE" && verb != "DELETE" && !strings.HasSuffix(query, " FOR UPDATE") {
			t.Errorf("a proxy would send this to a standby: %s", query)
		}
	}

	q := w.openQueue(w.eng, stream.QueueConfig{})
	ticket := w.enqueue(w.box(), q, "a")
	w.settle()
	w.stop()
	role := "reader_" + w.Place
	w.exec("CREATE ROLE " + role + " LOGIN; GRANT USAGE ON SCHEMA " + w.Place + " TO " + role + "; GRANT SELECT ON runnel_outbox TO " + role)
	w.exec("ALTER ROLE " + role + " SET default_transaction_read_only = on")
	w.exec("REVOKE EXECUTE ON FUNCTION pg_is_in_recovery() FROM PUBLIC")
	ticket.Outbox = outbox.New(w.connectWith("test@", role+"@"), w.config)
	locker := w.begin()
	defer locker.Rollback()
	kit.Must(locker.Exec("SELECT FROM runnel_outbox FOR UPDATE"))(t)
	w.wantResult(ticket, "a")
}

// The names in the frame of a read hide no table of the same name.
func TestNamesOfTheFrame(t *testing.T) {
	for _, name := range []string{"answer", "server", "q"} {
		w := newWorld(t, newPostgres(t))
		w.config.Name = name
		w.exec(w.box().Schema())
		w.start()
		w.wantResult(w.enqueue(w.relay.Outbox, w.openQueue(w.eng, stream.QueueConfig{}), "a"), "a")
	}
}

// Reads reach a standby in spite of their clause. Nothing acts on its answers, and a logged line or the error names the cause.
func TestAnswersOfAStandby(t *testing.T) {
	replica := startStandby(t)
	for _, test := range []struct {
		name string
		run  func(*world, standby)
	}{
		{"proxy that keeps transactions together", readsAreRepeatedInATransaction},
		{"proxy that splits transactions", relayWaitsForThePrimary},
		{"tickets", ticketsOutwaitAStandby},
		{"tickets that stay in doubt", ticketsNameTheStandby},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(newWorld(t, newPostgres(t)), replica) })
	}
}

func (w *world) boxBehind(replica standby, splitsTransactions bool) *outbox.Outbox {
	db := sql.OpenDB(naiveProxy{w.Source, w.at(replica.Server).Source, splitsTransactions})
	w.t.Cleanup(func() {
		w.stop()
		kit.Check(w.t, db.Close())
	})
	return outbox.New(db, w.config)
}

func (w *world) boxOn(replica standby) *outbox.Outbox {
	return outbox.New(w.connectWith(w.Source, w.at(replica.Server).Source), w.config)
}

func readsAreRepeatedInATransaction(w *world, replica standby) {
	w.add("a")
	replica.freeze(w)
	box := w.boxBehind(replica, false)
	w.relay = startRelay(box, w.eng)
	w.send("b")
	w.wantResult(w.enqueue(box, w.openQueue(w.eng, stream.QueueConfig{}), "c"), "c")
	w.want("a", "b")
	kit.Contains(w.t, w.warnings(), standbyWarning, "connect to the primary")
	kit.Eq(w.t, "lines of log", strings.Count(w.warnings(), "\n"), 1)
}

// The standby shows a row as pending that was sent.
func relayWaitsForThePrimary(w *world, replica standby) {
	w.add("a")
	replica.freeze(w)
	w.settle()
	w.stop()

	w.relay = startRelay(w.boxBehind(replica, true), w.eng)
	kit.Await(w.t, hang, "an error or a row", func() bool { return w.log.Count(standbyError) > 0 || w.metrics().Sent > 0 })
	w.want("a")
	kit.Await(w.t, hang, "the error in the metrics", func() bool { return w.metrics().Err != nil })
	kit.Contains(w.t, w.metrics().Err.Error(), standbyError)
}

// A process that only waits may be connected to a standby, and gets its results all the same.
func ticketsOutwaitAStandby(w *world, replica standby) {
	w.config.StatementTimeout = hang
	w.config.Poll = 20 * time.Millisecond
	q := w.openQueue(w.eng, stream.QueueConfig{DedupWindow: time.Hour})
	w.start()
	thaw := replica.freeze(w)
	box := w.boxOn(replica)
	w.wantResult(w.enqueue(box, q, "first", stream.JobID("x")), "first")
	kit.Contains(w.t, w.warnings(), standbyWarning)

	// Only its mark leads from the row of a duplicate to a job.
	duplicate := w.enqueue(box, q, "second", stream.JobID("x"))
	ctx, cancel := context.WithTimeout(w.t.Context(), 100*time.Millisecond)
	defer cancel()
	kit.Is(w.t, duplicate.Wait(ctx), context.DeadlineExceeded)
	thaw()
	w.wantResult(duplicate, "first")
}

// The standby lacks one row, and has an error in another that is gone on the primary. A row that is pending there is no cause for doubt.
func ticketsNameTheStandby(w *world, replica standby) {
	q := w.openQueue(w.eng, stream.QueueConfig{})
	const patience = 250 * time.Millisecond
	w.config.StatementTimeout = patience
	box := w.boxOn(replica)
	waiting := w.enqueue(box, q, "a")
	failed := w.enqueue(box, q, "b")
	w.exec("UPDATE runnel_outbox SET error = 'too large' WHERE id = $1", failed.Row)
	replica.freeze(w)
	w.exec("UPDATE runnel_outbox SET error = NULL")
	missing := w.enqueue(box, q, "c")

	// On a busy machine, a statement can take longer than the short timeout.
	outcome := func(ticket outbox.Ticket, limit time.Duration) (err error) {
		kit.Await(w.t, hang, "an answer in time", func() bool {
			ctx, cancel := context.WithTimeout(w.t.Context(), limit)
			defer cancel()
			err = ticket.Wait(ctx)
			return err == nil || !strings.Contains(err.Error(), "has not answered")
		})
		return err
	}
	kit.Is(w.t, outcome(missing, patience/2), context.DeadlineExceeded)
	kit.Says(w.t, outcome(missing, hang), stream.ErrUnknownJob, standbyError)
	kit.Says(w.t, outcome(failed, hang), outbox.ErrRowFailed, "too large")
	kit.Is(w.t, outcome(waiting, 3*patience), context.DeadlineExceeded)

	// A failed row, and the missing row of an old ticket, need no patience.
	w.config.StatementTimeout = 2 * hang
	failed.Outbox = w.boxOn(replica)
	kit.Is(w.t, outcome(failed, hang), outbox.ErrRowFailed)
	missing.Outbox = failed.Outbox
	missing.UnixMilli -= (2 * time.Hour).Milliseconds()
	kit.Is(w.t, outcome(missing, hang), stream.ErrUnknownJob)

	// The standby stays as it is, but the engine has the job.
	w.start()
	waiting.Outbox = w.boxOn(replica)
	w.wantResult(waiting, "a")
}
