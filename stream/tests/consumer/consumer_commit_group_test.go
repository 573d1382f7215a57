package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// answered records the results of asynchronous commits, in order.
type answered struct {
	mu  sync.Mutex
	all []string
}

func (a *answered) done(name string) func(stream.Offsets, error) {
	return func(o stream.Offsets, err error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.all = append(a.all, fmt.Sprint(name, " ", o[rig.TP("a", 0)].Offset, " ", err))
	}
}

func (a *answered) said() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.all
}

// Automatic commits only rise across rebalances, for any member and after any seek. Explicit ones may go back (E4, E5).
func TestAutomaticCommitsRiseAcrossRebalances(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 4)
				for _, p := range rig.PartitionsOf("a", 0, 4) {
					rig.Fill(t, eng, p, 0, 50)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, CommitInterval: time.Second}
				last := map[stream.TopicPartition]int64{}
				rises := func() {
					t.Helper()
					for p, o := range rig.GroupOf(t, eng).Offsets {
						if o.Offset < last[p] {
							t.Fatalf("%v went from %d back to %d", p, last[p], o.Offset)
						}
						last[p] = o.Offset
					}
				}
				ms := []*rig.GroupMember{rig.NewMember(t, eng, c)}
				for round := range 12 {
					for _, m := range ms {
						for range 3 {
							_ = kit.Must(m.Poll(t.Context(), 3))(t)
							rises()
							time.Sleep(700 * time.Millisecond)
						}
						if tps := m.Assignment(); len(tps) > 0 && round%2 == 0 {
							kit.Check(t, m.Seek(tps[0], int64(round)))
						}
						rises()
					}
					if round%4 == 3 {
						kit.Check(t, ms[0].Close(t.Context()))
						ms = ms[1:]
					} else {
						ms = append(ms, rig.NewMember(t, eng, c))
					}
					rises()
					rig.PollUntilStable(t, eng, ms...)
					rises()
				}
				p := rig.TP("a", 0)
				m := owners(t, ms, 0, 4)[p]
				kit.Check(t, m.CommitOffsets(t.Context(), stream.Offsets{p: {Offset: 1}}))
				kit.Eq(t, "explicitly", rig.Committed(t, m, p), 1)
			})
		})
	}
}

// A non-member cannot commit in a group that has members, neither assigned partitions nor explicit offsets. Its refused
// automatic commits fail neither Poll nor Close. It may commit in an empty group and in other groups (E2).
func TestCommitOfNoMember(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
		c := stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, CommitInterval: time.Second}
		simple := rig.NewConsumer(t, eng, c)
		kit.Check(t, simple.Assign(rig.TP("a", 0)))
		rig.Poll(t, simple, 2)
		kit.Check(t, simple.Commit(t.Context()))
		kit.Eq(t, "generation", simple.Group(), stream.GroupMetadata{Group: "g", Generation: -1})
		m := rig.NewMember(t, eng, stream.ConsumerConfig{})
		kit.Eq(t, "the member goes on there", len(m.PollOnce(t)), 8)
		kit.Check(t, m.Commit(t.Context()))
		rig.Poll(t, simple, 1)
		for _, err := range []error{
			simple.Commit(t.Context()), simple.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 1): {Offset: 1}}),
			rig.NewConsumer(t, eng, c).CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 1): {Offset: 1}}),
		} {
			kit.Is(t, err, stream.ErrUnknownMember)
		}
		done := make(chan error)
		simple.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
		kit.Is(t, <-done, stream.ErrUnknownMember)
		time.Sleep(2 * time.Second)
		kit.Eq(t, "it reads on", rig.Poll(t, simple, 1), rig.Numbers(3, 4))
		kit.Eq(t, "committed", rig.Committed(t, simple, rig.TP("a", 0)), 5)
		kit.Check(t, m.Close(t.Context()))
		kit.Check(t, simple.Seek(rig.TP("a", 0), 2))
		kit.Check(t, simple.Commit(t.Context()))
		kit.Eq(t, "committed", rig.Committed(t, simple, rig.TP("a", 0)), 2)
		m = rig.NewMember(t, eng, stream.ConsumerConfig{})
		kit.Eq(t, "the next member", len(m.PollOnce(t)), 3)
		kit.Check(t, simple.Close(t.Context()))
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 2)
	})
}

