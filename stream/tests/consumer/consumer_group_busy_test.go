package consumer_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// work runs a Records loop of a new member of group "g" until the test ends.
func work(t testing.TB, eng *stream.Engine, c stream.ConsumerConfig, body func(stream.Consumer, stream.Record)) *rig.GroupMember {
	c.MaxPollInterval = 2 * time.Hour
	m := rig.NewMember(t, eng, c)
	go func() {
		for r, err := range m.Records(t.Context()) {
			if err == nil {
				body(m, r)
			}
		}
	}()
	return m
}

func longJob(t testing.TB) {
	kit.Pause(t.Context(), time.Hour)
}

// busyGroup starts n members on topic a. Each has four partitions with records, and works on one record for an hour.
// Topic b has records and no subscriber.
func busyGroup(t testing.TB, eng *stream.Engine, n int) {
	rig.Create(t, eng, "a", 4*n)
	rig.Create(t, eng, "b", 1)
	rig.Fill(t, eng, rig.TP("b", 0), 0, 1)
	var ms []*rig.GroupMember
	for range n {
		ms = append(ms, rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: 2 * time.Hour}))
	}
	rig.PollUntilStable(t, eng, ms...)
	for _, p := range rig.PartitionsOf("a", 0, int32(4*n)) {
		rig.Fill(t, eng, p, 0, 1)
	}
	var started sync.WaitGroup
	for _, m := range ms {
		started.Add(1)
		go func() {
			for range m.Records(t.Context()) {
				started.Done()
				longJob(t)
				return
			}
		}()
	}
	started.Wait()
}

// timeToFirstRecord joins group "g" for a topic, reads a record, and leaves without a commit.
func timeToFirstRecord(t testing.TB, eng *stream.Engine, topic string) time.Duration {
	begin := time.Now()
	m := rig.NewMember(t, eng, stream.ConsumerConfig{Topics: []string{topic}, MaxWait: time.Minute, ManualCommit: true})
	got := rig.Poll(t, m, 1)
	took := time.Since(begin)
	kit.Eq(t, "read", got, []string{"0"})
	kit.Check(t, m.Close(t.Context()))
	return took
}

// The time from joining to the first record does not depend on busy members, whether the topic is theirs or another.
func TestJoinDoesNotWaitForBusyMembers(t *testing.T) {
	kit.Slow(t)
	for _, n := range []int{2, 10, 100} {
		t.Run(fmt.Sprint(n, " members"), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				busyGroup(t, eng, n)
				for _, topic := range []string{"a", "b", "a"} {
					kit.Eq(t, "wait for "+topic, timeToFirstRecord(t, eng, topic), 0)
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

// BenchmarkJoin reports the median time from NewConsumer to the first record, on disk, beside busy members.
func BenchmarkJoin(b *testing.B) {
	for _, n := range []int{2, 10, 100} {
		b.Run(fmt.Sprint(n, " members"), func(b *testing.B) {
			eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
			defer eng.Close()
			busyGroup(b, eng, n)
			var times []time.Duration
			for b.Loop() {
				times = append(times, timeToFirstRecord(b, eng, "b"))
			}
			slices.Sort(times)
			b.ReportMetric(float64(times[len(times)/2].Microseconds()), "median-µs")
		})
	}
}

// A long job holds up only its own partition, even if its worker had all partitions when it began. No job runs twice.
func TestLongJobHoldsUpOnlyItsPartition(t *testing.T) {
	for slow := range int32(3) {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			rig.Create(t, eng, "a", 3)
			var done atomic.Int64
			for i := range 3 {
				work(t, eng, stream.ConsumerConfig{}, func(_ stream.Consumer, r stream.Record) {
					if r.Partition == slow && r.Offset == 2 {
						longJob(t)
					}
					done.Add(1)
				})
				for _, p := range rig.PartitionsOf("a", 0, 3) {
					rig.Fill(t, eng, p, 5*i, 5*i+5)
				}
				synctest.Wait()
			}
			kit.Eq(t, "done at once", done.Load(), 15+15+2)
			time.Sleep(time.Hour + time.Second)
			kit.Eq(t, "done in the end", done.Load(), 45)
		})
	}
}

// A member keeps all partitions during a loop body if the application could notice otherwise. Explain says which
// partition waits for it, and since when.
func TestBusyMemberKeepsWhatItMayRelyOn(t *testing.T) {
	for name, c := range map[string]stream.ConsumerConfig{
		"manual commits": {ManualCommit: true}, "listener": {Listener: &rig.GroupMember{}}, "Assignment": {},
		"interceptor": {Interceptors: []stream.ConsumerInterceptor{onEachFetch(func() {})}},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
				busy := work(t, eng, c, func(c stream.Consumer, _ stream.Record) {
					if name == "Assignment" {
						c.Assignment()
					}
					longJob(t)
				})
				time.Sleep(time.Second)
				next := work(t, eng, stream.ConsumerConfig{}, nil)
				time.Sleep(2 * time.Second)
				work(t, eng, stream.ConsumerConfig{Topics: []string{"b"}}, nil) // a new target does not restart the clock
				kit.Eq(t, "explained", rig.Explained(t, eng, rig.TP("a", 1), map[string]stream.Consumer{"x": busy, "y": next}),
					"it has waited 2s for member x (last poll 3s ago, limit 2h0m0s) to give it up for member y; caught up")
				time.Sleep(time.Hour)
				kit.Eq(t, "handed over", next.Assignment(), rig.PartitionsOf("a", 1, 2))
			})
		})
	}
}

