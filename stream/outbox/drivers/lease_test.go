//go:build linux

package drivers

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	takeover = 14 * time.Second // after a death: the lease, a beat and a poll
	handover = 4 * time.Second  // after a stop

	announcing = "SET sending"
)

func TestTwoEnginesSendEachRowOnce(t *testing.T) {
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		orders := numbered("order", 60)
		for _, order := range orders {
			w.add(order)
			b.box.Notify()
			time.Sleep(20 * time.Second)
		}
		a.want(orders...)
		b.want()
		kit.Eq(w.t, "leaders", []bool{a.metrics().Leader, b.metrics().Leader}, []bool{true, false})
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}

func TestRollingRestartRepeatsNothing(t *testing.T) {
	onBoth(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		w.deliver("1")
		a.stop()
		w.atMost("the handover", w.deliver("2"), handover)
		a.start()
		b.stop()
		w.deliver("3")
		a.stop()
		b.start() // both were down
		w.deliver("4")
		a.start()
		if w.Dialect == outbox.SQLite {
			time.Sleep(5 * time.Minute)
			kit.Eq(w.t, "relays in the table", w.countIn("runnel_outbox_relays"), 2)
		}
		a.want("1", "3")
		b.want("2", "4")
	})
}

func (w *world) countIn(table string) (n int) {
	kit.Check(w.t, w.db.QueryRow("SELECT count(*) FROM "+table).Scan(&n))
	return n
}

func TestRowsOfAnEngineThatStaysAwayAreRepeated(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.Keep = 30 * time.Second // so the rows would be pruned while they wait
		w.config.Grace = 3 * time.Minute
		a, b := w.join(w.eng), w.join(w.newEngine())
		w.deliver("old")
		time.Sleep(handover)
		a.kill()
		w.atMost("the takeover", w.deliver("new"), takeover)
		time.Sleep(w.config.Grace - 2*takeover)
		b.want("new")
		time.Sleep(3 * takeover)
		b.want("new", "old")
		kit.Eq(w.t, "repeated rows", b.metrics().Repeated, 1)
	})
}

func TestSuccessorWithAnEmptyEngine(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.deliver("old")
		a.kill()
		b := w.join(w.newEngine())
		w.atMost("the takeover", w.deliver("new"), takeover)
		b.want("old", "new")
	})
}

func TestRestoreOfTheEngineThatStandsBy(t *testing.T) {
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		w.deliver("kept")
		restore := w.backUpEngine()
		w.deliver("lost")
		a.stop()
		w.deliver("later")
		restore()
		a = w.join(w.eng)
		time.Sleep(5 * time.Minute)
		a.want("kept")
		b.want("later", "lost")
	})
}

// The relay outlives the lists of its server, and has to take back its claim.
func TestServerOfAStandbyLosesItsLists(t *testing.T) {
	onSQLite(t, func(w *world) {
		b := w.newInstance(w.newEngine())
		connect, _ := w.newServer()
		a := w.join(connect())
		b.start()
		w.deliver("1")
		a.stop()
		w.deliver("2")
		a.start()
		time.Sleep(2 * time.Minute)
		b.want("2")
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), listTopic))
		time.Sleep(takeover)
		b.want("2", "1")
		a.stop()
	})
}

func TestServerOfTheLeaderIsGone(t *testing.T) {
	for _, later := range [][]string{nil, {"new"}} {
		onSQLite(t, func(w *world) {
			b := w.newInstance(w.newEngine())
			broker := streamtest.Kafka(w.t)
			streamtest.CreateTopic(w.t, broker.Engine, topic, 1)
			alive, end := context.WithCancel(w.t.Context())
			dial := func(ctx context.Context, network, address string) (net.Conn, error) {
				if alive.Err() != nil {
					return nil, errInjected
				}
				conn, err := broker.Dial(ctx, network, address)
				if err == nil {
					context.AfterFunc(alive, func() { _ = conn.Close() })
				}
				return conn, err
			}
			client := kit.Must(cluster.Connect(alive, []string{broker.Addr}, &cluster.Options{Dial: dial, Logger: discard}))(w.t)
			w.t.Cleanup(func() { _ = client.Close() })
			w.join(client)
			b.start()
			time.Sleep(handover)
			w.deliver("old")
			end()
			w.add(later...)
			time.Sleep(6 * time.Minute)
			b.want(append([]string{"old"}, later...)...)
		})
	}
}