// If a partition is revoked during an asynchronous commit, the commit completes before the next owner reads.
func TestRevokeWhileAnAsynchronousCommitIsUnderWay(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				for _, p := range rig.PartitionsOf("a", 0, 2) {
					rig.Fill(t, eng, p, 0, 6)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}}
				var all []stream.Record
				a := rig.NewMember(t, eng, c)
				a.All = &all
				rig.PollUntilStable(t, eng, a)
				release := d.Hang()
				defer release()
				said := &answered{}
				a.CommitAsync(nil, said.done("1"))
				b := rig.NewMember(t, eng, c)
				b.All = &all
				time.AfterFunc(time.Second, release)
				rig.PollUntilStable(t, eng, a, b)
				owners(t, []*rig.GroupMember{a, b}, 1, 1)
				synctest.Wait()
				kit.Eq(t, "answers", said.said(), []string{"1 6 <nil>"})
				for p, vs := range byPartition(all) {
					kit.Eq(t, p.String(), vs, rig.Numbers(0, 6))
				}
			})
		})
	}
}

// A rebalance proceeds while a commit waits for the disk. The commit has no effect on a partition that has moved to
// another member by then (E2, E4).
func TestRebalanceWhileACommitWaitsForTheDisk(t *testing.T) {
	for _, how := range []string{"Commit", "CommitAsync", "Commit behind another one", "CommitAsync behind another one"} {
		t.Run(how, func(t *testing.T) {
			rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				rig.Fill(t, eng, rig.TP("a", 0), 0, 6)
				rig.Fill(t, eng, rig.TP("a", 1), 0, 6)
				a := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				a.PollOnce(t)
				release := d.Hang()
				defer release()
				ended := make(chan error, 1)
				if strings.HasSuffix(how, "another one") {
					a.CommitAsync(nil, nil)
				}
				if !strings.HasPrefix(how, "CommitAsync") {
					go func() { ended <- a.Commit(t.Context()) }()
				} else {
					a.CommitAsync(nil, func(_ stream.Offsets, err error) { ended <- err })
				}
				synctest.Wait()
				b := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				rig.WantDuration(t, "rebalance", 0, func() { rig.PollUntilStable(t, eng, a, b) })
				owners(t, []*rig.GroupMember{a, b}, 1, 1)
				p := b.Assignment()[0]
				kit.Check(t, b.CommitOffsets(t.Context(), stream.Offsets{p: {}})) // needs no log sync
				release()
				if err := <-ended; !errors.Is(err, stream.ErrIllegalGeneration) && !errors.Is(err, stream.ErrRebalance) {
					t.Errorf("error %v", err)
				}
				kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[p].Offset, 0)
			})
		})
	}
}

// Only the current owner commits a partition. Otherwise a late worker that commits its member's last record would skip
// the other records (E1, E5).
func TestMemberCommitsOnlyWhatItHas(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Create(t, eng, "out", 1)
		c := stream.ConsumerConfig{ManualCommit: true}
		a := rig.NewMember(t, eng, c)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 10)
		rs := a.PollOnce(t)
		b := rig.NewMember(t, eng, c)
		rig.PollUntilStable(t, eng, a, b)
		moved := b.Assignment()[0]
		var late stream.Record
		for _, r := range rs {
			if r.Partition == moved.Partition {
				late = r
			}
		}
		kit.Eq(t, "the late record", late.Offset, 9)
		kit.Is(t, a.CommitRecords(t.Context(), late), stream.ErrNotAssigned)
		kit.Is(t, a.CommitOffsets(t.Context(), rig.OffsetAt(moved, 10)), stream.ErrNotAssigned)
		told := make(chan error)
		a.CommitAsync(rig.OffsetAt(moved, 10), func(_ stream.Offsets, err error) { told <- err })
		kit.Is(t, <-told, stream.ErrNotAssigned)
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("out", 0), "from a record of another member")
		rig.WantAbort(t, tx.SendOffsets(t.Context(), a.Group(), rig.OffsetAt(moved, 10)), stream.ErrNotAssigned)
		rig.WantAbort(t, tx.Commit(t.Context()), stream.ErrNotAssigned)
		kit.Check(t, tx.Abort(t.Context()))
		kit.Eq(t, "committed", rig.Committed(t, b, moved), -1)
		kit.Check(t, a.CommitOffsets(t.Context(), rig.OffsetAt(a.Assignment()[0], 10)))
		kit.Check(t, b.CommitOffsets(t.Context(), rig.OffsetAt(moved, 10)))
	})
}

