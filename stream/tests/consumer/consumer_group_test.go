package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pebble "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A paused partition that is revoked and reassigned resumes at the committed offset. One that the member keeps stays
// paused.
func TestPausedPartitionThatIsLostAndComesBack(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 4)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 4)
		a := rig.NewMember(t, eng, stream.ConsumerConfig{})
		rig.PollUntilStable(t, eng, a)
		a.Pause(rig.PartitionsOf("a", 0, 2)...)
		b := rig.NewMember(t, eng, stream.ConsumerConfig{})
		rig.PollUntilStable(t, eng, a, b)
		kept, gone := a.Assignment()[0], b.Assignment()[0]
		kit.Eq(t, "paused", a.Paused(), []stream.TopicPartition{kept})
		a.Resume(gone) // not its own: ignored
		rig.Fill(t, eng, kept, 4, 6)
		rig.Fill(t, eng, gone, 4, 6)
		rig.PollUntilStable(t, eng, a, b)
		kit.Eq(t, "read by the other", b.Read(), rig.Numbers(4, 6))
		kit.Check(t, b.Close(t.Context()))
		a.Read()
		rig.Fill(t, eng, gone, 6, 8)
		rig.PollUntilStable(t, eng, a)
		kit.Eq(t, "read of what came back", a.Read(), rig.Numbers(6, 8))
		kit.Eq(t, "paused", a.Paused(), []stream.TopicPartition{kept})
		a.Resume(kept)
		rig.PollUntilStable(t, eng, a)
		kit.Eq(t, "read of what stayed", a.Read(), rig.Numbers(4, 6))
	})
}

// commitLog keeps the commits of consumers, in order.
type commitLog struct{ all []stream.Offsets }

func (*commitLog) OnConsume([]stream.Record)   {}
func (l *commitLog) OnCommit(o stream.Offsets) { l.all = append(l.all, o) }

// A member that claims a partition from an old generation does not get it while another member owns it (E1).
func TestLateMemberHasNoClaim(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 4)
		c := stream.ConsumerConfig{MaxPollInterval: limit, CommitInterval: rig.Forever}
		late, a, b := newListener(t, eng, c), newListener(t, eng, c), newListener(t, eng, c)
		for _, p := range rig.PartitionsOf("a", 0, 4) {
			rig.Fill(t, eng, p, 0, 2)
		}
		rig.PollUntilStable(t, eng, late, a, b)
		late.Read()
		for range 2 * int(limit/time.Second) {
			time.Sleep(time.Second)
			a.PollOnce(t)
			b.PollOnce(t)
		}
		kit.Eq(t, "owned by the others", len(owners(t, []*rig.GroupMember{a, b}, 2, 2)), 4)
		_, err := late.Poll(t.Context(), 1)
		kit.Is(t, err, stream.ErrTimeout)
		for range 4 {
			late.PollOnce(t)
			kit.Eq(t, "assignment while the others have it", len(late.Assignment()), 0)
		}
		a.ListenerEvents()
		b.ListenerEvents()
		rig.PollUntilStable(t, eng, late, a, b)
		owners(t, []*rig.GroupMember{late, a, b}, 1, 2)
		kit.Eq(t, "revoked partitions", len(a.ListenerEvents())+len(b.ListenerEvents()), 1)
	})
}

// A partition that is added to a topic is read from its first record, whichever member gets it and whatever the reset
// policy.
func TestAddedPartitionIsReadFromItsFirstRecord(t *testing.T) {
	for name, reset := range map[string]stream.Reset{"earliest": stream.ResetEarliest, "latest": stream.ResetLatest} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
				ms := []*rig.GroupMember{}
				for n := int32(1); n < 8; n++ {
					if n < 5 {
						ms = append(ms, rig.NewMember(t, eng, stream.ConsumerConfig{Reset: reset}))
					}
					rig.PollUntilStable(t, eng, ms...)
					for _, m := range ms {
						m.Read()
					}
					kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", int(n)+1))
					rig.Fill(t, eng, rig.TP("a", n), 0, 3)
					rig.PollUntilStable(t, eng, ms...)
					kit.Eq(t, "owned", len(owners(t, ms, 0, 8)), int(n)+1)
					var got []string
					for _, m := range ms {
						got = append(got, m.Read()...)
					}
					kit.Eq(t, fmt.Sprint("read of partition ", n), got, rig.Numbers(0, 3))
				}
			})
		})
	}
}