// A body of Batches keeps each partition that it has records of, and no other that has to move.
func TestBusyBatchKeepsItsPartitions(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 4)
		rig.Fill(t, eng, rig.TP("a", 2), 0, 1)
		c := stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}, InstanceID: "x"}
		for range rig.NewMember(t, eng, c).Batches(t.Context(), 10, 0) {
			c.InstanceID = "y"
			next := work(t, eng, c, func(stream.Consumer, stream.Record) {})
			synctest.Wait()
			kit.Eq(t, "handed over", next.Assignment(), rig.PartitionsOf("a", 3, 4))
			break
		}
	})
}

// The partitions of a member that leaves do not wait for a busy member. It gets its share when it polls again.
func TestOrphansDoNotWaitForABusyMember(t *testing.T) {
	for busyFor, wait := range map[time.Duration]time.Duration{time.Second: 0, 0: 101 * time.Millisecond} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			rig.Create(t, eng, "a", 6)
			busy, gone := rig.NewMember(t, eng, stream.ConsumerConfig{}), rig.NewMember(t, eng, stream.ConsumerConfig{})
			ready := work(t, eng, stream.ConsumerConfig{}, nil)
			settle := func(ms ...*rig.GroupMember) {
				for range 3 {
					for _, m := range ms {
						m.PollOnce(t)
						synctest.Wait()
					}
				}
			}
			settle(busy, gone)
			time.Sleep(busyFor)
			kit.Check(t, gone.Close(t.Context()))
			kit.Advance(wait)
			kit.Eq(t, "partitions of the polling member", len(ready.Assignment()), 4)
			settle(busy)
			owners(t, []*rig.GroupMember{busy, ready}, 3, 3)
		})
	}
}

// If balance allows a choice, a new member takes from a member that polls.
func TestJoinTakesFromMembersThatPoll(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 20)
		var ms []*rig.GroupMember
		for i := range 10 {
			ms = append(ms, rig.NewMember(t, eng, stream.ConsumerConfig{InstanceID: fmt.Sprint(i)}))
		}
		rig.PollUntilStable(t, eng, ms...)
		time.Sleep(time.Second)
		ms[4].PollOnce(t)
		late := rig.NewMember(t, eng, stream.ConsumerConfig{})
		rig.PollUntilStable(t, eng, ms[4], late)
		owners(t, []*rig.GroupMember{ms[4], late}, 1, 1)
	})
}

