//go:build linux

package drivers

import (
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestEngineIsRestored(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("a")
		restore := w.backUpEngine()
		w.send("b")
		w.stop()
		w.send("c")
		w.sendWithoutMarks("d")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"a", "b", "c", "d"})

		restore()
		w.send("e")
		w.want("a", "b", "c", "d", "e")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"e"})
		w.wantLogged("the engine lacks rows")
	})
}

// The restored engine runs a job again, which enqueues its next job at another offset.
func TestOnceKnowsTheNextJobAfterARestore(t *testing.T) {
	onBoth(t, func(w *world) {
		ctx := w.t.Context()
		runChain := func() (isNew []bool) {
			q := kit.Must(w.eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{topic}}))(w.t)
			first := kit.Must(q.Receive(ctx, 1))(w.t)[0]
			kit.Check(w.t, first.Finish(ctx, nil, job("next")))
			kit.Check(w.t, q.Close(ctx))
			for _, r := range streamtest.ReadAll(w.t, w.eng, topic) {
				isNew = append(isNew, w.once(w.box(), r))
			}
			return isNew
		}
		w.send("first")
		restore := w.backUpEngine()
		kit.Eq(w.t, "first and next", runChain(), []bool{true, true})

		restore()
		w.send("other")
		kit.Eq(w.t, "first, other and next", runChain(), []bool{false, true, false})
	})
}

// The restored database gives new rows the ids of the engine's newest list.
func TestDatabaseIsRestored(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("a")
		w.stop()
		w.add("b")
		restore := w.backUpDatabase()
		w.settle()
		w.sendWithoutMarks("c", "d")

		restore()
		w.send("e", "f", "g", "h")
		w.want("a", "b", "c", "d", "b", "e", "f", "g", "h")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"a", "b", "c", "d", "e", "f", "g", "h"})
	})
}

// The engine has as many lists as the marks of the database name, but they are other lists.
func TestDatabaseFromAnotherHistory(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("a")
		earlyEngine := w.backUpEngine()
		earlyDatabase := w.backUpDatabase()
		w.send("b")
		lateDatabase := w.backUpDatabase()

		earlyEngine()
		earlyDatabase()
		w.send("c")
		w.send("d")
		w.send("e")
		w.stop()

		lateDatabase()
		w.settle()
		w.want("a", "c", "d", "e", "b")
	})
}

func TestDatabaseIsRestoredUnderTheRelay(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.send("a")
	restore := w.backUpDatabase()
	w.settle()

	// The relay has sent b, and marks its id after the restore has given that id to d.
	restored := make(chan struct{})
	reached := make(chan struct{})
	w.onNext(marking, func(run func() error) error {
		close(reached)
		<-restored
		return run()
	})
	w.add("b")
	w.relay.Notify()
	<-reached
	restore()
	w.add("c", "d")
	close(restored)
	w.settle()
	w.want("a", "b", "c", "d")
}

// No error tells the relay that the database has changed.
func TestForeignMarksAreFoundWhileTheRelayRuns(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.send("a")
		w.exec("UPDATE runnel_outbox SET session = 1, sent_at = 0 WHERE topic = $1", topic)
		time.Sleep(2 * time.Minute)
		w.want("a", "a")
	})
}

// The program has been down for longer than Keep, and the rows are still there.
func TestLostRowsAreNotPruned(t *testing.T) {
	onSQLite(t, func(w *world) {
		restore := w.backUpEngine()
		w.send("a")
		restore()
		time.Sleep(48 * time.Hour)
		w.settle()
		w.want("a")
	})
}

// A later list of the session would vouch for the lists that the topic has lost.
func TestListsAreLostUnderTheRelay(t *testing.T) {
	onSQLite(t, func(w *world) {
		client := w.withFaults()
		w.send("a")
		client.loseLists.Store(true)
		w.send("b")
		w.wantLogged("has lost records")
		w.want("a", "b")
	})
}

// This is the guide's advice for jobs whose changes a restore of the database has undone.
func TestDeletingTheListsRunsUndoneJobsAgain(t *testing.T) {
	onBoth(t, func(w *world) {
		w.send("a")
		w.handleAll()
		w.send("b")
		restore := w.backUpDatabase()
		w.handleAll()
		w.stop()

		restore()
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), listTopic))
		w.settle()
		w.want("a", "b", "a", "b")
		again := streamtest.ReadAll(w.t, w.eng, topic)[2:]
		kit.Eq(w.t, "a is new", w.once(w.box(), again[0]), false)
		kit.Eq(w.t, "b is new", w.once(w.box(), again[1]), true)
	})
}

// Either side is restored to any earlier backup, again and again. Each row that the database has then reaches the
// engine.
func TestRandomRestores(t *testing.T) {
	onBoth(t, func(w *world) {
		random := kit.Rand(w.t)
		w.exec("CREATE TABLE orders (value TEXT)")
		restores := []func(){w.backUpEngine(), w.backUpDatabase()}
		for _, value := range numbered("job", kit.Rounds(25, 300)) {
			tx := w.begin(job(value))
			kit.Must(tx.Exec("INSERT INTO orders VALUES ($1)", value))(w.t)
			kit.Check(w.t, tx.Commit())
			switch random.IntN(6) {
			case 0:
				restores = append(restores, w.backUpEngine())
			case 1:
				restores = append(restores, w.backUpDatabase())
			case 2, 3:
				w.stop()
				restores[random.IntN(len(restores))]()
			case 4:
				w.sendWithoutMarks("unmarked")
			}
			if random.IntN(2) == 0 {
				continue
			}
			w.settle()
			produced := valuesOf(streamtest.ReadAll(w.t, w.eng, topic))
			for _, order := range w.column("orders") {
				if !slices.Contains(produced, order) {
					w.t.Fatalf("wrong records: %s is not among %v", order, produced)
				}
			}
		}
	})
}
