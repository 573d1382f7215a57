package consumer_test

import (
	"context"
	"errors"
	"slices"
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

// The listener receives exactly the assigned and removed partitions, within the poll or call that causes the change.
func TestListenerHearsWhatComesAndGoes(t *testing.T) {
	for name, tc := range map[string]struct {
		assignor stream.Assignor
		first    [][]string // the first member's events: alone, when the second joins, when it leaves, at Unsubscribe
		second   [][]string
	}{
		"eager": {stream.RangeAssignor(),
			[][]string{
				{"assigned [a-0 a-1 a-2 a-3]"}, {"revoked [a-0 a-1 a-2 a-3]", "assigned [a-0 a-1]"},
				{"revoked [a-0 a-1]", "assigned [a-0 a-1 a-2 a-3]"}, {"revoked [a-0 a-1 a-2 a-3]"},
			},
			[][]string{{"assigned [a-2 a-3]"}, {"revoked [a-2 a-3]"}}},
		"cooperative": {stream.CooperativeStickyAssignor(),
			[][]string{
				{"assigned [a-0 a-1 a-2 a-3]"}, {"revoked [a-2 a-3]"}, {"assigned [a-2 a-3]"}, {"revoked [a-0 a-1 a-2 a-3]"},
			},
			[][]string{{"assigned [a-2 a-3]"}, {"revoked [a-2 a-3]"}}},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 4)
				// The range assignor sorts by member id, which static members can choose.
				c := stream.ConsumerConfig{Assignors: []stream.Assignor{tc.assignor}}
				a := newListener(t, eng, c)
				kit.Eq(t, "before the first poll", a.ListenerEvents(), nil)
				rig.PollUntilStable(t, eng, a)
				kit.Eq(t, "alone", a.ListenerEvents(), tc.first[0])
				b := newListener(t, eng, c)
				rig.PollUntilStable(t, eng, a, b)
				if name == "eager" && a.Group().MemberID > b.Group().MemberID {
					return // the random ids sort in the opposite order
				}
				kit.Eq(t, "first, with two", a.ListenerEvents(), tc.first[1])
				kit.Eq(t, "second, with two", b.ListenerEvents(), tc.second[0])
				kit.Check(t, b.Close(t.Context()))
				kit.Eq(t, "second, closed", b.ListenerEvents(), tc.second[1])
				kit.Eq(t, "first hears of it in its own poll", a.ListenerEvents(), nil)
				rig.PollUntilStable(t, eng, a)
				kit.Eq(t, "first, alone again", a.ListenerEvents(), tc.first[2])
				kit.Check(t, a.Unsubscribe())
				kit.Eq(t, "first, unsubscribed", a.ListenerEvents(), tc.first[3])
				kit.Check(t, a.Close(t.Context()))
				kit.Eq(t, "closed without an assignment", a.ListenerEvents(), nil)
			})
		})
	}
}

// The listener runs on the polling goroutine during a poll, never between polls.
func TestListenerIsCalledByTheGoroutineThatPolls(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		polls := false
		a := newListener(t, eng, stream.ConsumerConfig{})
		a.On = func(what string, _ []stream.TopicPartition) {
			if !polls { // no lock: the race detector sees another goroutine
				t.Errorf("%s outside a poll", what)
			}
		}
		turn := func() {
			polls = true
			a.PollOnce(t)
			polls = false
		}
		turn()
		b := rig.NewMember(t, eng, stream.ConsumerConfig{})
		done := make(chan struct{})
		go func() {
			defer close(done)
			b.PollOnce(t)
		}()
		<-done
		for range 3 {
			turn()
			b.PollOnce(t)
		}
		owners(t, []*rig.GroupMember{a, b}, 1, 1)
		kit.Check(t, b.Close(t.Context()))
		synctest.Wait()
		turn()
		kit.Eq(t, "heard", a.ListenerEvents(), []string{"assigned [a-0 a-1]", "revoked [a-1]", "assigned [a-1]"})
	})
}