// A record of a deleted topic is not committed in a new topic of the same name (E5).
func TestRecordOfADeletedTopicIsNotCommitted(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Create(t, eng, "b", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		rig.Fill(t, eng, rig.TP("b", 0), 0, 10)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}, ManualCommit: true})
		rs := m.PollOnce(t)
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		kit.Is(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 10, 20)
		kit.Is(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		kit.Check(t, m.Commit(t.Context())) // of existing records
		kit.Eq(t, "committed in b", rig.Committed(t, m, rig.TP("b", 0)), 10)
		kit.Check(t, m.Close(t.Context()))
		m = rig.NewMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}})
		kit.Eq(t, "the new topic", rig.Poll(t, m, 0), rig.Numbers(10, 20))
	})
}

// A poll whose context ends during the commit before a revocation revokes nothing; the next poll does. No record is
// read again, and the listener is called once (E2, E5).
func TestRevocationWaitsForItsCommit(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 2, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				for _, p := range rig.PartitionsOf("a", 0, 2) {
					rig.Fill(t, eng, p, 0, 10)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, CommitInterval: rig.Forever}
				var all []stream.Record
				a, b := newListener(t, eng, c), newListener(t, eng, c)
				a.All, b.All = &all, &all
				rig.PollUntilStable(t, eng, a)
				kit.Eq(t, "read", len(all), 20)
				kit.Eq(t, "heard", a.ListenerEvents(), []string{"assigned [a-0 a-1]"})
				revoked := 0
				a.On = func(what string, tps []stream.TopicPartition) {
					if what != "revoked" {
						return
					}
					revoked += len(tps)
					for _, p := range tps {
						kit.Eq(t, "committed", rig.Committed(t, a, p), 10)
					}
				}
				b.PollOnce(t)
				release := d.Hang()
				defer release()
				for range 3 {
					rig.WantDuration(t, "the poll", time.Second, func() {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						defer cancel()
						for {
							if rs, err := a.Poll(ctx, 0); len(rs) > 0 {
								t.Fatalf("read %v", rig.Values(rs))
							} else if err != nil {
								kit.Is(t, err, context.DeadlineExceeded)
								return
							}
							kit.Must(b.Poll(t.Context(), 0))(t)
						}
					})
					kit.Eq(t, "assignment", a.Assignment(), rig.PartitionsOf("a", 0, 2))
					kit.Eq(t, "the other one has", len(b.Assignment()), 0)
					kit.Eq(t, "revoked", revoked, 0)
				}
				release()
				rig.PollUntilStable(t, eng, a, b)
				owners(t, []*rig.GroupMember{a, b}, 1, 1)
				for p, vs := range byPartition(all) {
					kit.Eq(t, p.String(), vs, rig.Numbers(0, 10))
				}
				if name == "cooperative sticky" {
					kit.Eq(t, "revoked", revoked, 1)
				} else {
					kit.Eq(t, "revoked", revoked, 2)
				}
			})
		})
	}
}

// The finished records of revoked partitions are committed first, as in Close. Those of the last poll are not finished.
func TestRevocationCommitsFinishedRecords(t *testing.T) {
	for name, giveUp := range map[string]func(c stream.Consumer) error{
		"Unsubscribe": func(c stream.Consumer) error { return c.Unsubscribe() },
		"Subscribe":   func(c stream.Consumer) error { return c.Subscribe("b") },
		"Assign":      func(c stream.Consumer) error { return c.Assign(rig.TP("b", 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 1)
			rig.Create(t, eng, "b", 1)
			rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
			kit.Eq(t, "polled", len(rig.Poll(t, c, 3)), 3)
			kit.Eq(t, "polled last", len(rig.Poll(t, c, 1)), 1)
			kit.Check(t, giveUp(c))
			kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 3)
		})
	}
}