// With automatic commits, moving a partition skips no record written while the group was reading, even if none of its
// records had been read (E5).
func TestNothingIsPassedOverWhenAnEmptyPartitionMoves(t *testing.T) {
	for name, before := range map[string]int{"empty": 0, "read from its end": 3} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				for _, p := range rig.PartitionsOf("a", 0, 2) {
					rig.Fill(t, eng, p, 0, before)
				}
				a := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: stream.ResetLatest})
				rig.PollUntilStable(t, eng, a)
				b := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: stream.ResetLatest})
				for len(a.Assignment()) == 2 {
					a.PollOnce(t)
				}
				// Now one of them has no owner.
				for _, p := range rig.PartitionsOf("a", 0, 2) {
					rig.Fill(t, eng, p, before, before+1)
				}
				rig.PollUntilStable(t, eng, a, b)
				want := rig.Numbers(before, before+1)
				kit.Eq(t, "read", append(a.Read(), b.Read()...), append(want, want...))
			})
		})
	}
}

// A pattern subscription picks up matching topics automatically and reads them from their first record.
func TestMatchingTopicsJoin(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a1", 2)
		rig.Create(t, eng, "b1", 2)
		var ms []*rig.GroupMember
		for range 2 {
			c := rig.NewMember(t, eng, stream.ConsumerConfig{Topics: []string{}, Reset: stream.ResetLatest})
			kit.Check(t, c.SubscribeRegexp(regexp.MustCompile("a.")))
			ms = append(ms, c)
		}
		rig.PollUntilStable(t, eng, ms...)
		owners(t, ms, 1, 1)
		rig.Create(t, eng, "a2", 4)
		rig.Create(t, eng, "b2", 4)
		rig.Create(t, eng, "aa3", 4)
		rig.Fill(t, eng, rig.TP("a2", 0), 0, 3)
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "owned", len(owners(t, ms, 3, 3)), 6)
		kit.Eq(t, "read", append(ms[0].Read(), ms[1].Read()...), rig.Numbers(0, 3))
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a1"))
		rig.PollUntilStable(t, eng, ms...)
		kit.Eq(t, "owned", len(owners(t, ms, 2, 2)), 4)
	})
}

// A group recovers when its topic is deleted and recreated. It drops the old offsets and reads the new topic from the
// start.
func TestTopicDeletedAndMadeAgainUnderAGroup(t *testing.T) {
	for name, reset := range map[string]stream.Reset{"earliest": stream.ResetEarliest, "latest": stream.ResetLatest} {
		for _, seen := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " polls between ", seen), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					rig.Create(t, eng, "b", 2)
					c := stream.ConsumerConfig{Topics: []string{"a", "b"}, Reset: reset}
					ms := []*rig.GroupMember{newListener(t, eng, c), newListener(t, eng, c)}
					rig.PollUntilStable(t, eng, ms...)
					for _, p := range append(rig.PartitionsOf("a", 0, 2), rig.PartitionsOf("b", 0, 2)...) {
						rig.Fill(t, eng, p, 0, 5)
					}
					rig.PollUntilStable(t, eng, ms...)
					for _, m := range ms {
						kit.Check(t, m.Commit(t.Context()))
						m.Read()
						m.ListenerEvents()
					}
					kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
					if seen {
						rig.PollUntilStable(t, eng, ms...)
						kit.Eq(t, "owned", len(owners(t, ms, 1, 1)), 2)
					}
					rig.Create(t, eng, "a", 2)
					rig.Fill(t, eng, rig.TP("a", 0), 10, 13)
					rig.Fill(t, eng, rig.TP("a", 1), 20, 23)
					rig.PollUntilStable(t, eng, ms...)
					kit.Eq(t, "owned", len(owners(t, ms, 2, 2)), 4)
					kit.Eq(t, "read", sortedValues(ms[0].Read(), ms[1].Read()), append(rig.Numbers(10, 13), rig.Numbers(20, 23)...))
					for _, m := range ms {
						kit.Check(t, m.Commit(t.Context()))
					}
					o := rig.GroupOf(t, eng).Offsets
					kit.Eq(t, "offsets", []int64{o[rig.TP("a", 0)].Offset, o[rig.TP("a", 1)].Offset, o[rig.TP("b", 0)].Offset},
						[]int64{3, 3, 5})
					lost := 0
					for _, m := range ms {
						for _, s := range m.ListenerEvents() {
							if s == "lost [a-0]" || s == "lost [a-1]" || s == "lost [a-0 a-1]" {
								lost++
							}
						}
					}
					if lost == 0 {
						t.Error("the loss of partitions is not reported")
					}
				})
			})
		}
	}
}