// A commit inside Revoked works, and the next owner continues exactly there (E2, E5).
func TestCommitInRevokedCoversWhatIsHandedOver(t *testing.T) {
	for name, assignor := range assignors {
		for how, commit := range map[string]func(t *testing.T, m *rig.GroupMember) error{
			"Commit":        func(t *testing.T, m *rig.GroupMember) error { return m.Commit(t.Context()) },
			"CommitRecords": func(t *testing.T, m *rig.GroupMember) error { return m.CommitRecords(t.Context(), ownedRecords(m)...) },
			"CommitAsync": func(t *testing.T, m *rig.GroupMember) error {
				done := make(chan error, 1)
				m.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
				return <-done
			},
			"automatic": nil,
		} {
			t.Run(name+" "+how, func(t *testing.T) {
				streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
					rig.Create(t, eng, "a", 4)
					for _, p := range rig.PartitionsOf("a", 0, 4) {
						rig.Fill(t, eng, p, 0, 5)
					}
					c := stream.ConsumerConfig{Assignors: []stream.Assignor{assignor()}, ManualCommit: commit != nil}
					var all []stream.Record
					a, b := newListener(t, eng, c), newListener(t, eng, c)
					a.All, b.All = &all, &all
					revoked := 0
					for _, m := range []*rig.GroupMember{a, b} {
						m.On = func(what string, tps []stream.TopicPartition) {
							if what != "revoked" {
								return
							}
							revoked += len(tps)
							if commit != nil {
								rig.Report(t, commit(t, m))
							}
							for _, p := range tps {
								kit.Eq(t, "committed", rig.Committed(t, m, p), kit.Must(m.Position(p))(t))
							}
						}
					}
					rig.PollUntilStable(t, eng, a)
					kit.Eq(t, "read", len(a.Got), 20)
					rig.PollUntilStable(t, eng, a, b)
					for _, p := range rig.PartitionsOf("a", 0, 4) {
						rig.Fill(t, eng, p, 5, 8)
					}
					rig.PollUntilStable(t, eng, a, b)
					kit.Check(t, a.Close(t.Context()))
					rig.PollUntilStable(t, eng, b)
					if revoked == 0 {
						t.Error("nothing was revoked")
					}
					for p, vs := range byPartition(all) {
						kit.Eq(t, p.String(), vs, rig.Numbers(0, 8))
					}
				})
			})
		}
	}
}

// ownedRecords returns the records that a member has read from its current partitions.
func ownedRecords(m *rig.GroupMember) (rs []stream.Record) {
	for _, r := range m.Got {
		if slices.Contains(m.Assignment(), rig.TP(r.Topic, r.Partition)) {
			rs = append(rs, r)
		}
	}
	return rs
}

// Members of a cooperative group keep reading and committing while a rebalance waits for a slow member.
func TestCooperativeMembersReadOnDuringARebalance(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 9)
		slow, a, late := newListener(t, eng, stream.ConsumerConfig{}), newListener(t, eng,
			stream.ConsumerConfig{}), newListener(t, eng, stream.ConsumerConfig{})
		rig.PollUntilStable(t, eng, slow, a)
		goesOn := func(state string) {
			t.Helper()
			a.PollOnce(t)
			mine := a.Assignment()[0]
			n := int(rig.EndOf(t, eng, mine))
			a.ListenerEvents()
			for range 3 {
				rig.Fill(t, eng, mine, n, n+2)
				a.PollOnce(t)
				kit.Eq(t, "read while "+state, a.Read(), rig.Numbers(n, n+2))
				n += 2
				kit.Check(t, a.Commit(t.Context()))
				kit.Eq(t, "committed", rig.Committed(t, a, mine), int64(n))
				kit.Eq(t, "heard", a.ListenerEvents(), nil)
			}
			kit.Eq(t, "state", rig.GroupOf(t, eng).State, state)
		}
		late.PollOnce(t)
		goesOn("PreparingRebalance") // waits for the slow one
		slow.PollOnce(t)
		goesOn("CompletingRebalance") // waits for the late one
		ms := []*rig.GroupMember{slow, a, late}
		rig.PollUntilStable(t, eng, ms...)
		owners(t, ms, 3, 3)
		for _, m := range ms {
			for _, s := range m.ListenerEvents() {
				if strings.HasPrefix(s, "lost") {
					t.Errorf("%s", s)
				}
			}
		}
	})
}

