package replica_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// withDefaults gives the machine the timers that users have.
func (m *machine) withDefaults() *machine {
	m.options.CleanInterval = 0
	m.options.Remote = &stream.Remote{Store: m.options.Remote.Store}
	return m
}

// costOf returns the requests that reach a store while work runs.
func costOf(store *memstore.Store, work func()) memstore.Counts {
	before := store.Counts()
	work()
	after := store.Counts()
	return memstore.Counts{
		Creates: after.Creates - before.Creates, Gets: after.Gets - before.Gets, Lists: after.Lists - before.Lists,
		BytesIn: after.BytesIn - before.BytesIn,
	}
}

func atMost[N int | int64 | float64](t *testing.T, what string, got, limit N) {
	t.Helper()
	t.Logf("%s: %v", what, got)
	if got > limit {
		t.Errorf("%s: got %v, want at most %v", what, got, limit)
	}
}

// An idle engine sends only heartbeats, looks for a request to hand over, and checks its copy. (R8)
func TestCostWhenIdle(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).withDefaults().open().write("a").ship()
		time.Sleep(time.Minute + time.Millisecond)
		cost := costOf(store, func() { time.Sleep(time.Hour) })
		atMost(t, "creates and lists in an hour", cost.Creates+cost.Lists, 360+120+10)
		atMost(t, "gets in an hour", cost.Gets, 1800+130)
	})
}

// The requests of ten minutes with Sync, for the manual's table. (R8)
func TestCostWithSync(t *testing.T) {
	kit.Slow(t)
	for hasJobs, most := range map[bool]int64{false: 730, true: 7700} {
		withStore(t, func(t *testing.T, store *memstore.Store) {
			m := newMachine(t, store).withRemote(stream.Remote{Sync: true}).open().write("a")
			q := kit.Must(m.NewQueue(ctx, stream.QueueConfig{Group: "workers", Topics: []string{events}}))(t)
			go q.Run(ctx, func(context.Context, *stream.Delivery) error { return nil })
			time.Sleep(time.Minute)
			cost := costOf(store, func() {
				for began := time.Now(); time.Since(began) < 10*time.Minute; time.Sleep(time.Second) {
					if hasJobs {
						m.write("job")
					}
				}
			})
			atMost(t, fmt.Sprint("creates and lists in an hour, with jobs: ", hasJobs), 6*(cost.Creates+cost.Lists), most)
		})
	}
}

// The cost of 100 single writes of 100 bytes a second, in an hour with bases and collections. (R8)
func TestCostOfSmallWrites(t *testing.T) {
	kit.LongOnly(t, "writes for hours of virtual time")
	kit.CountsCosts(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		const perSecond, size = 100, 100
		m := newMachine(t, store).withDefaults()
		m.options.Remote.Keep = time.Hour
		m.open()
		record := stream.Record{Topic: events, Value: noise(size), Acks: stream.AcksWritten}
		write := func(d time.Duration, perSecond int) {
			for began := time.Now(); time.Since(began) < d; time.Sleep(time.Second) {
				for range perSecond {
					m.produce(record)
				}
			}
		}
		time.Sleep(time.Second / 2) // so that each capture finds writes
		write(time.Hour, 1)
		// The measurement runs from one base to another, so that it has all bytes twice.
		writeUntilBase := func() {
			last := func() string {
				bases := store.Objects("bases/0")
				return bases[len(bases)-1].Name
			}
			for before := last(); last() == before; {
				write(time.Second, perSecond)
			}
		}
		writeUntilBase()
		began := time.Now()
		cost := costOf(store, func() {
			for range kit.Rounds(2, 2) {
				writeUntilBase()
			}
		})
		took := time.Since(began)
		atMost(t, "creates and lists in an hour", float64(cost.Creates+cost.Lists)/took.Hours(), 3700+120)
		atMost(t, "gets in an hour", float64(cost.Gets)/took.Hours(), 1810+260)
		atMost(t, "bytes sent for each written", float64(cost.BytesIn)/(took.Seconds()*perSecond*size), 3.8)
	})
}

