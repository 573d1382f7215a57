//go:build linux

package drivers

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestOnlyCommittedRowsAreProduced(t *testing.T) {
	onBoth(t, func(w *world) {
		w.exec(w.box().Schema()) // it can be repeated
		w.add("a", "b")
		kit.Check(w.t, w.begin(job("rolled back")).Rollback())
		w.add()
		w.send("c")
		w.want("a", "b", "c")
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}

func TestRecordsArriveAsTheyWereAdded(t *testing.T) {
	onBoth(t, func(w *world) {
		streamtest.CreateTopic(w.t, w.eng, "wide", 3)
		w.config.Producer = stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksNone}
		added := []stream.Record{
			{Topic: "wide", Partition: 1, Key: []byte{}, Timestamp: time.UnixMilli(1234), Sequence: 9},
			{Topic: "wide", Partition: 2, Value: []byte{0, 255}, Headers: []stream.Header{stream.JobID("x"), {Key: "nil"}}},
		}
		w.addRecords(added...)
		w.settle()
		got := streamtest.ReadAll(w.t, w.eng, "wide")
		for i, r := range got {
			kit.Eq(w.t, "partition", r.Partition, added[i].Partition)
			kit.Eq(w.t, "last header", r.Headers[len(r.Headers)-1].Key, "runnel.outbox")
			got[i].Headers = r.Headers[:len(r.Headers)-1]
		}
		streamtest.RequireRecords(w.t, got, added...)
		kit.Eq(w.t, "timestamp", got[0].Timestamp.UnixMilli(), 1234)
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}

// A transaction with a low id commits after the relay has sent higher ones.
func TestRowsThatCommitOutOfOrder(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	first := w.begin(job("first"))
	second := w.begin(job("second"))
	w.send("third")
	kit.Check(t, second.Commit())
	w.add("fourth")
	w.relay.Notify()
	kit.Await(t, hang, "the fourth row", func() bool { return w.count(pending+" AND id > 2") == 0 })
	w.want("third", "second", "fourth")

	// The late row comes before the rows of a list that is not marked yet.
	w.sendWithoutMarks("fifth")
	kit.Check(t, first.Commit())
	w.settle()
	w.want("third", "second", "fourth", "fifth", "first")
}

func TestCrashBeforeTheMarks(t *testing.T) {
	onBoth(t, func(w *world) {
		w.sendWithoutMarks("a", "b")
		kit.Eq(w.t, "pending rows", w.count(pending), 2)
		w.eng = streamtest.PowerCut(w.t, w.eng)
		w.send("c")
		w.want("a", "b", "c")
	})
}

// A session that cannot read the newest list, or mark its rows, must send nothing.
func TestRepairOfTheMarksFails(t *testing.T) {
	for _, fault := range []func(w *world){
		func(w *world) { w.onNext(marking, failBefore) },
		func(w *world) { w.withFaults().failConsumer.Store(true) },
	} {
		onSQLite(t, func(w *world) {
			w.sendWithoutMarks("a")
			fault(w)
			w.settle()
			w.want("a")
		})
	}
}

func TestListTopicGivesWayToAPolicy(t *testing.T) {
	for _, refusal := range []error{stream.ErrUnsupported, stream.ErrInvalidConfig} {
		onSQLite(t, func(w *world) {
			w.withFaults().policy = refusal
			w.send("a")
			w.want("a")
		})
	}
}

func TestNotifySparesThePoll(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.start()
		time.Sleep(time.Second / 2)
		w.add("polled")
		time.Sleep(time.Second/2 - 1)
		w.want()
		time.Sleep(time.Second / 2)
		w.want("polled")

		w.add("notified")
		w.relay.Scope("any").Notify()
		time.Sleep(time.Second / 10)
		w.want("polled", "notified")
	})
}

// Each statement of a relay that starts, repairs marks, sends, sets rows aside and prunes fails once, before or after
// its effect.
func TestEveryStatementFails(t *testing.T) {
	for _, fail := range []func(func() error) error{failBefore, failAfter} {
		for nth, reached := int64(1), true; reached; nth++ {
			onSQLite(t, func(w *world) {
				w.addRecords(stream.Record{Topic: "late", Value: []byte("waited")})
				w.send("lost")
				w.stop()
				w.eng = streamtest.New(w.t)
				for _, name := range []string{topic, "probes", "late"} {
					streamtest.CreateTopic(w.t, w.eng, name, 1)
				}
				w.addRecords(job("a"), stream.Record{Topic: "never"}, job("b"))

				var statements atomic.Int64
				w.hook.Store(new(hook(func(_ string, run func() error) error {
					if statements.Add(1) == nth {
						return fail(run)
					}
					return run()
				})))
				w.start()
				time.Sleep(900 * time.Millisecond)
				w.hook.Store(nil)
				reached = statements.Load() >= nth
				kit.Eq(w.t, "the fault is logged", strings.Contains(w.log.String(), errInjected.Error()), reached)
				w.want("lost", "a", "b")
				streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, w.eng, "late"), "waited")
				kit.Eq(w.t, "rows that are not marked", w.count("session IS NULL"), 1)
				kit.Eq(w.t, "pending rows", w.count(pending), 0)
			})
		}
	}
}