// A panic in a listener is contained: the poll continues, and so does the group.
func TestListenerThatPanics(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		a, b := newListener(t, eng, stream.ConsumerConfig{}), newListener(t, eng, stream.ConsumerConfig{})
		for _, m := range []*rig.GroupMember{a, b} {
			m.On = func(what string, _ []stream.TopicPartition) { panic(what) }
		}
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		rig.PollUntilStable(t, eng, a)
		rig.PollUntilStable(t, eng, a, b)
		owners(t, []*rig.GroupMember{a, b}, 1, 1)
		kit.Eq(t, "read", a.Read(), rig.Numbers(0, 3))
		kit.Check(t, a.Unsubscribe())
		kit.Check(t, a.Close(t.Context()))
		rig.PollUntilStable(t, eng, b)
		kit.Eq(t, "owned", len(b.Assignment()), 2)
	})
}

// Poll and the iterators fail immediately inside a listener, whichever call invoked it. Other calls work.
func TestListenerDoesNotPoll(t *testing.T) {
	for name, call := range map[string]func(t *testing.T, m *rig.GroupMember) error{
		"Unsubscribe": func(t *testing.T, m *rig.GroupMember) error { return m.Unsubscribe() },
		"Assign":      func(t *testing.T, m *rig.GroupMember) error { return m.Assign(rig.TP("a", 0)) },
		"Close":       func(t *testing.T, m *rig.GroupMember) error { return m.Close(t.Context()) },
		"Subscribe":   func(t *testing.T, m *rig.GroupMember) error { return m.Subscribe("b") },
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				rig.Create(t, eng, "b", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
				m := newListener(t, eng, stream.ConsumerConfig{MaxWait: time.Second})
				calls := 0
				m.On = func(what string, tps []stream.TopicPartition) {
					calls++
					if rs, err := m.Poll(t.Context(), 1); err == nil {
						t.Errorf("Poll in %s: %d records and no error", what, len(rs))
					}
					if _, err := m.PollInto(t.Context(), make([]stream.Record, 1)); err == nil {
						t.Errorf("PollInto in %s: no error", what)
					}
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					for _, err := range m.Records(ctx) {
						if err == nil || ctx.Err() != nil {
							t.Errorf("Records in %s: %v", what, err)
						}
						break
					}
					if what == "assigned" && tps[0] == rig.TP("a", 0) {
						kit.Check(t, m.Seek(rig.TP("a", 0), 1))
						m.Pause(rig.TP("a", 1))
						kit.Eq(t, "assignment", m.Assignment(), tps)
						kit.Eq(t, "lag", kit.Must(m.Lag(t.Context(), rig.TP("a", 0)))(t)[rig.TP("a", 0)].Records, 2)
					}
				}
				rig.WantDuration(t, "first poll", 0, func() { m.PollOnce(t) })
				kit.Eq(t, "read", m.Read(), rig.Numbers(1, 3))
				kit.Eq(t, "paused", m.Paused(), []stream.TopicPartition{rig.TP("a", 1)})
				rig.WantDuration(t, name, 0, func() { kit.Check(t, call(t, m)) })
				if name == "Subscribe" {
					_, _ = m.Poll(t.Context(), 1)
				}
				if calls < 2 {
					t.Errorf("the listener was called %d times", calls)
				}
			})
		})
	}
}

// A listener may change the subscription. It is called once for a change, and not for the change that it makes itself.
func TestListenerChangesTheSubscription(t *testing.T) {
	for name, call := range map[string]func(m *rig.GroupMember) error{
		"Unsubscribe": func(m *rig.GroupMember) error { return m.Unsubscribe() },
		"Assign":      func(m *rig.GroupMember) error { return m.Assign(rig.TP("a", 0)) },
		"Subscribe":   func(m *rig.GroupMember) error { return m.Subscribe("b") },
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "b", 1)
				m := newListener(t, eng, stream.ConsumerConfig{})
				calls := 0
				m.On = func(what string, _ []stream.TopicPartition) {
					if what == "revoked" {
						if calls++; calls < 5 { // else the stack overflows
							kit.Check(t, call(m))
						}
					}
				}
				m.PollOnce(t)
				kit.Check(t, m.Unsubscribe())
				kit.Eq(t, "calls", calls, 1)
			})
		})
	}
}