// A copy has the id of its original, but the original still runs.
func TestSecondInstanceFromABackup(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.deliver("1")
		dir := w.t.TempDir()
		kit.Check(w.t, w.eng.Backup(w.t.Context(), dir+"/backup"))
		w.deliver("2")
		kit.Must(stream.Restore(w.t.Context(), dir+"/backup", dir+"/data", stream.BackupOptions{}))(w.t)
		eng := kit.Must(stream.Open(dir+"/data", &stream.Options{Logger: discard}))(w.t)
		w.t.Cleanup(func() { kit.Check(w.t, eng.Close()) })
		b := w.join(eng)
		time.Sleep(handover)
		a.stop()
		w.deliver("3")
		a.start()
		time.Sleep(3 * time.Minute)
		a.want("1", "2")
		b.want("1", "3")

		// Both restart, and the copy comes back first.
		b.stop()
		a.stop()
		b.start()
		time.Sleep(time.Second)
		a.start()
		time.Sleep(3 * time.Minute)
		a.want("1", "2")
		b.want("1", "3")
	})
}

// The leader dies in a round, and comes back after another engine has taken over.
func TestRoundInDoubt(t *testing.T) {
	for _, isCommitted := range []bool{true, false} {
		onSQLite(t, func(w *world) {
			a, b := w.join(w.eng), w.join(w.newEngine())
			time.Sleep(handover)
			if isCommitted {
				a.dieAt(marking, false)
			} else {
				a.dieAt(announcing, true)
			}
			w.add("doubt")
			time.Sleep(2 * takeover)
			w.deliver("next")
			a.stop()
			a.start()
			time.Sleep(3 * time.Minute)
			if isCommitted {
				a.want("doubt")
				b.want("next")
			} else {
				a.want()
				b.want("next", "doubt")
			}
		})
	}
}

// This is TestRoundInDoubt in real time, where the lease has to run out.
func TestRoundInDoubtOnPostgres(t *testing.T) {
	kit.LongOnly(t, "waits for a lease")
	w := newWorld(t, newPostgres(t))
	a, b := w.join(w.eng), w.join(w.newEngine())
	var sent []string
	kit.Await(t, hang, "the leader to see the other engine", func() bool {
		sent = append(sent, fmt.Sprint("job", len(sent)))
		w.deliver(sent[len(sent)-1])
		return w.countIn("runnel_outbox_lease WHERE sending IS NOT NULL") == 1
	})
	a.dieAt(marking, false)
	w.deliver("doubt")
	a.stop()
	a.start()
	w.deliver("next")
	a.want(append(sent, "doubt")...)
	b.want("next")
}

// A leader that has been frozen since it read its rows does not send them.
func TestFrozenLeader(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.StatementTimeout = time.Hour
		a, b := w.join(w.eng), w.join(w.newEngine())
		time.Sleep(handover)
		a.hook.Store(new(hook(func(query string, run func() error) error {
			if strings.Contains(query, announcing) {
				time.Sleep(2 * takeover)
			}
			return run()
		})))
		w.deliver("1")
		time.Sleep(3 * time.Minute)
		a.want()
		b.want("1")
	})
}

func TestOutageOfTheDatabaseRepeatsNothing(t *testing.T) {
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		w.deliver("1")
		time.Sleep(handover)
		a.cutOff()
		b.cutOff()
		time.Sleep(10 * time.Minute)
		b.hook.Store(nil)
		time.Sleep(30 * time.Second)
		a.hook.Store(nil)
		time.Sleep(3 * time.Minute)
		b.want()
	})
}