func TestFaultsOfTheEngine(t *testing.T) {
	for name, fault := range map[string]func(t testing.TB, eng *stream.Engine) func(){
		"failed commit":   streamtest.FailNextCommit,
		"full disk":       streamtest.FillDisk,
		"failed metadata": streamtest.FailMetadata,
		"unknown commit":  func(t testing.TB, e *stream.Engine) func() { return streamtest.UnknownNextCommit(t, e, false) },
		"hidden commit":   func(t testing.TB, e *stream.Engine) func() { return streamtest.UnknownNextCommit(t, e, true) },
		"jobs offline":    func(t testing.TB, e *stream.Engine) func() { return streamtest.TakeOffline(t, e, topic, 0) },
		"lists offline":   func(t testing.TB, e *stream.Engine) func() { return streamtest.TakeOffline(t, e, listTopic, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			onSQLite(t, func(w *world) {
				w.send("a")
				lift := fault(w.t, w.eng)
				w.add("b") // a row that fails alone is not refused
				time.Sleep(30 * time.Second)
				w.add("c")
				time.Sleep(30 * time.Second)
				w.wantLogged("trying again")
				if tries := strings.Count(w.log.String(), "trying again"); tries > 15 {
					w.t.Errorf("%d tries in a minute", tries)
				}
				lift()
				w.send("d")
				w.want("a", "b", "c", "d")
				kit.Eq(w.t, "failed rows", w.count("error IS NOT NULL"), 0)
			})
		})
	}
}

func TestPauseShrinksAfterASuccess(t *testing.T) {
	onSQLite(t, func(w *world) {
		for _, value := range numbered("job", 8) {
			w.settle()
			streamtest.FailNextCommit(w.t, w.eng)
			w.add(value)
			w.relay.Notify()
			time.Sleep(500 * time.Millisecond)
			kit.Eq(w.t, "pending rows", w.count(pending), 0)
		}
	})
}

// Queues would wait behind a transaction that a relay leaves open.
func TestStoppedRelayLeavesNoOpenTransaction(t *testing.T) {
	onSQLite(t, func(w *world) {
		client := w.withFaults()
		w.settle()
		streamtest.SlowRecord(w.t, w.eng, listTopic, 1, 30*time.Second)
		w.add("a")
		time.Sleep(2 * time.Second)
		w.stop()
		streamtest.Produce(w.t, w.eng, topic, "direct")
		w.want("direct")
		kit.Eq(w.t, "open producers", client.producers.Load(), 0)
	})
}

func TestClosedEngineEndsTheRelay(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.settle()
		kit.Check(w.t, w.eng.Close())
		w.add("a")
		w.awaitEnd(stream.ErrClosed)
		kit.Eq(w.t, "pending rows", w.count(pending), 1)
	})
}

// A transactional id expires after 7 days, so an idle relay opens a new producer before it sends.
func TestRelayOutlivesItsTransactionalID(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.Poll = time.Hour
		w.config.Keep = 30 * 24 * time.Hour
		w.send("a")
		time.Sleep(8 * 24 * time.Hour)
		w.send("b")
		w.want("a", "b")
		kit.Eq(w.t, "sessions", w.countIn("(SELECT DISTINCT session FROM runnel_outbox)"), 2)
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}