// The listener is called for lost partitions even if the consumer closes without polling again.
func TestClosingConsumerHearsWhatItHasLost(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		for _, end := range []func(m *rig.GroupMember) error{
			func(m *rig.GroupMember) error { return m.Close(t.Context()) },
			func(m *rig.GroupMember) error { return errors.Join(m.Unsubscribe(), m.Close(t.Context())) },
		} {
			m := newListener(t, eng, stream.ConsumerConfig{MaxPollInterval: limit})
			m.PollOnce(t)
			time.Sleep(2 * limit)
			kit.Check(t, end(m))
			kit.Eq(t, "heard", m.ListenerEvents(), []string{"assigned [a-0]", "lost [a-0]"})
		}
	})
}

// A busyMember is a member whose listener is slow for one kind of event, and then commits if partitions are removed. It
// records the events of each partition.
type busyMember struct {
	*rig.GroupMember
	event   string // the slow event
	entered chan struct{}
	life    map[stream.TopicPartition][]string
}

func nothing(*testing.T, *busyMember) {}

const atIt = 10 * time.Second // how long a busy member's listener takes

// newBusy returns a busy member. While its listener runs, other must own none of the partitions being removed. The
// listener calls within at its end.
func newBusy(
	t *testing.T, eng *stream.Engine, event string, assignor stream.Assignor, other *rig.GroupMember,
	within func(t *testing.T, b *busyMember),
) *busyMember {
	b := &busyMember{event: event, entered: make(chan struct{}), life: map[stream.TopicPartition][]string{}}
	first := true
	b.GroupMember = newListener(t, eng, stream.ConsumerConfig{
		Assignors: []stream.Assignor{assignor}, ManualCommit: true, MaxPollInterval: limit,
	})
	b.On = func(what string, tps []stream.TopicPartition) {
		for _, p := range tps {
			b.life[p] = append(b.life[p], what)
		}
		at := what == event && first
		if at {
			first = false
			close(b.entered)
			for range atIt / time.Second {
				time.Sleep(time.Second)
				for _, p := range other.Assignment() {
					if what != "lost" && slices.Contains(tps, p) {
						t.Errorf("%v has two owners", p)
					}
				}
			}
		}
		if what == "revoked" {
			if err := b.Commit(t.Context()); err != nil {
				t.Errorf("commit in Revoked: %v", err)
			}
		}
		if at {
			within(t, b)
		}
	}
	return b
}

// poll polls once, on any goroutine.
func (b *busyMember) poll(t *testing.T) error {
	rs, err := b.Poll(t.Context(), 0)
	b.Mu.Lock()
	defer b.Mu.Unlock()
	b.Got = append(b.Got, rs...)
	return err
}

