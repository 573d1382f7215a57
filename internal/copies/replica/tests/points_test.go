package replica_test

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

func pointsOf(t *testing.T, store *memstore.Store, since time.Time) (events []string, times map[string]time.Time) {
	times = map[string]time.Time{}
	kit.Check(t, replica.Points(ctx, store, since, func(p replica.Point) error {
		events = append(events, p.Event)
		times[p.Event] = p.Before
		return nil
	}))
	return events, times
}

// Each deletion is listed once, with a time that restores what it has deleted.
func TestPoints(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("a").write("b")
		admin := m.Admin()
		kit.Check(t, admin.SetOffsets(ctx, "readers", stream.Offsets{{Topic: events}: {Offset: 1}}))
		kit.Check(t, admin.CreateTopic(ctx, "Empty", stream.TopicConfig{}))
		kit.Check(t, kit.Must(m.NewQueue(ctx, stream.QueueConfig{Group: "workers", Topics: []string{events}}))(t).Close(ctx))
		admin = m.restartAfter(day).Admin()
		since := time.Now().Add(time.Second)
		for _, remove := range []func() error{
			func() error { return admin.DeleteGroup(ctx, "readers") },
			func() error { return admin.DeleteGroup(ctx, "workers") },
			func() error { return admin.DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: events}: 1}) },
			func() error { return admin.DeleteTopic(ctx, "Empty") },
			func() error { return admin.DeleteTopic(ctx, events) },
		} {
			time.Sleep(10 * time.Minute)
			kit.Check(t, remove())
			m.ship()
		}

		want := []string{
			"a writer of rank 0 opens", `offsets of the group "readers" are deleted`, `the queue "workers" is deleted`,
			`the records of "events-0" before offset 1 are deleted`, `the topic "Empty" is deleted`, `the topic "events" is deleted`,
		}
		found, times := pointsOf(t, store, time.Time{})
		kit.Eq(t, "points", found, want)
		kit.Eq(t, "records before their deletion", restored(t, store, times[want[3]]), "a b")
		kit.Eq(t, "records before that of their topic", restored(t, store, times[want[5]]), "b")
		found, _ = pointsOf(t, store, since)
		kit.Eq(t, "later points", found, want[1:])

		store.Remove(increment(2))
		found, _ = pointsOf(t, store, time.Time{})
		kit.Eq(t, "a gap is listed", strings.HasPrefix(found[0], "a gap in the history"), true)
		kit.Eq(t, "points after it", found[1:], want[1:])
	})
}

// rewind does what the command does.
func rewind(t *testing.T, store remote.Store, at time.Time) (undo time.Time) {
	m := newMachine(t, store).withRemote(stream.Remote{})
	kit.Check(t, m.restore(store, at))
	hidden.Of(&m.options).Rewinds = true
	m.open().ship()
	undo = internals.Broker(m.Engine).Remote.Writer().AwaitPredecessor(ctx)
	m.close()
	return undo
}

// A rewind gets its turn beside a writer that never pauses, and the time for its undo has all that was acknowledged. (R2, R5)
func TestRewindOfABusyWriter(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{Sync: true})
		m.options.WallClock = func() time.Time { return time.Now().Add(5 * time.Second) }
		m.open().write("a")
		time.Sleep(time.Second)
		before := m.options.WallClock()
		time.Sleep(time.Second)
		acknowledged := make(chan int)
		go func() {
			for n := 0; ; n++ {
				if _, err := m.producer.ProduceSync(ctx, &stream.Record{Topic: events, Value: []byte("x")}); err != nil || n == 1000 {
					acknowledged <- n
					return
				}
			}
		}()
		view := store.View()
		view.Inject(memstore.Latency(80 * time.Millisecond))
		undo := rewind(t, view, before)
		n := <-acknowledged
		kit.Eq(t, "it has stopped the writer", n < 1000, true)
		kit.Eq(t, "records", restored(t, store, newest), "a")
		kit.Eq(t, "the undo has all", strings.Count(restored(t, store, undo), "x") >= n, true)
	})
}

// After a rewind the pair goes on from the earlier state, under its prefix. A second rewind undoes the first. (R2, R4)
func TestRewind(t *testing.T) {
	kit.Slow(t)
	for _, isDamaged := range []bool{false, true} {
		withStore(t, func(t *testing.T, store *memstore.Store) {
			r := stream.Remote{Name: "mailer", Sync: true, Rank: 5}
			writer := newService(t, store, r).start()
			m := writer.readyWithin(time.Second).write("a").fill("large", 1100<<10)
			standby := newService(t, store, r).start()
			time.Sleep(time.Minute)
			before := time.Now()
			time.Sleep(time.Minute)
			mistake := kit.Must(replica.List(ctx, store))(t).Increment + 1
			m.write("mistake")
			time.Sleep(time.Minute)
			after := time.Now()
			time.Sleep(time.Minute)
			if isDamaged {
				store.Damage(increment(mistake+2), memstore.FlipBit)
			}
			serving := func() *machine {
				time.Sleep(2 * lease)
				kit.Eq(t, "one is ready", writer.isReady() != standby.isReady(), true)
				if writer.isReady() {
					return writer.readyWithin(0)
				}
				return standby.readyWithin(0)
			}

			cost := costOf(store, func() { rewind(t, store, before) })
			kit.Eq(t, "records", serving().write("b").read(events), "a b")
			kit.Eq(t, "records in the copy", restored(t, store, newest), "a b")
			if !isDamaged {
				atMost(t, "bytes sent", cost.BytesIn, 100<<10)
				rewind(t, store, after)
				kit.Eq(t, "records after the undo", serving().read(events), "a mistake")
				kit.Eq(t, "damage", damageIn(t, store), nil)
			}
		})
	}
}
