package consumer_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const limit = 16 * time.Second // MaxPollInterval in these tests

// A handler fetches and processes the first two records of a-0. It returns how long after the limit the group may
// notice the timeout.
type handler func(t *testing.T, m *rig.GroupMember, work func(rs []stream.Record)) (late time.Duration)

var handlers = map[string]handler{
	"Poll": func(t *testing.T, m *rig.GroupMember, work func([]stream.Record)) time.Duration {
		work(kit.Must(m.Poll(t.Context(), 2))(t))
		return 0
	},
	"PollInto": func(t *testing.T, m *rig.GroupMember, work func([]stream.Record)) time.Duration {
		rs := make([]stream.Record, 2)
		kit.Eq(t, "polled", kit.Must(m.PollInto(t.Context(), rs))(t), 2)
		work(rs)
		return 0
	},
	"Records": func(t *testing.T, m *rig.GroupMember, work func([]stream.Record)) time.Duration {
		for r, err := range m.Records(t.Context()) {
			kit.Check(t, err)
			if r.Offset == 1 { // the first one has been processed in no time
				work([]stream.Record{r})
				break
			}
		}
		return limit / 8
	},
	"Batches": func(t *testing.T, m *rig.GroupMember, work func([]stream.Record)) time.Duration {
		for rs, err := range m.Batches(t.Context(), 2, 0) {
			kit.Check(t, err)
			work(rs)
			break
		}
		return limit / 8
	},
}

// A member that exceeds MaxPollInterval is evicted at that moment, no sooner. Other members get its partitions
// immediately and read from the committed offset, and its commits are refused (E2). It learns of this from Lost and
// from an error that names the records in progress. Then it rejoins at the committed offset.
func TestMemberThatDoesNotPollIsOut(t *testing.T) {
	for name, handle := range handlers {
		for _, borrow := range []bool{false, true} {
			t.Run(name+map[bool]string{true: " borrowed"}[borrow], func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					rig.Fill(t, eng, rig.TP("a", 0), 0, 6) // all in one partition, so that the member has the other one too
					c := stream.ConsumerConfig{MaxPollInterval: limit, Borrow: borrow, CommitInterval: rig.Forever}
					slow := newListener(t, eng, c)
					_ = kit.Must(slow.Poll(t.Context(), 1))(t)
					kit.Check(t, slow.Seek(rig.TP("a", 0), 0))
					slow.ListenerEvents()
					id := slow.Group().MemberID
					c.MaxWait = rig.Forever
					var other *rig.GroupMember
					defer func() { kit.Check(t, other.Close(context.Background())) }()
					// The other member gets nothing until the slow one is evicted.
					var out time.Duration
					begin := time.Now()
					late := handle(t, slow, func(rs []stream.Record) {
						other = rig.NewMember(t, eng, c)
						go other.PollAll(t)
						time.Sleep(limit - 1)
						kit.Eq(t, "has", slow.Assignment(), rig.PartitionsOf("a", 0, 2))
						for len(slow.Assignment()) > 0 && time.Since(begin) < 3*limit {
							time.Sleep(time.Millisecond)
						}
						out = time.Since(begin).Truncate(time.Millisecond)
						time.Sleep(time.Nanosecond)
						kit.Eq(t, "the other one has", other.Assignment(), rig.PartitionsOf("a", 0, 2))
						kit.Eq(t, "and has read", other.Read(), rig.Numbers(0, 6)) // nothing was committed
						kit.Eq(t, "what is in hand", string(rs[len(rs)-1].Value), "1")
						for _, err := range []error{slow.Commit(t.Context()), slow.CommitRecords(t.Context(), rs...)} {
							kit.Is(t, err, stream.ErrUnknownMember)
						}
						kit.Eq(t, "committed", rig.Committed(t, other, rig.TP("a", 0)), -1)
						kit.Eq(t, "heard while it does not poll", slow.ListenerEvents(), nil)
					})
					if out < limit || out > limit+late {
						t.Fatalf("out after %v, want %v and up to %v more", out, limit, late)
					}
					_, err := slow.Poll(t.Context(), 1)
					var e *stream.PollTimeoutError
					if !errors.As(err, &e) || !errors.Is(err, stream.ErrTimeout) || stream.IsFatal(err) {
						t.Fatalf("%v", err)
					}
					kit.Eq(t, "error", *e, stream.PollTimeoutError{
						Member: id, TopicPartition: rig.TP("a", 0), Offset: 1, Elapsed: e.Elapsed, Limit: limit,
					})
					if e.Elapsed < limit || e.Elapsed > limit+late {
						t.Errorf("elapsed %v", e.Elapsed)
					}
					kit.Eq(t, "heard", slow.ListenerEvents(), []string{"lost [a-0 a-1]"})
					kit.Eq(t, "group", slow.Group().Generation, -1)

					for range 5 { // the other one gives up one of the two
						slow.PollOnce(t)
						time.Sleep(time.Nanosecond)
					}
					kit.Eq(t, "joined again", len(slow.Assignment()), 1)
					if slow.Group().MemberID == id {
						t.Errorf("%s is back", id)
					}
					rig.Fill(t, eng, rig.TP("a", 0), 6, 7)
					rig.Fill(t, eng, rig.TP("a", 1), 6, 7)
					time.Sleep(time.Nanosecond)
					slow.PollOnce(t)
					kit.Eq(t, "read", sortedValues(slow.Read(), other.Read()), []string{"6", "6"})
				})
			})
		}
	}
}

