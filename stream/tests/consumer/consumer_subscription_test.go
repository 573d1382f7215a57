package consumer_test

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestAssignReadsThesePartitionsAndKeepsPositionsOfThoseThatStay(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		rig.Create(t, eng, "b", 1)
		for _, p := range []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1), rig.TP("b", 0)} {
			rig.Fill(t, eng, p, 0, 5)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
		_, err := c.Poll(t.Context(), 1)
		kit.Is(t, err, stream.ErrNoSubscription)
		kit.Is(t, c.Assign(rig.TP("a", 0), rig.TP("a", 2)), stream.ErrUnknownTopic)
		kit.Is(t, c.Assign(rig.TP("a", -1)), stream.ErrUnknownTopic)
		kit.Is(t, c.Assign(rig.TP("c", 0)), stream.ErrUnknownTopic)

		kit.Check(t, c.Assign(rig.TP("b", 0), rig.TP("a", 1), rig.TP("b", 0)))
		kit.Eq(t, "assignment, by topic and number", c.Assignment(), []stream.TopicPartition{rig.TP("a", 1), rig.TP("b", 0)})
		kit.Eq(t, "polled", len(rig.Poll(t, c, 20)), 10)
		rig.Fill(t, eng, rig.TP("b", 0), 5, 6)
		kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("b", 0)))
		got := rig.Values(kit.Must(c.Poll(t.Context(), 20))(t))
		slices.Sort(got)
		kit.Eq(t, "polled", got, rig.Numbers(0, 6))
		_, err = c.Position(rig.TP("a", 1))
		kit.Is(t, err, stream.ErrNotAssigned)
		kit.Is(t, c.Seek(rig.TP("a", 1), 0), stream.ErrNotAssigned)
		kit.Is(t, c.SeekToStart(rig.TP("a", 1)), stream.ErrNotAssigned)
		kit.Is(t, c.SeekToEnd(rig.TP("a", 1)), stream.ErrNotAssigned)
		kit.Is(t, c.SeekToTime(t.Context(), time.Unix(0, 0), rig.TP("a", 1)), stream.ErrNotAssigned)

		kit.Check(t, c.Unsubscribe())
		_, err = c.Poll(t.Context(), 1)
		kit.Is(t, err, stream.ErrNoSubscription)
	})
}

// Topics and partitions created after the subscription are read from their first record under any reset policy. Records
// written before a poll discovers them are not skipped.
func TestSubscriptionTakesInWhatIsMadeLater(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		for _, reset := range []stream.Reset{stream.ResetLatest, stream.ResetEarliest, stream.ResetNone} {
			suffix := strconv.Itoa(int(reset))
			rig.Create(t, eng, "there"+suffix, 1)
			rig.Create(t, eng, "grows"+suffix, 1)
			group := ""
			if reset == stream.ResetNone {
				group = "g" // gives the existing partitions an offset
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: group})
				kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("there2", 0): {}, rig.TP("grows2", 0): {}}))
			}
			named := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: group, Reset: reset, Topics: []string{"there" + suffix, "grows" + suffix, "later" + suffix},
			})
			pattern := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: reset})
			if reset == stream.ResetNone {
				pattern = rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g2", Reset: reset})
				kit.Check(t, pattern.CommitOffsets(t.Context(), stream.Offsets{rig.TP("there2", 0): {}, rig.TP("grows2", 0): {}}))
			}
			kit.Check(t, pattern.SubscribeRegexp(regexp.MustCompile("[a-z]+"+suffix)))
			for _, c := range []stream.Consumer{named, pattern} {
				kit.Eq(t, "nothing yet", rig.Poll(t, c, 10), []string{})
			}
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "grows"+suffix, 2))
			rig.Create(t, eng, "later"+suffix, 1)
			rig.Fill(t, eng, rig.TP("grows"+suffix, 1), 0, 1)
			rig.Fill(t, eng, rig.TP("later"+suffix, 0), 1, 2)
			for _, c := range []stream.Consumer{named, pattern} {
				got := rig.Poll(t, c, 10)
				slices.Sort(got)
				kit.Eq(t, "what was made later", got, rig.Numbers(0, 2))
			}
		}
	})
}

func TestSubscribeRegexpMatchesWholeNames(t *testing.T) {
	eng := streamtest.New(t)
	all := []string{"a", "ab", "abc", "b", "orders", "orders-eu"}
	for _, name := range all {
		rig.Create(t, eng, name, 1)
	}
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{})
	for _, tc := range []struct {
		re   string
		want []string
	}{
		{"a", []string{"a"}},
		{"ab?", []string{"a", "ab"}},
		{"b", []string{"b"}},
		{"^a.*$", []string{"a", "ab", "abc"}},
		{".*", all},
		{"", nil},
		{"a|ab", []string{"a", "ab"}},
		{"orders|orders-eu", []string{"orders", "orders-eu"}},
		{"(a|ab)(c|bcd|b)?", []string{"a", "ab", "abc"}},
		{"a.*?", []string{"a", "ab", "abc"}},
	} {
		kit.Check(t, c.SubscribeRegexp(regexp.MustCompile(tc.re)))
		var got []string
		for _, a := range c.Assignment() {
			got = append(got, a.Topic)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%q: %v, want %v", tc.re, got, tc.want)
		}
	}
}