// Bulk records are sent once, although the metadata and the small topic beside them are deleted. Later purges send none. (R8)
func TestCostOfBulk(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		const size = 2 << 20
		rounds := kit.Size(3, 30)
		m := newMachine(t, store).open()
		for i := range rounds {
			m.ship().fill("large", size).write("small")
			kit.Check(t, m.Admin().SetOffsets(ctx, "group", stream.Offsets{{Topic: events}: {Offset: int64(i)}}))
		}
		kit.Check(t, m.ship().Admin().DeleteTopic(ctx, events))
		m.restartAfter(day)
		atMost(t, "bytes sent for each written", float64(store.Counts().BytesIn)/float64(rounds*size), 1.1)
		atMost(t, "bytes sent on a later day", costOf(store, func() { m.restartAfter(day) }).BytesIn, 20_000)
	})
}

// Many partitions that grow slowly cost the same on each day of a week. With -long -scale 100, there are 1000 partitions, a
// record each second, and an increment every 20 seconds. (R8)
func TestCostOfATrickle(t *testing.T) {
	kit.Slow(t)
	kit.CountsCosts(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		random := kit.Rand(t)
		partitions := kit.Rounds(10, 10)
		pause := kit.Size(4*time.Hour, 1000*time.Second) / time.Duration(partitions)
		records := int64(day / pause)
		perIncrement := max(int64(20*time.Second/pause), 1) // more increments would only take longer
		interval := time.Duration(perIncrement) * pause
		m := newMachine(t, store)
		m.options.Remote.Interval = interval
		kit.Check(t, m.open().Admin().CreateTopic(ctx, events, stream.TopicConfig{Partitions: partitions}))

		value := noise(100)
		time.Sleep(interval / 2) // so that each capture finds writes
		for days := 1; days <= 7; days++ {
			sent := costOf(store, func() {
				for range day / interval {
					for range perIncrement {
						m.produce(stream.Record{
							Topic: events, Partition: random.Int32N(int32(partitions)), Value: value, Acks: stream.AcksWritten,
						})
					}
					time.Sleep(interval)
				}
			})
			frozen := store.Clone()
			restore := costOf(frozen, func() { kit.Check(t, newMachine(t, nil).restore(frozen, newest)) })
			objects, stored := frozen.Size()
			summary := kit.Must(replica.List(ctx, frozen))(t)
			t.Logf("day %d: %d bytes stored for %d in the logs", days, stored, summary.Bytes)
			atMost(t, "  objects", int64(objects), int64(2*day/interval)+200)
			atMost(t, "  extents", summary.Extents, partitions*(8+4*days)+1100*int(perIncrement))
			atMost(t, "  bytes sent", sent.BytesIn, 2000*records+50_000)
			atMost(t, "  requests of a restore", restore.Gets+restore.Lists, 1500)
		}
		m.close()
		kit.Eq(t, "damage", damageIn(t, store), nil)
	})
}

// During an outage of six hours no append waits, and changes do not pile up in memory. The copy then catches up. (R8)
func TestLongOutage(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		view := store.View()
		m := newMachine(t, view).open().write("first").ship()
		view.SetDown(true)
		before := kit.LiveHeap()
		peak := before

		// With -long -scale 100, it writes 144 MB of metadata that cannot be compressed, and overwrites it.
		const steps = 36
		metadata := noise(4 << 20)
		for range steps {
			began := time.Now()
			m.write("more")
			for i := range min(kit.Rounds(1, 10), 1000) {
				offsets := stream.Offsets{{Topic: events}: {Metadata: string(metadata[i*4000:][:4000])}}
				kit.Check(t, m.Admin().SetOffsets(ctx, "group", offsets))
			}
			kit.Eq(t, "the writes have waited", time.Since(began) > time.Second, false)
			time.Sleep(6 * time.Hour / steps)
			if kit.Long() {
				peak = max(peak, kit.LiveHeap())
			}
		}
		atMost(t, "added bytes of memory, with the simulated disk", peak-before, 128<<20)
		kit.Says(t, m.Metrics().Remote.Err, memstore.ErrDown, "")
		kit.Eq(t, "the lag shows the outage", m.Metrics().Remote.Lag >= 6*time.Hour, true)

		view.SetDown(false)
		kit.Check(t, m.ship().Metrics().Remote.Err)
		kit.Eq(t, "records", restored(t, store, newest), m.read(events))
	})
}