// A committed offset at the log end is valid. The reset policy applies to a committed offset or position outside the
// log.
func TestPositionAtAndPastTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", stream.Offsets{rig.TP("a", 0): {Offset: 5}}))
		m := rig.NewMember(t, eng, stream.ConsumerConfig{})
		kit.Eq(t, "at the end", rig.Poll(t, m, 9), []string{})
		kit.Eq(t, "position", kit.Must(m.Position(rig.TP("a", 0)))(t), 5)
		kit.Eq(t, "lag", kit.Must(m.Lag(t.Context()))(t)[rig.TP("a", 0)].Records, 0)
		rig.Fill(t, eng, rig.TP("a", 0), 5, 6)
		kit.Eq(t, "then", rig.Poll(t, m, 9), rig.Numbers(5, 6))
		kit.Check(t, m.Seek(rig.TP("a", 0), 6))
		kit.Check(t, m.Commit(t.Context()))
		kit.Check(t, m.Seek(rig.TP("a", 0), 7))
		kit.Is(t, m.Commit(t.Context()), stream.ErrOffsetOutOfRange)
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 6)
		b := rig.NewMember(t, eng, stream.ConsumerConfig{})
		rig.PollUntilStable(t, eng, b, m) // the position past the end blocks no member
		kit.Check(t, m.Close(t.Context()))
		kit.Check(t, b.Close(t.Context()))
		kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, 6)
		// The records at the offset are deleted.
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", stream.Offsets{rig.TP("a", 0): {Offset: 1}}))
		kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{rig.TP("a", 0): 3}))
		for reset, want := range map[stream.Reset][]string{stream.ResetEarliest: rig.Numbers(3, 6), stream.ResetLatest: {}} {
			m := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: reset, ManualCommit: true})
			kit.Eq(t, "before the start", rig.Poll(t, m, 9), want)
			kit.Check(t, m.Close(t.Context()))
		}
	})
}

// If a member starts at the log end and fails while processing its first records, the next owner gets them. The start
// position is committed before any record is delivered (E5).
func TestRecordsInHandOfAMemberThatBeganAtTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		c := stream.ConsumerConfig{Reset: stream.ResetLatest, MaxPollInterval: limit, CommitInterval: rig.Forever}
		a := rig.NewMember(t, eng, c)
		a.PollOnce(t)
		rig.Fill(t, eng, rig.TP("a", 0), 3, 4)
		a.PollOnce(t)
		kit.Eq(t, "in hand", a.Read(), rig.Numbers(3, 4))
		c.MaxPollInterval = rig.Forever
		b := rig.NewMember(t, eng, c)
		rig.Fill(t, eng, rig.TP("a", 0), 4, 7)
		time.Sleep(2 * limit)
		rig.PollUntilStable(t, eng, b)
		kit.Eq(t, "read by the next owner", b.Read(), rig.Numbers(3, 7))
	})
}