// Another goroutine can change the subscription or assignment without blocking while a call waits for records, with or
// without a group. A poll returns no records; a loop continues with the new partitions (B4).
func TestWaitingPollLetsTheSubscriptionChange(t *testing.T) {
	type read func(t *testing.T, c stream.Consumer, yield func(n int, err error) bool)
	polls := map[string]read{
		"Poll": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for {
				if rs, err := c.Poll(t.Context(), 0); !yield(len(rs), err) {
					return
				}
			}
		},
		"PollInto": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for {
				if !yield(c.PollInto(t.Context(), make([]stream.Record, 1))) {
					return
				}
			}
		},
		"Records": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for _, err := range c.Records(t.Context()) {
				if !yield(1, err) {
					return
				}
			}
		},
		"Batches": func(t *testing.T, c stream.Consumer, yield func(int, error) bool) {
			for rs, err := range c.Batches(t.Context(), 1, rig.Forever) {
				if !yield(len(rs), err) {
					return
				}
			}
		},
	}
	for name, read := range polls {
		for _, group := range []string{"", "g"} {
			for _, to := range []string{"Unsubscribe", "Assign"} {
				t.Run(name+" "+group+" "+to, func(t *testing.T) {
					streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
						rig.Create(t, eng, "a", 1)
						rig.Create(t, eng, "b", 1)
						rig.Fill(t, eng, rig.TP("b", 0), 0, 1)
						c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
							Group: group, Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever,
						})
						ended := make(chan error)
						go read(t, c, func(n int, err error) bool {
							if n == 0 && err == nil {
								return true
							}
							ended <- err
							return false
						})
						kit.Advance(time.Second)
						rig.WantDuration(t, to, 0, func() {
							if to == "Assign" {
								kit.Check(t, c.Assign(rig.TP("b", 0)))
								kit.Check(t, <-ended)
								return
							}
							kit.Check(t, c.Unsubscribe())
							if err := <-ended; !errors.Is(err, stream.ErrNoSubscription) {
								t.Errorf("error %v", err)
							}
						})
						kit.Check(t, c.Close(t.Context()))
					})
				})
			}
		}
	}
}

// A member evicted for not polling gets the error once, from its next poll, however often it subscribes in between. Its
// records in progress belong to another member.
func TestSubscribeKeepsAnEvictionForThePoll(t *testing.T) {
	for name, open := range map[string]func(testing.TB, *stream.Engine, stream.ConsumerConfig) *rig.GroupMember{
		"without a listener": rig.NewMember, "with a listener": newListener,
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Create(t, eng, "b", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
				m := open(t, eng, stream.ConsumerConfig{MaxPollInterval: limit, CommitInterval: rig.Forever})
				kit.Must(m.Poll(t.Context(), 2))(t)
				id := m.Group().MemberID
				time.Sleep(2 * limit)
				for _, topics := range [][]string{{"a"}, {"a", "b"}, {"a"}} {
					kit.Check(t, m.Subscribe(topics...))
				}
				_, err := m.Poll(t.Context(), 1)
				var late *stream.PollTimeoutError
				if !errors.As(err, &late) {
					t.Fatalf("error %v", err)
				}
				kit.Eq(t, "error", *late, stream.PollTimeoutError{
					Member: id, TopicPartition: rig.TP("a", 0), Offset: 1, Elapsed: late.Elapsed, Limit: limit,
				})
				rig.PollUntilStable(t, eng, m)
				kit.Eq(t, "assignment", m.Assignment(), []stream.TopicPartition{rig.TP("a", 0)})
				kit.Eq(t, "read", m.Read(), rig.Numbers(0, 3)) // nothing was committed
			})
		})
	}
}

// A failed subscription leaves no orphaned member in the group.
func TestFailedSubscriptionLeavesTheGroup(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.AutoCreate = &stream.TopicConfig{} })
		rig.Create(t, eng, "orders", 1)
		// The name differs only in case from an existing topic, so it can be neither found nor created.
		if _, err := eng.NewConsumer(t.Context(), stream.ConsumerConfig{Group: "g", Topics: []string{"ORDERS"}}); err == nil {
			t.Fatal("subscribed to ORDERS")
		}
		rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"orders"}})
	})
}

// An unsubscribed topic is no longer read, even while a pending rebalance leaves it assigned.
func TestNothingOfWhatIsNotSubscribedToAnyMore(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Create(t, eng, "b", 2)
		both := stream.ConsumerConfig{Topics: []string{"a", "b"}}
		m, other := rig.NewMember(t, eng, both), rig.NewMember(t, eng, both)
		rig.PollUntilStable(t, eng, m, other)
		late := rig.NewMember(t, eng, both)
		m.PollOnce(t) // has joined; the other member is busy
		for _, p := range append(rig.PartitionsOf("a", 0, 2), rig.PartitionsOf("b", 0, 2)...) {
			rig.Fill(t, eng, p, 0, 1)
		}
		keep := "a"
		if m.Assignment()[0].Topic == "a" {
			keep = "b"
		}
		kit.Check(t, m.Subscribe(keep))
		for range 3 {
			for _, r := range m.PollOnce(t) {
				kit.Eq(t, "topic", r.Topic, keep)
			}
		}
		kit.Eq(t, "state", rig.GroupOf(t, eng).State, "PreparingRebalance")
		kit.Check(t, m.Subscribe("a", "b"))
		rig.PollUntilStable(t, eng, m, other, late)
		kit.Eq(t, "read in the end", len(m.Read())+len(other.Read())+len(late.Read()), 4)
	})
}