// begin runs b's poll up to the slow listener call. start launches another member, which reads continuously.
func (b *busyMember) begin(t *testing.T, start func()) (polled chan error) {
	if b.event == "assigned" {
		start()
	}
	if b.event != "assigned" {
		for range 3 {
			kit.Check(t, b.poll(t))
		}
		start()
		synctest.Wait()
	}
	if b.event == "lost" {
		time.Sleep(2 * limit)
	}
	polled = make(chan error, 1)
	go func() {
		for {
			if err := b.poll(t); err != nil {
				polled <- err
				return
			}
			select {
			case <-b.entered:
				polled <- nil
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()
	<-b.entered
	return polled
}

var changes = map[string]struct {
	call  func(t *testing.T, b *busyMember) error
	waits bool // the call waits for a running listener
	stays bool // the member stays in the group
	ends  error
}{
	"Unsubscribe": {
		func(_ *testing.T, b *busyMember) error { return b.Unsubscribe() }, true, false, stream.ErrNoSubscription,
	},
	"Assign":    {func(_ *testing.T, b *busyMember) error { return b.Assign(rig.TP("b", 0)) }, true, false, nil},
	"Close":     {func(t *testing.T, b *busyMember) error { return b.Close(t.Context()) }, true, false, stream.ErrClosed},
	"Subscribe": {func(_ *testing.T, b *busyMember) error { return b.Subscribe("a") }, false, true, nil},
}

// onEvents runs fn for each kind of event, with an eager and a cooperative assignor.
func onEvents(t *testing.T, fn func(t *testing.T, event string, assignor stream.Assignor)) {
	for _, event := range []string{"assigned", "revoked", "lost"} {
		for _, name := range []string{"range", "cooperative sticky"} {
			t.Run(event+" "+name, func(t *testing.T) { fn(t, event, assignors[name]()) })
		}
	}
}

// onBusy runs fn with one member whose listener is slow and one that reads continuously. It then checks that each
// partition's events came in order and that each record had one reader.
func onBusy(
	t *testing.T, event string, assignor stream.Assignor, within func(t *testing.T, b *busyMember),
	fn func(t *testing.T, b *busyMember, polled chan error, settled func(stays bool)),
) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 4)
		rig.Create(t, eng, "b", 1)
		for _, p := range rig.PartitionsOf("a", 0, 4) {
			rig.Fill(t, eng, p, 0, 5)
		}
		var wg sync.WaitGroup
		var read []stream.Record
		other := rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{assignor}, MaxWait: rig.Forever})
		kit.Check(t, other.Unsubscribe())
		b := newBusy(t, eng, event, assignor, other, within)
		polled := b.begin(t, func() {
			kit.Check(t, other.Subscribe("a"))
			wg.Go(func() {
				for r, err := range other.Records(t.Context()) {
					if err != nil {
						kit.Is(t, err, stream.ErrClosed)
						return
					}
					read = append(read, r)
				}
			})
		})
		fn(t, b, polled, func(stays bool) {
			t.Helper()
			b.On = nil // it commits no more, and there is nothing left to commit
			if stays {
				for range 5 {
					kit.Check(t, b.poll(t))
					synctest.Wait()
				}
				owners(t, []*rig.GroupMember{b.GroupMember, other}, 2, 2)
				kit.Check(t, b.Commit(t.Context()))
				return
			}
			synctest.Wait()
			kit.Eq(t, "members", len(rig.GroupOf(t, eng).Members), 1)
			kit.Eq(t, "the other one has", other.Assignment(), rig.PartitionsOf("a", 0, 4))
		})
		kit.Check(t, b.Close(t.Context()))
		synctest.Wait()
		kit.Eq(t, "the other one has in the end", other.Assignment(), rig.PartitionsOf("a", 0, 4))
		kit.Check(t, other.Close(t.Context()))
		wg.Wait()
		for p, told := range b.life {
			for i, what := range told {
				if (what == "assigned") != (i%2 == 0) {
					t.Errorf("%v was told of %v", p, told)
				}
			}
		}
		if event != "lost" { // otherwise uncommitted records are read again
			for p, vs := range byPartition(append(b.Got, read...)) {
				kit.Eq(t, p.String(), sortedValues(vs), rig.Numbers(0, 5))
			}
		}
	})
}

// Calls from other goroutines that leave the group wait for a running listener. Until it returns no other member has
// the partitions. A commit in Revoked counts, and each partition is reported once (E1, E2, F1).
func TestCallsWaitForTheListener(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		for name, change := range changes {
			t.Run(name, func(t *testing.T) {
				onBusy(t, event, assignor, nothing, func(t *testing.T, b *busyMember, polled chan error, settled func(bool)) {
					time.Sleep(time.Second)
					var took time.Duration
					if change.waits {
						took = atIt - time.Second
					}
					rig.WantDuration(t, name, took, func() { kit.Check(t, change.call(t, b)) })
					<-polled
					settled(change.stays)
				})
			})
		}
	})
}