// A partition that is added while its topic is subscribed to is read from its first record, even if the only member was
// out of the group meanwhile.
func TestPartitionAddedBeforeAMemberIsOut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		for _, topic := range []string{"a", "b.0"} {
			rig.Create(t, eng, topic, 1)
		}
		named := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: stream.ResetLatest, MaxPollInterval: limit})
		matching := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "p", MaxPollInterval: limit})
		kit.Check(t, matching.SubscribeRegexp(regexp.MustCompile(`b\..`)))
		for _, c := range []stream.Consumer{named, matching} {
			kit.Eq(t, "at the end", rig.Poll(t, c, 0), []string{})
		}
		kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
		rig.Create(t, eng, "b.1", 1)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
		rig.Fill(t, eng, rig.TP("b.1", 0), 0, 5)
		time.Sleep(2 * limit)
		for _, c := range []stream.Consumer{named, matching} {
			_, err := c.Poll(t.Context(), 0)
			kit.Is(t, err, stream.ErrTimeout)
			kit.Eq(t, "of the new partition", rig.Poll(t, c, 0), rig.Numbers(0, 5))
		}
	})
}

// A subscriber with ResetLatest gets no earlier records of an existing topic, even if the topic is younger than the
// group.
func TestLatestOfATopicThatWasThere(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{Reset: stream.ResetLatest})
		m.PollOnce(t)
		rig.Create(t, eng, "b", 1)
		rig.Fill(t, eng, rig.TP("b", 0), 0, 10)
		m.PollOnce(t)
		kit.Check(t, m.Subscribe("a", "b"))
		rig.PollUntilStable(t, eng, m)
		rig.Fill(t, eng, rig.TP("b", 0), 10, 12)
		m.PollOnce(t)
		kit.Eq(t, "read", m.Read(), rig.Numbers(10, 12))
	})
}

// Close never hangs, whether called from the listener, from a loop body, twice, concurrently or during a rebalance.
// Afterwards the other members own the partitions (F1).
func TestCloseFromAnywhere(t *testing.T) {
	loop := func(t *testing.T, m *rig.GroupMember) {
		var errs []error
		for _, err := range m.Records(t.Context()) {
			if err != nil {
				errs = append(errs, err)
				continue
			}
			kit.Check(t, m.Close(t.Context()))
			kit.Check(t, m.Close(t.Context()))
		}
		kit.Eq(t, "errors", errs, []error{stream.ErrClosed})
	}
	batches := func(t *testing.T, m *rig.GroupMember) {
		var errs []error
		for _, err := range m.Batches(t.Context(), 2, time.Second) {
			if err != nil {
				errs = append(errs, err)
				continue
			}
			kit.Check(t, m.Close(t.Context()))
		}
		kit.Eq(t, "errors", errs, []error{stream.ErrClosed})
	}
	from := func(when string) func(t *testing.T, m *rig.GroupMember) {
		return func(t *testing.T, m *rig.GroupMember) {
			closed := 0
			m.On = func(what string, _ []stream.TopicPartition) {
				if what == when {
					closed++
					kit.Check(t, m.Close(t.Context()))
				}
			}
			for range 10 {
				if _, err := m.Poll(t.Context(), 0); err != nil {
					kit.Is(t, err, stream.ErrClosed)
				}
				if when == "revoked" && len(m.Assignment()) > 0 {
					if err := m.Unsubscribe(); err != nil {
						kit.Is(t, err, stream.ErrClosed)
					}
					break
				}
			}
			if closed == 0 {
				t.Errorf("%s was not called", when)
			}
		}
	}
	many := func(t *testing.T, m *rig.GroupMember) {
		m.PollOnce(t)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() { rig.Report(t, m.Close(t.Context())) })
		}
		wg.Wait()
	}
	for name, closing := range map[string]func(t *testing.T, m *rig.GroupMember){
		"loop": loop, "batches": batches, "Assigned": from("assigned"), "Revoked": from("revoked"), "many": many,
	} {
		for _, rebalance := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " rebalance ", rebalance), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					other := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: time.Second})
					m := newListener(t, eng, stream.ConsumerConfig{MaxWait: time.Second})
					p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()})
					stop := make(chan struct{})
					var wg sync.WaitGroup
					wg.Go(func() { other.PollAll(t) })
					wg.Go(func() { // a record for each member and, optionally, constant rebalances
						for {
							select {
							case <-stop:
								return
							case <-time.After(100 * time.Millisecond):
							}
							_, _ = p.ProduceAll(context.Background(), []stream.Record{{Topic: "a"}, {Topic: "a"}}, nil)
							if !rebalance {
								continue
							}
							c, err := eng.NewConsumer(context.Background(),
								stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, MaxWait: -1})
							if err != nil {
								return // the test has failed
							}
							_, _ = c.Poll(context.Background(), 1)
							rig.Report(t, c.Close(context.Background()))
						}
					})
					closing(t, m)
					kit.Check(t, m.Close(t.Context()))
					close(stop)
					time.Sleep(time.Second)
					kit.Eq(t, "the other one has", len(other.Assignment()), 2)
					kit.Check(t, other.Close(t.Context()))
					wg.Wait()
				})
			})
		}
	}
}