func TestTwoDatabasesShareAnEngine(t *testing.T) {
	onSQLite(t, func(w *world) {
		config := w.config
		config.Name = "runnel" // the other name starts with it
		db := newSQLite(w.t).open(nil)
		defer db.Close()
		box := outbox.New(db, config)
		kit.Must(db.Exec(box.Schema()))(w.t)
		other := startRelay(box, w.eng)
		defer other.stop()

		w.sendWithoutMarks("a")
		query, args, err := box.Statement(job("other"))
		kit.Check(w.t, err)
		kit.Must(db.Exec(query, args...))(w.t)
		time.Sleep(2 * time.Second)
		w.send("b")
		w.want("a", "other", "b")
	})
}

func TestUnfitListTopicIsRefused(t *testing.T) {
	for _, config := range []stream.TopicConfig{{}, {Partitions: 2, Cleanup: stream.CleanupCompact}} {
		onSQLite(t, func(w *world) {
			kit.Check(w.t, w.eng.Admin().CreateTopic(w.t.Context(), listTopic, config))
			w.start()
			w.awaitEnd(stream.ErrInvalidConfig)
		})
	}
}

func TestForeignRecordAmongTheLists(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.sendWithoutMarks("a")
		streamtest.ProduceRecords(w.t, w.eng, listTopic, stream.Record{Key: []byte("runnel_outbox/1"), Value: []byte("{")})
		w.settle()
		w.want("a")
		w.wantLogged("not a list")
	})
}

func TestCompactionKeepsWhatTheRelayNeeds(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.send("a")
		w.send("b")
		w.stop()
		w.send("c")
		w.sendWithoutMarks("d")
		kit.Must(w.eng.Compact(w.t.Context(), listTopic))(w.t)
		kit.Eq(w.t, "lists", len(streamtest.ReadAll(w.t, w.eng, listTopic)), 2)
		w.settle()
		w.want("a", "b", "c", "d")
	})
}

// The backlog is sent without waiting for a poll, is sent again to an empty engine, and is pruned without a pause of a
// minute between two steps.
func TestLargeBacklog(t *testing.T) {
	values := numbered("job", kit.Rounds(5000, 1_000_000))
	onBoth(t, func(w *world) {
		w.config.Poll = time.Hour
		w.add(values...)
		w.settle()
		w.want(values...)
		for _, r := range streamtest.ReadAll(w.t, w.eng, listTopic) {
			if rows := strings.Count(string(r.Value), `","`) + 1; rows > 500 {
				w.t.Fatalf("a list has %d rows", rows)
			}
		}

		w.stop()
		w.eng = streamtest.New(w.t, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))
		w.settle()
		w.want(values...)

		w.stop()
		w.exec("UPDATE runnel_outbox SET sent_at = 0")
		w.start()
		w.awaitNone("true")
		w.stop()
	})
}

// relayStatements returns all statements of a relay.
func (w *world) relayStatements() []string {
	var mu sync.Mutex
	var queries []string
	w.hook.Store(new(hook(func(query string, run func() error) error {
		mu.Lock()
		if !slices.Contains(queries, query) && !strings.Contains(query, "min(id)") {
			queries = append(queries, query)
		}
		mu.Unlock()
		return run()
	})))
	w.addRecords(job("a"), stream.Record{Topic: "late"})
	w.settle()
	w.stop()
	kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), listTopic))
	streamtest.CreateTopic(w.t, w.eng, "late", 1)
	w.settle()
	w.stop()
	w.hook.Store(nil)

	return queries
}

// PostgreSQL has no statistics of a backlog that has just arrived, and must still neither scan nor sort it.
func TestPlansBehindASuddenBacklog(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.exec("ALTER TABLE runnel_outbox SET (autovacuum_enabled = off)")
	queries := w.relayStatements()
	w.exec("INSERT INTO runnel_outbox (token, topic, record) SELECT repeat('A', 26), 'jobs', repeat('x', 400)::bytea " +
		"FROM generate_series(1, 60000)")
	for _, query := range queries {
		if strings.HasPrefix(query, "INSERT") || !strings.Contains(query, `"runnel_outbox"`) && !strings.Contains(query, "_once") {
			continue
		}
		args := strings.Repeat(", '500'", strings.Count(query, "$"))[2:]
		script := fmt.Sprintf("SET search_path = %s; PREPARE q AS %s; EXPLAIN EXECUTE q(%s)", w.Place, query, args)
		plan := string(runClient(t, nil, "psql", "-Xc", script))
		if strings.Contains(plan, "Seq Scan on runnel_outbox ") || strings.Contains(plan, "Sort Key") {
			t.Errorf("%s\n%s", query, plan)
		}
	}
	w.exec("DROP TABLE runnel_outbox")
}