// A member that joins 100 others moves only its own share.
func TestJoinMovesOnlyItsShare(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 505)
		var ms []*rig.GroupMember
		for range 101 {
			ms = append(ms, newListener(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.UniformAssignor()}}))
		}
		rig.PollUntilStable(t, eng, ms[:100]...)
		moved := map[string]int{}
		for _, m := range ms {
			m.On = func(what string, tps []stream.TopicPartition) { moved[what] += len(tps) }
		}
		rig.PollUntilStable(t, eng, ms...)
		owners(t, ms, 5, 5)
		kit.Eq(t, "moved", moved, map[string]int{"assigned": 5, "revoked": 5})
	})
}

// An idle group has no timer and does not touch the disk. Neither does a member that joins and leaves it.
func TestIdleGroupCostsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
		defer eng.Close()
		rig.Create(t, eng, "a", 20)
		for i := range 10 {
			work(t, eng, stream.ConsumerConfig{InstanceID: map[int]string{3: "x", 7: "y"}[i]}, nil)
		}
		visit := func() {
			kit.Check(t, rig.NewMember(t, eng, stream.ConsumerConfig{Topics: []string{"b"}}).Close(t.Context()))
		}
		visit() // this stores that the group subscribes to b
		time.Sleep(time.Minute)
		var ops atomic.Int64
		sim.OnOp(func(vfs.Op) { ops.Add(1) })
		visit()
		time.Sleep(time.Hour)
		kit.Eq(t, "disk operations", ops.Load(), 0)
		kit.Eq(t, "no timer runs", internals.Broker(eng).Wheel().Idle(), true)
	})
}

// An application's assignor may call the engine. One that hangs stops no reading and no commit, and delays changes only
// for the poll interval of the member that runs it.
func TestAssignorThatHangs(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		config := func(first func()) stream.ConsumerConfig {
			return stream.ConsumerConfig{MaxPollInterval: limit, Assignors: []stream.Assignor{ownAssignor{true,
				func(ms []stream.GroupMember, n map[string]int32) map[string][]stream.TopicPartition {
					first()
					return stream.UniformAssignor().Assign(ms, n)
				}}}}
		}
		healthy := config(func() { _, _ = eng.Admin().Groups(context.Background()) })
		a := work(t, eng, healthy, func(c stream.Consumer, _ stream.Record) { rig.Report(t, c.Commit(t.Context())) })
		hangs := newListener(t, eng, config(func() { longJob(t) }))
		go hangs.Poll(t.Context(), 1)
		synctest.Wait()
		b := work(t, eng, healthy, nil)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		synctest.Wait()
		kit.Eq(t, "committed", rig.Committed(t, a, rig.TP("a", 0)), 1)
		time.Sleep(limit + time.Second)
		owners(t, []*rig.GroupMember{a, b}, 1, 1)
	})
}

// An eager listener gets its partitions back while another member's assignor hangs.
func TestEagerMemberDoesNotWaitForAnAssignor(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 3)
		c := stream.ConsumerConfig{Assignors: []stream.Assignor{ownAssignor{false,
			func(ms []stream.GroupMember, n map[string]int32) map[string][]stream.TopicPartition {
				if len(ms) > 1 {
					longJob(t)
				}
				return stream.UniformAssignor().Assign(ms, n)
			}}}}
		m, hangs := newListener(t, eng, c), newListener(t, eng, c)
		m.PollOnce(t)
		before := m.Group().Generation
		go hangs.Poll(t.Context(), 1)
		synctest.Wait()
		streamtest.Rebalance(t, eng, "g")
		m.PollOnce(t)
		kit.Eq(t, "partitions", m.Assignment(), rig.PartitionsOf("a", 0, 3))
		kit.Eq(t, "in a new generation", m.Group().Generation > before, true)
	})
}