// Closing the engine stops members in any state.
func TestEngineCloseEndsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		eng := kit.Must(stream.OpenMemory(nil))(t)
		rig.Create(t, eng, "a", 10)
		var wg sync.WaitGroup
		for i := range 20 {
			m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: rig.Forever})
			wg.Go(func() {
				var last error
				if i%2 == 0 {
					for _, err := range m.Records(t.Context()) {
						last = err
					}
				} else {
					for last == nil {
						_, last = m.Poll(t.Context(), 0)
					}
				}
				if !errors.Is(last, stream.ErrClosed) {
					t.Errorf("%v", last)
				}
			})
			if i == 10 {
				synctest.Wait()
			}
		}
		kit.Check(t, eng.Close())
		wg.Wait()
	})
}

// Members retry with a backoff while their group cannot be saved. After the store recovers, the group becomes stable
// and each partition has one owner.
func TestMembersWaitForAStoreThatIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
		defer eng.Close()
		rig.Create(t, eng, "a", 4)
		var ms []stream.Consumer
		for _, instance := range []string{"x", "y", ""} { // only static members need the store
			ms = append(ms, rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", InstanceID: instance, Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Hour,
			}))
		}
		for _, m := range ms[:2] {
			go func() {
				for range m.Records(t.Context()) {
				}
			}()
		}
		leaves := ms[2]
		stop := make(chan struct{})
		go func() {
			defer close(stop)
			for range leaves.Records(t.Context()) {
			}
		}()
		synctest.Wait()
		kit.Eq(t, "partitions", len(ms[0].Assignment())+len(ms[1].Assignment())+len(leaves.Assignment()), 4)
		before := rig.GroupOf(t, eng).Generation
		rig.Failing(eng, sim, "/meta/", vfs.OpSync, vfs.OpCreate)
		kit.Check(t, leaves.Close(t.Context()))
		<-stop
		time.Sleep(time.Minute)
		if len(ms[0].Assignment())+len(ms[1].Assignment()) == 4 {
			t.Error("a member has a partition that is not saved")
		}
		sim.Inject(nil)
		time.Sleep(time.Minute)
		g := rig.GroupOf(t, eng)
		kit.Eq(t, "state", g.State, "Stable")
		kit.Eq(t, "generation", g.Generation, before+1)
		kit.Eq(t, "partitions of the first", len(ms[0].Assignment()), 2)
		kit.Eq(t, "partitions of the second", len(ms[1].Assignment()), 2)
		kit.Check(t, ms[0].Close(t.Context()))
		kit.Check(t, ms[1].Close(t.Context()))
	})
}

// A slowStore is a simulated disk that delays the metadata store's syncs.
type slowStore struct {
	*vfs.Sim
	takes *atomic.Int64 // ns
}

func (s slowStore) Pebble() pebble.FS { return slowStoreFS{s.Sim.Pebble(), s.takes} }

type slowStoreFS struct {
	pebble.FS
	takes *atomic.Int64
}

func (s slowStoreFS) wrap(f pebble.File, err error) (pebble.File, error) {
	if err != nil {
		return nil, err
	}
	return slowStoreFile{f, s.takes}, nil
}

func (s slowStoreFS) Create(name string, c pebble.DiskWriteCategory) (pebble.File, error) {
	return s.wrap(s.FS.Create(name, c))
}