// A loop that is evicted from its group yields nothing more of what it has fetched.
func TestLoopThatIsOutStopsDelivering(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
		m := newListener(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
		var got []string
		for r, err := range m.Records(t.Context()) {
			if err != nil {
				got = append(got, "error")
				kit.Is(t, err, stream.ErrTimeout)
				continue
			}
			got = append(got, string(r.Value))
			if len(got) == 3 {
				time.Sleep(3 * limit)
			}
			if len(got) == 8 {
				break
			}
		}
		kit.Eq(t, "yielded", got, []string{"0", "1", "2", "error", "0", "1", "2", "3"})
		kit.Eq(t, "heard", m.ListenerEvents(), []string{"assigned [a-0]", "lost [a-0]", "assigned [a-0]"})
	})
}

// A slow loop is not evicted if each record takes less than the interval. Neither is a poll that waits longer than the
// interval. A member that hangs in its listener is evicted.
func TestSlowLoopWithFastRecordsStaysIn(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: limit, MaxWait: 10 * limit})
		begin, n := time.Now(), 0
		for _, err := range m.Records(t.Context()) {
			kit.Check(t, err)
			time.Sleep(limit - time.Millisecond)
			if n++; n == 50 {
				break
			}
		}
		kit.Eq(t, "time", time.Since(begin), 50*(limit-time.Millisecond))
		for _, err := range m.Batches(t.Context(), 10, 0) {
			kit.Check(t, err)
			time.Sleep(limit - time.Millisecond)
			if n += 10; n >= 90 {
				break
			}
		}
		for len(m.PollOnce(t)) > 0 {
		}
		rig.WantDuration(t, "poll", 10*limit, func() { m.PollOnce(t) })
		kit.Eq(t, "generation", m.Group().Generation, 1)
		l := newListener(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
		kit.Check(t, m.Close(t.Context()))
		l.On = func(string, []stream.TopicPartition) { time.Sleep(limit - time.Millisecond) }
		l.PollOnce(t)
		time.Sleep(limit - time.Millisecond)
		l.PollOnce(t)
		kit.Eq(t, "has", len(l.Assignment()), 1)
		l.On = func(what string, _ []stream.TopicPartition) {
			if what == "assigned" {
				time.Sleep(2 * limit)
			}
		}
		kit.Check(t, l.Unsubscribe())
		kit.Check(t, l.Subscribe("a"))
		_, err := l.Poll(t.Context(), 1)
		if _, ok := errors.AsType[*stream.PollTimeoutError](err); !ok {
			t.Fatalf("error %v after a listener that hung", err)
		}
		kit.Eq(t, "has", len(l.Assignment()), 0)
		l.On = nil
	})
}

// The poll timeout error names the last delivered record, not a partition without records or the target of a later
// seek.
func TestPollTimeoutNamesTheLastRecord(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare func(t *testing.T, eng *stream.Engine, m *rig.GroupMember)
		want    stream.PollTimeoutError
	}{
		"nothing": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) { m.PollOnce(t) }, stream.PollTimeoutError{Offset: -1}},
		"an empty partition": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) {
			rig.Fill(t, eng, rig.TP("a", 1), 0, 3)
			m.PollOnce(t)
		}, stream.PollTimeoutError{TopicPartition: rig.TP("a", 1), Offset: 2}},
		"an empty poll later": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) {
			rig.Fill(t, eng, rig.TP("a", 2), 0, 3)
			m.PollOnce(t)
			m.PollOnce(t)
		}, stream.PollTimeoutError{TopicPartition: rig.TP("a", 2), Offset: 2}},
		"Seek": {func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) {
			rig.Fill(t, eng, rig.TP("a", 2), 0, 3)
			m.PollOnce(t)
			kit.Check(t, m.Seek(rig.TP("a", 2), 0))
		}, stream.PollTimeoutError{TopicPartition: rig.TP("a", 2), Offset: 2}},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 3)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
				tc.prepare(t, eng, m)
				tc.want.Member, tc.want.Elapsed, tc.want.Limit = m.Group().MemberID, limit, limit
				time.Sleep(2 * limit)
				_, err := m.Poll(t.Context(), 1)
				var e *stream.PollTimeoutError
				if !errors.As(err, &e) {
					t.Fatalf("%v", err)
				}
				kit.Eq(t, "error", *e, tc.want)
				kit.Contains(t, err.Error(), e.Member, "16s")
				m.PollOnce(t)
				kit.Eq(t, "is in again", len(m.Assignment()), 3)
			})
		})
	}
}