func TestFailingLeaderResigns(t *testing.T) {
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		w.deliver("1")
		lift := streamtest.FillDisk(w.t, w.eng)
		w.atMost("the takeover", w.deliver("2"), takeover)
		time.Sleep(3 * time.Minute)
		lift()
		a.want("1")
		b.want("2")
	})
}

func TestRestartDoesNotWaitForItsLease(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.deliver("1")
		a.kill()
		a = w.newInstance(streamtest.PowerCut(w.t, w.eng))
		a.relay = startRelay(a.box, a.client)
		w.atMost("the restart", w.deliver("2"), 1100*time.Millisecond)
		a.want("1", "2")
	})
	onSQLite(t, func(w *world) {
		connect, _ := w.newServer()
		w.join(connect()).kill()
		a := w.newInstance(connect())
		a.relay = startRelay(a.box, a.client)
		w.atMost("the restart on a server", w.deliver("1"), 1100*time.Millisecond)
	})
}

// restartAndKill runs a relay on a new opening of the engine, and kills it after the statement that isLast picks.
func (w *world) restartAndKill(isLast func(query string) bool) {
	w.eng = streamtest.PowerCut(w.t, w.eng)
	in := w.newInstance(w.eng)
	in.hook.Store(new(hook(func(query string, run func() error) error {
		if !isLast(query) {
			return run()
		}
		in.cutOff()
		return failAfter(run)
	})))
	in.relay = startRelay(in.box, in.client)
	time.Sleep(50 * time.Millisecond)
	in.kill()
}

// afterStatements picks the statement that comes after n others.
func afterStatements(n int) func(string) bool {
	return func(string) bool {
		n--
		return n < 0
	}
}

// Quick kills leave rows of relays that look like copies of the engine. A round that was announced to those, and never committed,
// must not wait for them, at whichever statement the next start is killed.
func TestOrderAfterQuickKills(t *testing.T) {
	for statements := range 25 {
		onSQLite(t, func(w *world) {
			w.add("1")
			for range 3 {
				w.restartAndKill(func(query string) bool { return strings.Contains(query, "ON CONFLICT (relay)") })
			}
			w.restartAndKill(func(query string) bool { return strings.Contains(query, announcing) })
			kit.Eq(w.t, "announced rounds", w.countIn("runnel_outbox_lease WHERE sending IS NOT NULL"), 1)
			if statements == 0 { // as if the relay had stopped, without learning the outcome of its round
				w.exec("UPDATE runnel_outbox_relays SET beat = 0 WHERE session <> 0")
			}
			w.restartAndKill(afterStatements(statements))

			last := w.join(streamtest.PowerCut(w.t, w.eng))
			w.deliver("2")
			last.want("1", "2")
		})
	}
}

// A single instance sends each row once and in order, wherever its starts are killed.
func TestOrderAfterRandomKills(t *testing.T) {
	random := kit.Rand(t)
	for range kit.Rounds(5, 300) {
		onSQLite(t, func(w *world) {
			values := numbered("job", 12)
			for _, value := range values {
				w.add(value)
				w.restartAndKill(afterStatements(random.IntN(30)))
			}
			last := w.join(streamtest.PowerCut(w.t, w.eng))
			time.Sleep(2 * time.Minute)
			last.want(values...)
		})
	}
}

func TestThreeInstancesOnOneServer(t *testing.T) {
	onBoth(t, func(w *world) {
		w.config.Poll = 50 * time.Millisecond
		connect, _ := w.newServer()
		all := []*instance{w.newInstance(connect()), w.newInstance(connect()), w.newInstance(connect())}
		for _, in := range all {
			in.relay = startRelay(in.box, in.client)
		}
		values := numbered("job", 20)
		for i, value := range values {
			w.deliver(value)
			if i == 10 {
				isLeader := func(in *instance) bool { return in.metrics().Leader }
				kit.Await(w.t, hang, "one leader", func() bool { return len(slices.DeleteFunc(slices.Clone(all), isLeader)) == 2 })
				all[slices.IndexFunc(all, isLeader)].stop()
			}
		}
		w.want(values...)
		for _, in := range all {
			in.stop() // it reports any other end
		}
	})
}