func (s slowStoreFS) ReuseForWrite(old, name string, c pebble.DiskWriteCategory) (pebble.File, error) {
	return s.wrap(s.FS.ReuseForWrite(old, name, c))
}

type slowStoreFile struct {
	pebble.File
	takes *atomic.Int64
}

func (f slowStoreFile) Sync() error {
	time.Sleep(time.Duration(f.takes.Load()))
	return f.File.Sync()
}

func (f slowStoreFile) SyncData() error {
	time.Sleep(time.Duration(f.takes.Load()))
	return f.File.SyncData()
}

// While the metadata store syncs a group's state, only the members that need that assignment wait. In virtual time, a
// lock held during the sync would block everything forever.
func TestGroupsOnASlowStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := slowStore{vfs.NewSim(1), new(atomic.Int64)}
		eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1})))(t)
		defer func() { kit.Check(t, eng.Close()) }()
		rig.Create(t, eng, "a", 4)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		const sync = 100 * time.Millisecond
		disk.takes.Store(int64(sync))
		a, b := rig.NewMember(t, eng, stream.ConsumerConfig{}), rig.NewMember(t, eng, stream.ConsumerConfig{})
		over := make(chan struct{})
		go func() {
			defer close(over)
			rig.PollUntilStable(t, eng, a, b)
			rig.Report(t, a.Close(t.Context()))
			rig.PollUntilStable(t, eng, b)
			rig.Report(t, b.Close(t.Context()))
			_, err := eng.Admin().Groups(t.Context(), "g")
			rig.Report(t, err)
			rig.Report(t, eng.Admin().DeleteGroup(t.Context(), "g"))
		}()
		for ended := false; !ended; {
			began := time.Now()
			a.Assignment()
			b.Group()
			b.Pause()
			if took := time.Since(began); took > 0 {
				t.Errorf("waited %v for a member that waits", took)
			}
			select {
			case <-over:
				ended = true
			case <-time.After(time.Millisecond):
			}
		}
		disk.takes.Store(0)
	})
}

func TestGroupOfOne(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 2)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}})
		kit.Eq(t, "assignment", c.Assignment(), []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1)})
		if m := c.Group(); m.Group != "g" || m.MemberID == "" || m.Generation < 0 {
			t.Fatalf("%+v", m)
		}
		second := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
		kit.Eq(t, "group without a subscription", second.Group().MemberID, "")
		kit.Check(t, second.Assign(rig.TP("a", 0))) // as in Kafka: no membership
		kit.Eq(t, "group after Assign", second.Group().MemberID, "")
		kit.Check(t, second.Unsubscribe())
		rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "h", Topics: []string{"a"}})
		kit.Eq(t, "generation", c.Group().Generation, 1)

		// The next member gets everything at once after Unsubscribe, Assign and Close.
		kit.Check(t, c.Unsubscribe())
		kit.Check(t, second.Subscribe("a"))
		kit.Eq(t, "assignment after Unsubscribe", len(second.Assignment()), 2)
		kit.Check(t, second.Assign(rig.TP("a", 0)))
		kit.Check(t, c.Subscribe("a"))
		kit.Eq(t, "assignment after Assign", len(c.Assignment()), 2)
		kit.Check(t, c.Close(ctx))
		kit.Check(t, second.Subscribe("a"))
		kit.Eq(t, "assignment after Close", len(second.Assignment()), 2)
		kit.Eq(t, "group without a group", rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}}).Group(),
			stream.GroupMetadata{Generation: -1})
	})
}