// A joining member waits for a busy one, at most for the busy member's poll interval (E6).
func TestJoinWaitsForAMemberAtWorkAtMostItsInterval(t *testing.T) {
	kit.LongOnly(t, "takes over a second of CPU time")
	for name, assignor := range assignors {
		for _, work := range []time.Duration{limit / 2, limit - 1, limit, 10 * limit} {
			t.Run(name+" "+work.String(), func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 2)
					c := stream.ConsumerConfig{MaxPollInterval: limit, Assignors: []stream.Assignor{assignor()}}
					a := rig.NewMember(t, eng, c)
					rig.PollUntilStable(t, eng, a)
					begin := time.Now()
					done := make(chan struct{})
					go func() {
						defer close(done)
						time.Sleep(work)
						c := context.Background()
						for range 3 { // one fails if the member was evicted
							_, _ = a.Poll(c, 1)
							time.Sleep(time.Nanosecond)
						}
					}()
					c.MaxWait = 1
					c.MaxPollInterval = rig.Forever // its own interval does not matter
					b := rig.NewMember(t, eng, c)
					for len(b.Assignment()) == 0 && time.Since(begin) < 3*limit {
						b.PollOnce(t)
					}
					if waited := time.Since(begin).Truncate(time.Millisecond); waited > min(work, limit)+2*time.Millisecond {
						// one tick of the timer, one of the poll

						t.Errorf("waited %v", waited)
					}
					<-done
					rig.PollUntilStable(t, eng, a, b)
					owners(t, []*rig.GroupMember{a, b}, 1, 1)
				})
			})
		}
	}
}

// Borrowed records stay valid until the next poll, even if the member is evicted and its partitions are reassigned.
func TestBorrowedRecordsOutliveAnEviction(t *testing.T) {
	for name, open := range map[string]func(t *testing.T) *stream.Engine{
		"memory": func(t *testing.T) *stream.Engine { return kit.Must(stream.OpenMemory(nil))(t) },
		"disk": func(t *testing.T) *stream.Engine {
			return kit.Must(stream.Open(t.TempDir(), &stream.Options{MinFree: -1}))(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				eng := open(t)
				defer func() { kit.Check(t, eng.Close()) }()
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
				m := newListener(t, eng, stream.ConsumerConfig{MaxPollInterval: limit, Borrow: true})
				rs := kit.Must(m.Poll(t.Context(), 0))(t)
				other := rig.NewMember(t, eng, stream.ConsumerConfig{})
				time.Sleep(2 * limit)
				rig.PollUntilStable(t, eng, other)
				kit.Eq(t, "read by the other", other.Read(), rig.Numbers(0, 3))
				kit.Check(t, other.Commit(t.Context()))
				kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a")) // and its files
				rig.PollUntilStable(t, eng, other)
				kit.Eq(t, "borrowed", rig.Values(rs), rig.Numbers(0, 3))
				_, err := m.Poll(t.Context(), 0)
				kit.Is(t, err, stream.ErrTimeout)
				kit.Eq(t, "heard", m.ListenerEvents(), []string{"assigned [a-0]", "lost [a-0]"})
			})
		})
	}
}

// A loop that stops after steady progress loses its partitions at most an eighth of the interval late.
func TestLoopThatStopsIsOut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
		m := newListener(t, eng, stream.ConsumerConfig{MaxPollInterval: limit, MaxWait: time.Second})
		other := &rig.GroupMember{}
		n := 0
		ctx, cancel := context.WithTimeout(t.Context(), 10*limit)
		defer cancel()
		for _, err := range m.Records(ctx) {
			if err != nil {
				kit.Is(t, err, stream.ErrTimeout)
				break
			}
			if n++; n < 40 {
				time.Sleep(time.Second)
				continue
			}
			if n > 40 {
				t.Fatal("no error")
			}
			other.Open(t, eng, stream.ConsumerConfig{MaxWait: time.Millisecond, MaxPollInterval: limit})
			begin := time.Now()
			for len(other.Assignment()) < 2 && time.Since(begin) < 2*limit {
				other.PollOnce(t)
			}
			if d := time.Since(begin); d < limit || d > limit+limit/8 {
				t.Errorf("the other one has them after %v", d)
			}
		}
		kit.Eq(t, "heard", m.ListenerEvents(), []string{"assigned [a-0 a-1]", "lost [a-0 a-1]"})
	})
}

// Polls that fail before they reach the group do not hold a partition back for ever (E6).
func TestPollsWithAnEndedContextDoNotHoldUpARebalance(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
		next := work(t, eng, stream.ConsumerConfig{}, nil)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		for range 4 {
			_, err := m.Poll(ctx, 1)
			kit.Is(t, err, context.Canceled)
			time.Sleep(limit / 3)
		}
		kit.Eq(t, "handed over", next.Assignment(), rig.PartitionsOf("a", 0, 2))
	})
}