// An instance takes the lease, loses it to the next that starts, and only then opens its producer.
func TestFormerLeaderFencesItsSuccessor(t *testing.T) {
	onSQLite(t, func(w *world) {
		connect, _ := w.newServer()
		w.join(connect())
		w.join(connect())
		w.fence()
		w.atMost("the row", w.deliver("1"), handover)
		w.want("1")
	})
}

func TestNotifyOfAStandbyWithALongPoll(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.Poll = time.Hour
		w.join(w.eng)
		w.join(w.newEngine())
		w.atMost("the row", w.deliver("1"), handover)
	})
}

func TestStandbyEndsWithItsEngine(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.join(w.newEngine())
		w.start()
		time.Sleep(handover)
		kit.Check(w.t, w.eng.Close())
		w.awaitEnd(stream.ErrClosed)
	})
}

func TestRelayOfAnotherDatabaseFences(t *testing.T) {
	for _, otherHasRows := range []bool{true, false} {
		onSQLite(t, func(w *world) {
			w.send("a")
			other := newWorld(w.t, newSQLite(w.t))
			other.client = w.eng
			other.start()
			if otherHasRows {
				other.send("other")
			}
			time.Sleep(time.Second)
			w.add("b")
			loser, winner := w, other
			if !otherHasRows { // nothing tells it from a relay of this database that has stopped again
				w.settle()
				other.add("other")
				loser, winner = other, w
			}
			loser.awaitEnd(stream.ErrFenced)
			winner.settle()
		})
	}
}

// fence opens the relay's producer, and commits these records with it.
func (w *world) fence(records ...stream.Record) {
	ctx := w.t.Context()
	p := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "_runnel.outbox.runnel_outbox"}))(w.t)
	tx := kit.Must(p.Begin(ctx))(w.t)
	kit.Must(tx.ProduceAll(ctx, records, nil))(w.t)
	kit.Check(w.t, tx.Commit(ctx))
}

// unknownList has a row that is in no table.
var unknownList = stream.Record{
	Topic: listTopic, Key: []byte("runnel_outbox/7"),
	Value: []byte(`{"session":7,"list":2,"ids":[41],"tokens":["ABCDEFGHIJKLMNOPQRSTUVWXYZ"]}`),
}

// A relay of this database has come and gone. It has sent nothing, or rows that have been pruned since.
func TestRivalThatHasLeftNoRow(t *testing.T) {
	for _, lists := range [][]stream.Record{nil, {unknownList}} {
		onSQLite(t, func(w *world) {
			w.config.Keep = 10 * time.Minute
			w.send("a")
			w.fence(lists...)
			time.Sleep(w.config.Keep)
			w.send("b")
			w.want("a", "b")
		})
	}
}

// Instances with engines of their own stop, die at any statement, and come back within the grace.
func TestRandomRestartsOfThreeEngines(t *testing.T) {
	onSQLite(t, func(w *world) {
		random := kit.Rand(w.t)
		w.config.Grace = 2 * time.Minute
		all := []*instance{w.join(w.eng), w.join(w.newEngine()), w.join(w.newEngine())}
		time.Sleep(handover)
		var values []string
		addFor := func(seconds int) {
			for range seconds {
				values = append(values, fmt.Sprint("job", len(values)))
				w.add(values[len(values)-1])
				time.Sleep(time.Second)
			}
		}
		for range kit.Rounds(12, 300) {
			in := all[random.IntN(len(all))]
			if i := slices.IndexFunc(all, func(in *instance) bool { return in.metrics().Leader }); i >= 0 && random.IntN(3) > 0 {
				in = all[i]
			}
			var left atomic.Int64
			left.Store(random.Int64N(12))
			isExecuted, isForGood := random.IntN(2) == 0, random.IntN(3) > 0
			in.hook.Store(new(hook(func(_ string, run func() error) error {
				switch n := left.Add(-1); {
				case n == -1 && isExecuted && isForGood:
					return failAfter(run)
				case n == -1, n < -1 && isForGood:
					return errInjected
				}
				return run()
			})))
			addFor(1 + random.IntN(15))
			in.stop()
			addFor(random.IntN(15))
			in.start()
		}
		time.Sleep(2 * w.config.Grace)
		var got []string
		for _, in := range all {
			got = append(got, valuesOf(streamtest.ReadAll(w.t, in.client, topic))...)
		}
		kit.Eq(w.t, "records of all engines", slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(values)))
	})
}