// Each partition has exactly one owner and each member an equal share, for any group size and through joins, leaves,
// pauses and evictions. Rebalances take no virtual time (E1, E6).
func TestMembersSharePartitions(t *testing.T) {
	kit.Slow(t)
	for name, assignor := range assignors {
		for _, n := range []int{2, 5, 10, 100} {
			t.Run(fmt.Sprint(name, " ", n), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 100)
					c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, MaxPollInterval: time.Minute}
					begin := time.Now()
					var ms []*rig.GroupMember
					shared := func() {
						t.Helper()
						rig.PollUntilStable(t, eng, ms...)
						kit.Eq(t, "owned", len(owners(t, ms, 100/len(ms), (99+len(ms))/len(ms))), 100)
						kit.Eq(t, "members", len(rig.GroupOf(t, eng).Members), len(ms))
					}
					for range n {
						ms = append(ms, rig.NewMember(t, eng, c))
					}
					shared()
					ms[0].Pause(ms[0].Assignment()...)
					ms = append(ms, rig.NewMember(t, eng, c), newListener(t, eng, c))
					shared()
					kit.Check(t, ms[1].Close(t.Context()))
					kit.Check(t, ms[n].Unsubscribe())
					ms = append(ms[:1], append(ms[2:n], ms[n+1:]...)...)
					shared()
					for _, p := range rig.PartitionsOf("a", 0, 100) {
						rig.Fill(t, eng, p, 0, 1)
					}
					ms[0].Resume(ms[0].Paused()...)
					rig.PollUntilStable(t, eng, ms...)
					read := []string{}
					for _, m := range ms {
						read = append(read, m.Read()...)
					}
					kit.Eq(t, "records, once each", len(read), 100)
					kit.Eq(t, "time that has passed", time.Since(begin), 0)
				})
			})
		}
	}
}

// Members blocked in a poll join a rebalance immediately and get records as soon as they arrive (E6).
func TestWaitingMembersRebalanceAtOnce(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 100)
		var wg sync.WaitGroup
		run := func(m *rig.GroupMember) {
			wg.Go(func() {
				for {
					rs, err := m.Poll(t.Context(), 0)
					if err != nil {
						rig.WantClosed(t, err)
						return
					}
					m.Mu.Lock()
					m.Got = append(m.Got, rs...)
					m.Mu.Unlock()
				}
			})
		}
		begin := time.Now()
		var ms []*rig.GroupMember
		for range 100 {
			m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: rig.Forever})
			ms = append(ms, m)
			run(m)
		}
		synctest.Wait()
		kit.Eq(t, "owned", len(owners(t, ms, 1, 1)), 100)
		for i, m := range ms[:90] { // frees its partition at once
			kit.Check(t, m.Close(t.Context()))
			if i%30 == 29 {
				synctest.Wait()
			}
		}
		synctest.Wait()
		ms = ms[90:]
		kit.Eq(t, "owned", len(owners(t, ms, 10, 10)), 100)
		for _, p := range rig.PartitionsOf("a", 0, 100) {
			rig.Fill(t, eng, p, 0, 2)
		}
		synctest.Wait()
		for _, m := range ms {
			kit.Eq(t, "read", len(m.Read()), 20)
		}
		kit.Eq(t, "time that has passed", time.Since(begin), 0)
		for _, m := range ms {
			kit.Check(t, m.Close(t.Context()))
		}
		wg.Wait()
	})
}

// onEachFetch is an interceptor that calls a function for each fetch.
type onEachFetch func()

func (f onEachFetch) OnConsume([]stream.Record) { f() }
func (onEachFetch) OnCommit(stream.Offsets)     {}

// Records does not spin while its member backs off from a rebalance that the failed store could not save.
func TestRecordsDuringRejoinBackoff(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		streamtest.Produce(t, eng, "t", "a")
		fetches := 0
		config := stream.ConsumerConfig{
			Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest, ManualCommit: true, MaxWait: -1,
			Interceptors: []stream.ConsumerInterceptor{onEachFetch(func() {
				if fetches++; fetches > 100 {
					cancel()
				}
			})},
		}
		c := kit.Must(eng.NewConsumer(ctx, config))(t)
		kit.Check(t, c.SeekToStart())
		defer streamtest.FailMetadata(t, eng)()
		config.InstanceID = "stored"
		kit.Must(eng.NewConsumer(ctx, config))(t)
		if _, err := c.Poll(ctx, 1); !errors.Is(err, stream.ErrMetaFailed) {
			t.Fatalf("poll during the rebalance: %v", err)
		}
		for _, err := range c.Records(ctx) {
			if err != nil {
				t.Fatalf("no record after %d fetches: %v", fetches, err)
			}
			break
		}
	})
}
