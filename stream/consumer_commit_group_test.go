package stream_test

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
		a.all = append(a.all, fmt.Sprint(name, " ", o[tp("a", 0)].Offset, " ", err))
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
				create(t, eng, "a", 4)
				for _, p := range partitionsOf("a", 0, 4) {
					fill(t, eng, p, 0, 50)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, CommitInterval: time.Second}
				last := map[stream.TopicPartition]int64{}
				rises := func() {
					t.Helper()
					for p, o := range groupOf(t, eng).Offsets {
						if o.Offset < last[p] {
							t.Fatalf("%v went from %d back to %d", p, last[p], o.Offset)
						}
						last[p] = o.Offset
					}
				}
				ms := []*groupMember{newMember(t, eng, c)}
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
						ms = append(ms, newMember(t, eng, c))
					}
					rises()
					pollUntilStable(t, eng, ms...)
					rises()
				}
				p := tp("a", 0)
				m := owners(t, ms, 0, 4)[p]
				kit.Check(t, m.CommitOffsets(t.Context(), stream.Offsets{p: {Offset: 1}}))
				kit.Eq(t, "explicitly", committed(t, m, p), 1)
			})
		})
	}
}

// A non-member cannot commit in a group that has members, neither assigned partitions nor explicit offsets. Its refused
// automatic commits fail neither Poll nor Close. It may commit in an empty group and in other groups (E2).
func TestCommitOfNoMember(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		fill(t, eng, tp("a", 0), 0, 5)
		fill(t, eng, tp("a", 1), 0, 5)
		c := stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, CommitInterval: time.Second}
		simple := newConsumer(t, eng, c)
		kit.Check(t, simple.Assign(tp("a", 0)))
		poll(t, simple, 2)
		kit.Check(t, simple.Commit(t.Context()))
		kit.Eq(t, "generation", simple.Group(), stream.GroupMetadata{Group: "g", Generation: -1})
		m := newMember(t, eng, stream.ConsumerConfig{})
		kit.Eq(t, "the member goes on there", len(m.pollOnce(t)), 8)
		kit.Check(t, m.Commit(t.Context()))
		poll(t, simple, 1)
		for _, err := range []error{
			simple.Commit(t.Context()), simple.CommitOffsets(t.Context(), stream.Offsets{tp("a", 1): {Offset: 1}}),
			newConsumer(t, eng, c).CommitOffsets(t.Context(), stream.Offsets{tp("a", 1): {Offset: 1}}),
		} {
			kit.Is(t, err, stream.ErrUnknownMember)
		}
		done := make(chan error)
		simple.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
		kit.Is(t, <-done, stream.ErrUnknownMember)
		time.Sleep(2 * time.Second)
		kit.Eq(t, "it reads on", poll(t, simple, 1), numbers(3, 4))
		kit.Eq(t, "committed", committed(t, simple, tp("a", 0)), 5)
		kit.Check(t, m.Close(t.Context()))
		kit.Check(t, simple.Seek(tp("a", 0), 2))
		kit.Check(t, simple.Commit(t.Context()))
		kit.Eq(t, "committed", committed(t, simple, tp("a", 0)), 2)
		m = newMember(t, eng, stream.ConsumerConfig{})
		kit.Eq(t, "the next member", len(m.pollOnce(t)), 3)
		kit.Check(t, simple.Close(t.Context()))
		kit.Eq(t, "committed", committed(t, m, tp("a", 0)), 2)
	})
}

// If a partition is revoked during an asynchronous commit, the commit completes before the next owner reads.
func TestRevokeWhileAnAsynchronousCommitIsUnderWay(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				for _, p := range partitionsOf("a", 0, 2) {
					fill(t, eng, p, 0, 6)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}}
				var all []stream.Record
				a := newMember(t, eng, c)
				a.all = &all
				pollUntilStable(t, eng, a)
				release := d.hang()
				defer release()
				said := &answered{}
				a.CommitAsync(nil, said.done("1"))
				b := newMember(t, eng, c)
				b.all = &all
				time.AfterFunc(time.Second, release)
				pollUntilStable(t, eng, a, b)
				owners(t, []*groupMember{a, b}, 1, 1)
				synctest.Wait()
				kit.Eq(t, "answers", said.said(), []string{"1 6 <nil>"})
				for p, vs := range byPartition(all) {
					kit.Eq(t, p.String(), vs, numbers(0, 6))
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
			onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				fill(t, eng, tp("a", 0), 0, 6)
				fill(t, eng, tp("a", 1), 0, 6)
				a := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				a.pollOnce(t)
				release := d.hang()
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
				b := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				wantDuration(t, "rebalance", 0, func() { pollUntilStable(t, eng, a, b) })
				owners(t, []*groupMember{a, b}, 1, 1)
				p := b.Assignment()[0]
				kit.Check(t, b.CommitOffsets(t.Context(), stream.Offsets{p: {}})) // needs no log sync
				release()
				if err := <-ended; !errors.Is(err, stream.ErrIllegalGeneration) && !errors.Is(err, stream.ErrRebalance) {
					t.Errorf("error %v", err)
				}
				kit.Eq(t, "committed", groupOf(t, eng).Offsets[p].Offset, 0)
			})
		})
	}
}

