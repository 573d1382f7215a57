//go:build linux

package drivers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realpostgres"
	"github.com/runnelmq/runnel/stream"
	typed "github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// allReadsToStandby takes the chance out of Pgpool-II's choice of a server for a connection.
const allReadsToStandby = "backend_weight0 = 0"

// eagerPgpool turns off what else would keep a read on the primary: a comment, a volatile function, or an earlier write. It adds the cache.
var eagerPgpool = []string{
	allReadsToStandby, "allow_sql_comments = on", "read_only_function_list = '.*'", "disable_load_balance_on_write = 'off'",
	"statement_level_load_balance = on", "memory_cache_enabled = on", "memqcache_total_size = 4MB", "memqcache_max_num_cache = 1000",
}

// Behind Pgpool-II and a standby that lags, each job runs once, each wait gets its result, and no read reaches the standby.
func TestPgpool(t *testing.T) {
	if *pgpoolProgram == "" {
		t.Skip("needs -pgpool")
	}
	replica := startStandby(t)
	usual := startPgpool(t, replica, allReadsToStandby)
	eager := startPgpool(t, replica, eagerPgpool...)
	behind := func(t *testing.T, proxy *realpostgres.Server, options string) *world {
		w := newWorld(t, newPostgres(t))
		w.database = w.at(proxy) // for the instances; the test's own statements still go to the primary
		w.Source += options
		return w
	}

	t.Run("extended protocol", func(t *testing.T) { runJobsWithWaits(behind(t, usual, ""), 200) })
	t.Run("simple protocol", func(t *testing.T) { runJobsWithWaits(behind(t, usual, "&default_query_exec_mode=simple_protocol"), 40) })
	t.Run("eager", func(t *testing.T) { runJobsWithWaits(behind(t, eager, ""), 40) })
	t.Run("backlog", func(t *testing.T) { shareABacklog(behind(t, usual, "")) })
}

// runJobsWithWaits lets four requests at a time enqueue a job and wait for it, through the connections of an instance.
func runJobsWithWaits(w *world, count int) {
	db := w.open(nil)
	defer db.Close()
	db.SetMaxIdleConns(8)
	var runs, unknown atomic.Int64
	q := kit.Must(typed.Open(w.t.Context(), w.eng, typed.Config{Name: "echoes", Logger: discard}))(w.t)
	echo.Handle(q, func(context.Context, *typed.Job[string]) error {
		runs.Add(1)
		return nil
	})
	streamtest.Go(w.t, q.Run)
	box := outbox.New(db, w.config)
	w.relay = startRelay(box, w.eng)
	defer w.stop()

	request := func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), hang)
		defer cancel()
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		ticket, err := outbox.Enqueue(ctx, box, tx, q, echo, "")
		if err := errors.Join(err, tx.Commit()); err != nil {
			return err
		}
		return ticket.Wait(ctx)
	}
	const requesters = 4
	var all sync.WaitGroup
	for range requesters {
		all.Go(func() {
			for range count / requesters {
				if err := request(); errors.Is(err, stream.ErrUnknownJob) {
					unknown.Add(1)
				} else if err != nil {
					w.t.Error(err)
				}
			}
		})
	}
	all.Wait()
	w.settle()

	const outcome = "%d records, %d runs, %d unknown jobs, %d lines of log"
	records := len(streamtest.ReadAll(w.t, w.eng, kit.Must(echo.Record(q, ""))(w.t).Topic))
	got := fmt.Sprintf(outcome, records, runs.Load(), unknown.Load(), strings.Count(w.warnings(), "\n"))
	kit.Eq(w.t, "outcome", got, fmt.Sprintf(outcome, count, count, 0, 0))
}

// shareABacklog lets the leader die between a commit and its marks, in the first of several rounds. Another instance sends the rest.
func shareABacklog(w *world) {
	connect, _ := w.newServer()
	first := w.join(connect())
	first.dieAt(marking, false)
	values := numbered("job", kit.Rounds(3000, 100_000))
	w.add(values...)
	first.box.Notify()
	kit.Await(w.t, hang, "the end of the leader", first.relay.ended)

	second := w.join(connect())
	first.start()
	kit.Await(w.t, hang, "the backlog", func() bool { return w.count(pending) == 0 })
	w.deliver("last")
	second.want(append(values, "last")...)
	kit.Eq(w.t, "a standby has answered", strings.Contains(w.warnings(), "standby"), false)
}