// A poll on another goroutine waits for the listener no longer than MaxWait, and a loop until its context ends (B4).
func TestPollWaitsForTheListenerOfAnother(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		onBusy(t, event, assignor, nothing, func(t *testing.T, b *busyMember, polled chan error, settled func(bool)) {
			rig.WantDuration(t, "a poll that does not wait for records", time.Millisecond, func() {
				kit.Eq(t, "records", len(kit.Must(b.Poll(t.Context(), 1))(t)), 0)
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			rig.WantDuration(t, "a loop", time.Second, func() {
				for _, err := range b.Records(ctx) {
					kit.Is(t, err, context.DeadlineExceeded)
				}
			})
			err := <-polled
			if event != "lost" {
				kit.Check(t, err)
			}
			settled(true)
		})
	})
}

// Calls that leave the group from within the listener take effect without waiting. Poll returns an error there (F1).
func TestCallsFromWithinTheListener(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		for name, change := range changes {
			t.Run(name, func(t *testing.T) {
				within := func(t *testing.T, b *busyMember) {
					_, err := b.Poll(t.Context(), 1)
					kit.Is(t, err, stream.ErrRebalance)
					rig.WantDuration(t, name, 0, func() { kit.Check(t, change.call(t, b)) })
					if name == "Close" {
						rig.WantDuration(t, "Close again", 0, func() { kit.Check(t, b.Close(t.Context())) })
					}
				}
				onBusy(t, event, assignor, within, func(t *testing.T, b *busyMember, polled chan error, settled func(bool)) {
					var late *stream.PollTimeoutError
					if err := <-polled; err != nil && !errors.Is(err, change.ends) && !errors.As(err, &late) {
						t.Errorf("the poll ends with %v", err)
					}
					settled(change.stays)
				})
			})
		}
	})
}

// An eager member goes back to the committed offsets only with a new generation, also if its share arrives in parts.
// Otherwise a transaction could hold a record twice, and History would report a wrong order.
func TestEagerMemberRewindsOnlyInANewGeneration(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Create(t, eng, "b", 1)
		rig.Fill(t, eng, rig.TP("b", 0), 0, 1)
		c := stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}, ManualCommit: true}
		busy := rig.NewMember(t, eng, c)
		var h streamtest.History
		c.Group, c.Topics, c.Reset, c.Listener = "g", []string{"a", "b"}, stream.ResetEarliest, &rig.GroupMember{}
		m := kit.Must(h.Wrap(eng).NewConsumer(t.Context(), c))(t)
		kit.Eq(t, "read", rig.Poll(t, m, 10), rig.Numbers(0, 1))
		rig.Fill(t, eng, rig.TP("b", 0), 1, 2)
		kit.Eq(t, "read", rig.Poll(t, m, 10), rig.Numbers(1, 2))
		before := m.Group()
		busy.PollOnce(t)
		kit.Eq(t, "read again", rig.Poll(t, m, 10), rig.Numbers(0, 2))
		rig.Report(t, h.Check(t.Context(), eng))
		p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "x"}))(t)
		tx := kit.Must(p.Begin(t.Context()))(t)
		kit.Is(t, tx.SendOffsets(t.Context(), before, stream.Offsets{rig.TP("b", 0): {Offset: 2}}), stream.ErrIllegalGeneration)
	})
}

// streamtest.Rebalance starts a new generation even if another member is running the assignor.
func TestRebalanceWhileAnotherMemberAssigns(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		c := stream.ConsumerConfig{ManualCommit: true, MaxWait: time.Minute, Assignors: []stream.Assignor{ownAssignor{true,
			func(ms []stream.GroupMember, n map[string]int32) map[string][]stream.TopicPartition {
				time.Sleep(time.Second)
				return stream.UniformAssignor().Assign(ms, n)
			}}}}
		m := rig.NewMember(t, eng, c)
		m.PollOnce(t)
		before := m.Group().Generation
		go newListener(t, eng, c).Poll(t.Context(), 1)
		time.Sleep(time.Millisecond)
		streamtest.Rebalance(t, eng, "g")
		m.PollOnce(t)
		time.Sleep(time.Minute)
		kit.Eq(t, "the generation has risen", m.Group().Generation > before, true)
	})
}