// smallScan matches the scan of an index without the kept rows, or of the relays.
var smallScan = regexp.MustCompile(`_(pending|failed|relays)$`)

// No statement of the relay reads or sorts the rows that are kept.
func TestStatementsUseTheirIndexes(t *testing.T) {
	onSQLite(t, func(w *world) {
		queries := w.relayStatements()
		var plans strings.Builder
		for _, query := range queries {
			args := make([]any, strings.Count(query, "?"))
			steps := kit.Must(w.db.Query("EXPLAIN QUERY PLAN "+query, args...))(w.t)
			for steps.Next() {
				var step string
				kit.Check(w.t, steps.Scan(new(int), new(int), new(int), &step))
				fmt.Fprintln(&plans, step)
				scans := strings.HasPrefix(step, "SCAN runnel") && !smallScan.MatchString(step)
				if scans || strings.Contains(step, "TEMP B-TREE") {
					w.t.Errorf("%s: %s", query, step)
				}
			}
			kit.Check(w.t, steps.Err())
		}
		for index, want := range map[string]int{"_pending": 2, "_marked": 2, "_sent_at": 1, "_failed": 4, "_handled_at": 1} {
			kit.Eq(w.t, "uses of "+index+" in\n"+plans.String(), strings.Count(plans.String(), index), want)
		}
	})
}

func TestOldRowsAndJobsArePruned(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.Keep = time.Hour
		w.config.Poll = time.Minute
		w.addRecords(stream.Record{Topic: "never"})
		w.send("a")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"a"})
		time.Sleep(59 * time.Minute)
		kit.Eq(w.t, "rows", w.count("true"), 3)
		time.Sleep(3 * time.Minute)
		kit.Eq(w.t, "rows", w.count("true"), 1)
		kit.Eq(w.t, "failed rows", w.count("error IS NOT NULL"), 1)

		time.Sleep(6*time.Hour - 3*time.Minute)
		kit.Eq(w.t, "new jobs", w.handleAll(), nil)
		time.Sleep(21 * time.Minute) // a sweep waits for a 24th of KeepOnce
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"a"})
	})
}

// The engine crashes at a random storage operation, amid other faults.
func TestTorture(t *testing.T) {
	type state struct{ database database }
	values := numbered("job", 6)
	workload := func(trial *streamtest.Trial[state], c stream.Client) error {
		var d database
		err := trial.Do(func(s *state) {
			if s.database.Place == "" {
				s.database = newSQLite(t)
			}
			d = s.database
		})
		if err != nil {
			return err
		}
		return relayOneByOne(trial.Context(), d, c, values)
	}
	check := func(trial *streamtest.Trial[state], c stream.Client, _ *state) {
		trial.Resume()
		streamtest.RequireValues(trial, streamtest.ReadAll(trial, c, topic), values...)
	}
	streamtest.Torture(t, kit.Rounds(50, 2000), workload, check, streamtest.WithFaults())
}

// relayOneByOne adds the values that the outbox does not have yet, and returns when all are sent.
func relayOneByOne(ctx context.Context, d database, c stream.Client, values []string) error {
	db := d.open(nil)
	defer db.Close()
	box := outbox.New(db, outbox.Config{Logger: discard})
	if _, err := db.Exec(box.Schema()); err != nil {
		return err
	}
	if _, err := c.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{}); err != nil {
		return err
	}
	r := startRelay(box, c)
	defer r.stop()
	for ctx.Err() == nil && !r.ended() {
		var added, sent int
		if err := db.QueryRow("SELECT count(*), count(session) FROM runnel_outbox").Scan(&added, &sent); err != nil {
			return err
		}
		if sent == len(values) {
			return nil
		}
		if added < len(values) {
			query, args, _ := box.Statement(job(values[added]))
			if _, err := db.Exec(query, args...); err != nil {
				return err
			}
		}
		<-time.After(time.Second)
	}
	return errors.Join(ctx.Err(), r.stop())
}