// Only the current owner commits a partition. Otherwise a late worker that commits its member's last record would skip
// the other records (E1, E5).
func TestMemberCommitsOnlyWhatItHas(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		create(t, eng, "out", 1)
		c := stream.ConsumerConfig{ManualCommit: true}
		a := newMember(t, eng, c)
		fill(t, eng, tp("a", 0), 0, 10)
		fill(t, eng, tp("a", 1), 0, 10)
		rs := a.pollOnce(t)
		b := newMember(t, eng, c)
		pollUntilStable(t, eng, a, b)
		moved := b.Assignment()[0]
		var late stream.Record
		for _, r := range rs {
			if r.Partition == moved.Partition {
				late = r
			}
		}
		kit.Eq(t, "the late record", late.Offset, 9)
		kit.Is(t, a.CommitRecords(t.Context(), late), stream.ErrNotAssigned)
		kit.Is(t, a.CommitOffsets(t.Context(), offsetAt(moved, 10)), stream.ErrNotAssigned)
		told := make(chan error)
		a.CommitAsync(offsetAt(moved, 10), func(_ stream.Offsets, err error) { told <- err })
		kit.Is(t, <-told, stream.ErrNotAssigned)
		p := txnProducer(t, eng, "x")
		tx := begin(t, p)
		put(t, tx, tp("out", 0), "from a record of another member")
		wantAbort(t, tx.SendOffsets(t.Context(), a.Group(), offsetAt(moved, 10)), stream.ErrNotAssigned)
		wantAbort(t, tx.Commit(t.Context()), stream.ErrNotAssigned)
		kit.Check(t, tx.Abort(t.Context()))
		kit.Eq(t, "committed", committed(t, b, moved), -1)
		kit.Check(t, a.CommitOffsets(t.Context(), offsetAt(a.Assignment()[0], 10)))
		kit.Check(t, b.CommitOffsets(t.Context(), offsetAt(moved, 10)))
	})
}

// A record of a deleted topic is not committed in a new topic of the same name (E5).
func TestRecordOfADeletedTopicIsNotCommitted(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		create(t, eng, "b", 1)
		fill(t, eng, tp("a", 0), 0, 10)
		fill(t, eng, tp("b", 0), 0, 10)
		m := newMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}, ManualCommit: true})
		rs := m.pollOnce(t)
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		kit.Is(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 10, 20)
		kit.Is(t, m.CommitRecords(t.Context(), rs[7]), stream.ErrUnknownTopic)
		kit.Check(t, m.Commit(t.Context())) // of existing records
		kit.Eq(t, "committed in b", committed(t, m, tp("b", 0)), 10)
		kit.Check(t, m.Close(t.Context()))
		m = newMember(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}})
		kit.Eq(t, "the new topic", poll(t, m, 0), numbers(10, 20))
	})
}

// A poll whose context ends during the commit before a revocation revokes nothing; the next poll does. No record is
// read again, and the listener is called once (E2, E5).
func TestRevocationWaitsForItsCommit(t *testing.T) {
	for name, assignor := range assignors {
		t.Run(name, func(t *testing.T) {
			onSlowDisk(t, 2, func(t *testing.T, d *slowDisk, eng *stream.Engine) {
				for _, p := range partitionsOf("a", 0, 2) {
					fill(t, eng, p, 0, 10)
				}
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, CommitInterval: forever}
				var all []stream.Record
				a, b := newListener(t, eng, c), newListener(t, eng, c)
				a.all, b.all = &all, &all
				pollUntilStable(t, eng, a)
				kit.Eq(t, "read", len(all), 20)
				kit.Eq(t, "heard", a.listenerEvents(), []string{"assigned [a-0 a-1]"})
				revoked := 0
				a.on = func(what string, tps []stream.TopicPartition) {
					if what != "revoked" {
						return
					}
					revoked += len(tps)
					for _, p := range tps {
						kit.Eq(t, "committed", committed(t, a, p), 10)
					}
				}
				b.pollOnce(t)
				release := d.hang()
				defer release()
				for range 3 {
					wantDuration(t, "the poll", time.Second, func() {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						defer cancel()
						for {
							if rs, err := a.Poll(ctx, 0); len(rs) > 0 {
								t.Fatalf("read %v", values(rs))
							} else if err != nil {
								kit.Is(t, err, context.DeadlineExceeded)
								return
							}
							kit.Must(b.Poll(t.Context(), 0))(t)
						}
					})
					kit.Eq(t, "assignment", a.Assignment(), partitionsOf("a", 0, 2))
					kit.Eq(t, "the other one has", len(b.Assignment()), 0)
					kit.Eq(t, "revoked", revoked, 0)
				}
				release()
				pollUntilStable(t, eng, a, b)
				owners(t, []*groupMember{a, b}, 1, 1)
				for p, vs := range byPartition(all) {
					kit.Eq(t, p.String(), vs, numbers(0, 10))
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

// Revoked partitions are committed first, as in Close.
func TestRevocationCommitsTheLatestPoll(t *testing.T) {
	for name, giveUp := range map[string]func(c stream.Consumer) error{
		"Unsubscribe": func(c stream.Consumer) error { return c.Unsubscribe() },
		"Subscribe":   func(c stream.Consumer) error { return c.Subscribe("b") },
		"Assign":      func(c stream.Consumer) error { return c.Assign(tp("b", 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			create(t, eng, "a", 1)
			create(t, eng, "b", 1)
			fill(t, eng, tp("a", 0), 0, 5)
			c := newConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
			kit.Eq(t, "polled", len(poll(t, c, 3)), 3)
			kit.Check(t, giveUp(c))
			kit.Eq(t, "committed", committed(t, c, tp("a", 0)), 3)
		})
	}
}