func TestStopInARound(t *testing.T) {
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		time.Sleep(handover)
		streamtest.SlowRecord(w.t, w.eng, listTopic, 1, 3*time.Second)
		w.add("aborted")
		a.box.Notify()
		time.Sleep(time.Second)
		a.stop()
		w.atMost("the handover", w.deliver("next"), handover)
		a.want()
		b.want("aborted", "next")
	})
	onSQLite(t, func(w *world) {
		a, b := w.join(w.eng), w.join(w.newEngine())
		time.Sleep(handover)
		streamtest.UnknownNextCommit(w.t, w.eng, true)
		w.add("in doubt")
		a.box.Notify()
		time.Sleep(10 * time.Millisecond) // less than the pause before the next session
		a.stop()
		w.deliver("next")
		a.want("in doubt")
		b.want("next")
	})
}

func TestRefusedRowIsNotMarked(t *testing.T) {
	onBoth(t, func(w *world) {
		a := w.join(w.eng)
		w.join(w.newEngine())
		const announced = "runnel_outbox_lease WHERE sending IS NOT NULL"
		kit.Await(w.t, hang, "the leader to see the other engine", func() bool {
			w.deliver("job")
			return w.countIn(announced) == 1
		})
		w.addRecords(stream.Record{Topic: "late"})
		kit.Await(w.t, hang, "the refusal", func() bool { return w.count("error IS NOT NULL") == 1 })
		kit.Eq(w.t, "announced lists", w.countIn(announced), 0)

		// A list that is left all the same has a number that the engine vouches for.
		w.exec(`UPDATE runnel_outbox_lease SET sending = (SELECT '{"session":' || (SELECT max(session) FROM runnel_outbox) ||
			',"list":1,"ids":[' || id || '],"tokens":["' || token || '"]}' FROM runnel_outbox WHERE topic = 'late')`)
		a.stop()
		w.deliver("next")
		kit.Eq(w.t, "marks of the refused row", w.count("topic = 'late' AND session IS NOT NULL"), 0)
	})
}

func TestClaimCoversRetiredLists(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.deliver("1")
		a.stop()
		a.start()
		w.deliver("2")
		w.exec("CREATE TABLE backup AS SELECT * FROM runnel_outbox; DELETE FROM runnel_outbox")
		b := w.join(w.newEngine())
		time.Sleep(90 * time.Second)
		a.stop()
		time.Sleep(handover)
		a.start()
		w.exec("INSERT INTO runnel_outbox SELECT * FROM backup")
		time.Sleep(3 * time.Minute)
		b.want()
	})
}

func TestNewReplicaStartsWhileTheLeaderRestarts(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.join(w.newEngine())
		w.deliver("1")
		a.stop()
		c := w.join(w.newEngine())
		w.deliver("2")
		a.start()
		time.Sleep(3 * time.Minute)
		c.want("2")
	})
}

// A restore takes the lease's tables away while the leader still knows of a relay that has stopped. The leader waits for them.
func TestLeaseGoesWhileTheRelayRuns(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.config.Grace = time.Second
		leader := w.join(w.eng)
		w.deliver("1")
		other := w.join(w.eng)
		time.Sleep(handover)
		other.stop()
		time.Sleep(takeover)
		w.dropLease()
		w.add("2")
		time.Sleep(3 * time.Minute)
		leader.want("1")
		kit.Contains(w.t, fmt.Sprint(leader.metrics().Err), schemaRemedy)
		kit.Eq(w.t, "has a lease", leader.metrics().HasLease, false)

		w.exec(w.box().Schema())
		time.Sleep(time.Minute)
		leader.want("1", "2")
		kit.Eq(w.t, "has a lease", leader.metrics().HasLease, true)
	})
}
