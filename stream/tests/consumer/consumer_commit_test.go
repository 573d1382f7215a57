package consumer_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestCommitCoversWhatPollReturned(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
		conf := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true}
		c := rig.NewConsumer(t, eng, conf)
		kit.Eq(t, "nothing committed", len(kit.Must(c.Committed(ctx))(t)), 0)
		kit.Eq(t, "polled", len(rig.Poll(t, c, 7)), 7)
		kit.Eq(t, "polling commits nothing", len(kit.Must(c.Committed(ctx))(t)), 0)
		kit.Check(t, c.Commit(ctx))
		before := kit.Must(c.Committed(ctx))(t)
		kit.Eq(t, "records covered", before[rig.TP("a", 0)].Offset+before[rig.TP("a", 1)].Offset, 7)
		kit.Eq(t, "named partition", kit.Must(c.Committed(ctx, rig.TP("a", 1)))(t)[rig.TP("a", 1)], before[rig.TP("a", 1)])
		_, err := c.Committed(ctx, rig.TP("a", 2))
		kit.Is(t, err, stream.ErrUnknownTopic)
		kit.Eq(t, "polled", len(rig.Poll(t, c, 2)), 2)
		kit.Check(t, c.Close(ctx)) // ManualCommit: commits nothing

		eng = g.Reopen()
		c = rig.NewConsumer(t, eng, conf)
		kit.Eq(t, "committed after reopening", kit.Must(c.Committed(ctx))(t), before)
		for p, o := range before {
			kit.Eq(t, "position", kit.Must(c.Position(p))(t), o.Offset)
		}
		kit.Eq(t, "rest", len(rig.Poll(t, c, 10)), 3)
	})
}

func TestCommitRecordsTakesTheGreatestOfEachPartition(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		rs := kit.Must(c.Poll(t.Context(), 10))(t)
		want := map[stream.TopicPartition]int64{rig.TP("a", 0): -1, rig.TP("a", 1): -1}
		// The order of the arguments does not matter.
		kit.Check(t, c.CommitRecords(t.Context(), rs[6], rs[5], rs[1], rs[3], rs[2]))
		for _, r := range []stream.Record{rs[6], rs[5], rs[1], rs[3], rs[2]} {
			p := rig.TP(r.Topic, r.Partition)
			want[p] = max(want[p], r.Offset+1)
		}
		for p, o := range want {
			kit.Eq(t, p.String(), rig.Committed(t, c, p), o)
		}
		kit.Check(t, c.CommitRecords(t.Context()))
		kit.Check(t, c.CommitRecords(t.Context(), rs[0])) // explicit commits may go back
		kit.Eq(t, "after going back", rig.Committed(t, c, rig.TP(rs[0].Topic, rs[0].Partition)), rs[0].Offset+1)
		kit.Is(t, c.CommitRecords(t.Context(), stream.Record{Topic: "a", Offset: 5}), stream.ErrOffsetOutOfRange)
		kit.Is(t, c.CommitRecords(t.Context(), stream.Record{Topic: "b"}), stream.ErrUnknownTopic)
	})
}

// CommitOffsets is atomic and stores metadata. It accepts any offset up to and including the log end, and none after it
// (E3).
func TestCommitOffsetsAnywhereInTheLog(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
		longest := strings.Repeat("m", 4096)
		for _, o := range []stream.OffsetMetadata{
			{Offset: 5, LeaderEpoch: 3, Metadata: longest}, {Offset: 0, LeaderEpoch: -1}, {Offset: 3, Metadata: "ä\x00"},
		} {
			kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): o}))
			kit.Eq(t, "committed", kit.Must(c.Committed(ctx, rig.TP("a", 0)))(t)[rig.TP("a", 0)], o)
		}
		for name, tc := range map[string]struct {
			o    stream.Offsets
			want error
		}{
			"behind the end": {stream.Offsets{rig.TP("a", 0): {Offset: 6}, rig.TP("a", 1): {}}, stream.ErrOffsetOutOfRange},
			"negative":       {stream.Offsets{rig.TP("a", 0): {Offset: -1}, rig.TP("a", 1): {}}, stream.ErrOffsetOutOfRange},
			"empty log":      {stream.Offsets{rig.TP("a", 0): {}, rig.TP("a", 1): {Offset: 1}}, stream.ErrOffsetOutOfRange},
			"metadata too long": {
				stream.Offsets{rig.TP("a", 0): {Metadata: longest + "m"}, rig.TP("a", 1): {}}, stream.ErrMetadataTooLarge,
			},
			"unknown partition": {stream.Offsets{rig.TP("a", 0): {}, rig.TP("a", 2): {}}, stream.ErrUnknownTopic},
		} {
			if err := c.CommitOffsets(ctx, tc.o); !errors.Is(err, tc.want) {
				t.Errorf("%s: %v", name, err)
			}
		}
		ended, cancel := context.WithCancel(ctx)
		cancel()
		kit.Is(t, c.CommitOffsets(ended, stream.Offsets{rig.TP("a", 1): {}}), context.Canceled)
		kit.Check(t, c.CommitOffsets(ctx, nil))
		eng = g.Reopen()
		c = rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
		kit.Eq(t, "committed", kit.Must(c.Committed(ctx, rig.TP("a", 0), rig.TP("a", 1)))(t),
			stream.Offsets{rig.TP("a", 0): {Offset: 3, Metadata: "ä\x00"}})
		kit.Eq(t, "another group", rig.Committed(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "h"}), rig.TP("a", 0)), -1)
	})
}

// A commit waits until the log is durable up to it (E3).
func TestCommitMakesTheLogDurableFirst(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
		durable := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable,
		})
		kit.Eq(t, "polled", rig.Poll(t, c, 5), rig.Numbers(0, 5))
		kit.Eq(t, "not durable yet", rig.Poll(t, durable, 5), []string{})
		kit.Check(t, c.Commit(t.Context()))
		kit.Eq(t, "durable", rig.Poll(t, durable, 5), rig.Numbers(0, 5))
	})
}

func TestCommitNeedsAGroup(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}})
	kit.Is(t, c.Commit(t.Context()), stream.ErrInvalidGroup)
	kit.Is(t, c.CommitRecords(t.Context(), stream.Record{Topic: "a"}), stream.ErrInvalidGroup)
	kit.Is(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {}}), stream.ErrInvalidGroup)
	_, err := c.Committed(t.Context())
	kit.Is(t, err, stream.ErrInvalidGroup)
}

// The Close of a consumer or of its engine commits the records of all polls but the last (E4).
func TestCloseCommitsAllButTheLastPoll(t *testing.T) {
	for _, how := range []string{"consumer", "engine"} {
		t.Run(how, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
				conf := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest}
				c := rig.NewConsumer(t, eng, conf)
				rig.Poll(t, c, 3)
				rig.Poll(t, c, 1)
				if how == "consumer" {
					kit.Check(t, c.Close(t.Context()))
				}
				eng = g.Reopen()
				c = rig.NewConsumer(t, eng, conf)
				kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 3)
				kit.Eq(t, "next", rig.Poll(t, c, 1), rig.Numbers(3, 4))
			})
		})
	}
}

// Automatic commits never rewind a group, even after Seek or from another consumer that starts at a lower offset (E4).
func TestAutomaticCommitsNeverGoBack(t *testing.T) {
	for name, rewind := range map[string]func(t *testing.T, eng *stream.Engine, c stream.Consumer) stream.Consumer{
		"Seek by the same consumer": func(t *testing.T, eng *stream.Engine, c stream.Consumer) stream.Consumer {
			kit.Check(t, c.Seek(rig.TP("a", 0), 2))
			return c
		},
		"Seek by the next consumer": func(t *testing.T, eng *stream.Engine, c stream.Consumer) stream.Consumer {
			kit.Check(t, c.Close(t.Context()))
			c = rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}})
			kit.Check(t, c.Seek(rig.TP("a", 0), 2))
			return c
		},
		"Seek after Assign": func(t *testing.T, eng *stream.Engine, c stream.Consumer) stream.Consumer {
			kit.Check(t, c.Unsubscribe())
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			kit.Check(t, c.SeekToStart())
			return c
		},
		"Position, then Seek": func(t *testing.T, eng *stream.Engine, c stream.Consumer) stream.Consumer {
			kit.Check(t, c.Unsubscribe())
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 6)
			kit.Check(t, c.SeekToStart())
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 1)
			rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
			rig.Poll(t, c, 6)
			kit.Check(t, c.Commit(t.Context()))
			c = rewind(t, eng, c)
			if got := rig.Poll(t, c, 2); len(got) != 2 || got[0] > "2" {
				t.Fatalf("after going back: %v", got)
			}
			kit.Check(t, c.Close(t.Context()))
			look := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
			kit.Eq(t, "committed", rig.Committed(t, look, rig.TP("a", 0)), 6)
		})
	}
}

// Explicit commits do go back.
func TestSeekAndCommitGoesBack(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
	rig.Poll(t, c, 6)
	kit.Check(t, c.Commit(t.Context()))
	kit.Check(t, c.Seek(rig.TP("a", 0), 2))
	kit.Check(t, c.Commit(t.Context()))
	kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 2)
	kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 1}}))
	kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 1)
}

// The reset policy handles a position past the log end at the next poll. Neither Poll nor Close fails.
func TestSeekAfterTheEndDoesNotBreakAutomaticCommits(t *testing.T) {
	for _, then := range []string{"poll", "close"} {
		t.Run(then, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 2)
			rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
			rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, CommitInterval: 1,
			})
			kit.Eq(t, "polled", len(rig.Poll(t, c, 10)), 10)
			kit.Check(t, c.Seek(rig.TP("a", 0), 100))
			if then == "poll" {
				kit.Eq(t, "polled", rig.Poll(t, c, 10), rig.Numbers(0, 5))
			}
			rig.Finish(c)
			kit.Check(t, c.Close(t.Context()))
			look := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
			kit.Eq(t, "committed in the other partition", rig.Committed(t, look, rig.TP("a", 1)), 5)
		})
	}
}

// A failed partition does not block commits or reads of other partitions.
func TestFailedPartitionDoesNotStopTheOthers(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
		g.Eng = nil
		defer func() { _ = eng.Close() }() // reports the failed partition
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, CommitInterval: 1,
		})
		kit.Eq(t, "polled", len(rig.Poll(t, c, 10)), 10)
		g.Sim.Inject(vfs.Failing(vfs.OpSync, "/a-0/", errors.New("injected")))
		rig.Fill(t, eng, rig.TP("a", 1), 5, 6)
		var got []string
		for range 3 { // the failed partition may be reported once, as *PartitionError
			rs, err := c.Poll(t.Context(), 10)
			var part *stream.PartitionError
			if err != nil && !errors.As(err, &part) {
				t.Errorf("%v", err)
			}
			got = append(got, rig.Values(rs)...)
		}
		kit.Eq(t, "the other partition", got, rig.Numbers(5, 6))
		kit.Eq(t, "its commit", rig.Committed(t, c, rig.TP("a", 1)) >= 5, true)
	})
}

// An automatic commit skips a partition that fails during the commit. The other partitions are committed and read (E2,
// F4).
func TestAutomaticCommitLeavesOutWhatFailsMeanwhile(t *testing.T) {
	for _, then := range []string{"poll", "close"} {
		t.Run(then, func(t *testing.T) {
			var fails func() // when the commit reaches the partition, which has lost records since it was read
			events := func(o *stream.Options) {
				o.Events.OffsetClamped = func(string, stream.TopicPartition, int64, int64) { fails() }
				o.Events.PartitionState = nil // it would wait for fails, which has only a second
			}
			rig.InBubble(t, events, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
				rig.Create(t, eng, "a", 2)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				fail := func() {
					rig.Failing(eng, sim, "topics/a-0", vfs.OpSync, vfs.OpCreate, vfs.OpTruncate)
					_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
					kit.Is(t, err, stream.ErrPartitionFailed)
				}
				met := 0
				fails = func() {
					met++
					fail()
					synctest.Wait() // no attempt to open it is under way
					for _, f := range kit.Must(sim.List("/data/topics/a-0"))(t) {
						kit.Check(t, sim.Remove("/data/topics/a-0/"+f.Name))
					}
					sim.Inject(nil)
					time.Sleep(900 * time.Millisecond) // it reopens with durable records missing
				}
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				rig.Fill(t, eng, rig.TP("a", 0), 1, 5)
				rig.Fill(t, eng, rig.TP("a", 1), 0, 5)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Reset: stream.ResetEarliest, CommitInterval: time.Second,
				})
				kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
				kit.Eq(t, "polled", len(rig.Poll(t, c, 99)), 10)
				fail()
				sim.Inject(nil)
				time.Sleep(15 * time.Second) // it is online again
				rig.Fill(t, eng, rig.TP("a", 1), 5, 6)
				if then == "close" {
					rig.Finish(c)
					kit.Check(t, c.Close(t.Context()))
				} else {
					_, err := c.Poll(t.Context(), 99)
					var part *stream.PartitionError
					if !errors.As(err, &part) || part.TopicPartition != rig.TP("a", 0) {
						t.Errorf("error %v", err)
					}
					kit.Eq(t, "read on", rig.Poll(t, c, 99), rig.Numbers(5, 6))
				}
				kit.Eq(t, "met", met, 1)
				offsets := rig.GroupOf(t, eng).Offsets
				kit.Eq(t, "committed", offsets[rig.TP("a", 1)].Offset, 5)
				if o, ok := offsets[rig.TP("a", 0)]; ok {
					t.Errorf("of the failed one %d is committed", o.Offset)
				}
			})
		})
	}
}

// A commit interrupted by a store failure may have taken effect. Automatic commits do not rewind it after the store
// recovers (E4).
func TestAutomaticCommitDoesNotGoBackBehindAnUnknownOne(t *testing.T) {
	for name, commit := range map[string]func(t *testing.T, m *rig.GroupMember) error{
		"Commit": func(t *testing.T, m *rig.GroupMember) error { return m.Commit(t.Context()) },
		"CommitOffsets": func(t *testing.T, m *rig.GroupMember) error {
			return m.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 8}})
		},
		"CommitAsync": func(_ *testing.T, m *rig.GroupMember) error {
			done := make(chan error, 1)
			m.CommitAsync(nil, func(_ stream.Offsets, err error) { done <- err })
			return <-done
		},
	} {
		for _, then := range []string{"poll", "close"} {
			t.Run(name+", then "+then, func(t *testing.T) {
				rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
					rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
					m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: 3 * time.Minute})
					kit.Eq(t, "polled", rig.Poll(t, m, 2), rig.Numbers(0, 2))
					kit.Check(t, m.Commit(t.Context()))
					kit.Eq(t, "polled", rig.Poll(t, m, 6), rig.Numbers(2, 8))
					rig.Failing(eng, d.Sim, "/meta/", vfs.OpSync)
					kit.Is(t, commit(t, m), stream.ErrOutcomeUnknown)
					d.Inject(nil)
					time.Sleep(time.Minute)
					kit.Eq(t, "committed, as it turns out", rig.Committed(t, m, rig.TP("a", 0)), 8)
					kit.Check(t, m.Seek(rig.TP("a", 0), 4))
					kit.Eq(t, "polled", rig.Poll(t, m, 1), rig.Numbers(4, 5))
					if then == "poll" {
						time.Sleep(3 * time.Minute)
						kit.Eq(t, "polled", rig.Poll(t, m, 1), rig.Numbers(5, 6))
						kit.Eq(t, "committed by a poll", rig.Committed(t, m, rig.TP("a", 0)), 8)
					}
					kit.Check(t, m.Close(t.Context()))
					synctest.Wait()
					kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, 8)
				})
			})
		}
	}
}

// A rewinding commit of unknown outcome does not block automatic commits if it had no effect (E4).
func TestAutomaticCommitGoesOnAfterAnUnknownOne(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Minute})
		kit.Eq(t, "polled", rig.Poll(t, m, 5), rig.Numbers(0, 5))
		rig.Failing(eng, d.Sim, "/meta/", vfs.OpSync)
		kit.Is(t, m.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 1}}), stream.ErrOutcomeUnknown)
		d.Inject(nil)
		for n := range 3 {
			time.Sleep(2 * time.Minute)
			kit.Eq(t, "polled", rig.Poll(t, m, 1), rig.Numbers(5+n, 6+n))
			kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), int64(5+n))
		}
	})
}

// A commit of unknown outcome does not count as done (E4). If it was lost, the next automatic commit repeats it, even
// though the position has not moved.
func TestAutomaticCommitRepeatsALostOne(t *testing.T) {
	for _, then := range []string{"poll", "close"} {
		t.Run(then, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Minute})
				kit.Eq(t, "polled", rig.Poll(t, m, 2), rig.Numbers(0, 2))
				kit.Check(t, m.Commit(t.Context()))
				kit.Eq(t, "polled", rig.Poll(t, m, 8), rig.Numbers(2, 10))
				rig.Failing(eng, d.Sim, "/meta/", vfs.OpWrite)
				kit.Is(t, m.Commit(t.Context()), stream.ErrOutcomeUnknown)
				d.Inject(nil)
				time.Sleep(2 * time.Minute)
				kit.Eq(t, "offset after the lost commit", rig.Committed(t, m, rig.TP("a", 0)), 2)
				if then == "poll" {
					kit.Eq(t, "polled", rig.Poll(t, m, 1), []string{})
				} else {
					rig.Finish(m)
					kit.Check(t, m.Close(t.Context()))
				}
				kit.Eq(t, "offset after the next automatic commit", rig.OffsetOf(t, eng, rig.TP("a", 0)), 10)
			})
		})
	}
}

// commits lists the triggers of an automatic commit.
var commits = map[string]func(t *testing.T, eng *stream.Engine, m *rig.GroupMember){
	"interval": func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) {
		time.Sleep(time.Minute)
		m.PollOnce(t)
	},
	"Close":       func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) { kit.Check(t, m.Close(t.Context())) },
	"Unsubscribe": func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) { kit.Check(t, m.Unsubscribe()) },
	"rebalance": func(t *testing.T, eng *stream.Engine, m *rig.GroupMember) {
		rig.NewMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{stream.RangeAssignor()}})
		_, _ = m.Poll(t.Context(), 1) // revokes all; hits the damage again if it gets that partition back
	},
}

// An automatic commit covers the records already read from a paused or damaged partition, although polls skip it.
// Neither blocks the commit of other partitions (E5).
func TestAutomaticCommitCoversPartitionsThatArePassedOver(t *testing.T) {
	for name, commit := range commits {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := rig.NewDamagedDir(t)
				defer w.Close()
				rig.CreateWithSmallSegments(t, w.Open(), "a", 3)
				damaged, paused, good := rig.TP("a", 0), rig.TP("a", 1), rig.TP("a", 2)
				w.Write(damaged, 0, 100)
				w.Write(paused, 0, 20)
				w.Write(good, 0, 20)
				w.Close()
				b := w.Batch(damaged, 37)
				w.Flip(b.File, b.Pos+b.Size-2)
				eng := w.Open()
				m := rig.NewMember(t, eng, stream.ConsumerConfig{
					CommitInterval: time.Minute, Assignors: []stream.Assignor{stream.RangeAssignor()},
				})
				var failed *stream.PartitionError
				for range 10 {
					if _, err := m.Poll(t.Context(), 0); err != nil && !errors.As(err, &failed) {
						t.Fatal(err)
					}
				}
				if failed == nil || failed.TopicPartition != damaged {
					t.Fatalf("error %v", failed)
				}
				m.Pause(paused)
				w.Write(paused, 20, 30)
				w.Write(good, 20, 30)
				m.PollOnce(t)
				kit.Eq(t, "passed over", m.Paused(), []stream.TopicPartition{damaged, paused})
				kit.Eq(t, "committed before", rig.GroupOf(t, eng).Offsets, stream.Offsets{})
				rig.Finish(m)
				commit(t, eng, m)
				for p, want := range map[stream.TopicPartition]int64{damaged: 37, paused: 20, good: 30} {
					kit.Eq(t, p.String(), rig.GroupOf(t, eng).Offsets[p].Offset, want)
				}
			})
		})
	}
}

// An automatic commit runs in the first poll after its interval, and covers the records of earlier polls (E4).
func TestAutomaticCommitsByInterval(t *testing.T) {
	for _, interval := range []time.Duration{0, 300 * time.Millisecond} {
		t.Run(interval.String(), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				want := interval
				if want == 0 {
					want = 5 * time.Second
				}
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, CommitInterval: interval,
				})
				step := func(d time.Duration, wantCommitted int64) {
					t.Helper()
					time.Sleep(d)
					rig.Poll(t, c, 10)
					kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), wantCommitted)
				}
				step(0, -1)
				step(want-1, -1)
				step(1, 20) // what the first two polls returned
				step(0, 20)
				step(want-1, 20)
				step(1, 50)
				// A long pause causes only one commit. Seeking back causes none.
				kit.Check(t, c.Seek(rig.TP("a", 0), 5))
				step(10*want, 50)
				step(want, 50)
				kit.Check(t, c.Close(t.Context()))
			})
		})
	}
}

// The loop commits too, but never the record being processed.
func TestLoopCommitsByInterval(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Second,
			CommitInterval: 10 * time.Second,
		})
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		done := make(chan struct{})
		go func() {
			defer close(done)
			time.Sleep(time.Minute)
			rig.Fill(t, eng, rig.TP("a", 0), 1, 2)
		}()
		for r, err := range c.Records(t.Context()) {
			kit.Check(t, err)
			if r.Offset == 1 {
				kit.Eq(t, "committed in the body", rig.Committed(t, c, rig.TP("a", 0)), 1)
				break
			}
			kit.Eq(t, "committed in the body", rig.Committed(t, c, rig.TP("a", 0)), -1)
		}
		<-done
	})
}

// An empty automatic commit writes nothing, returns no error and keeps the membership. A later commit works.
func TestEmptyAutomaticCommit(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		commits := &commitLog{}
		m := rig.NewMember(t, eng, stream.ConsumerConfig{
			CommitInterval: time.Second, Interceptors: []stream.ConsumerInterceptor{commits},
		})
		kit.Check(t, m.Commit(t.Context())) // an empty commit
		for range 5 {
			m.PollOnce(t)
			time.Sleep(2 * time.Second)
		}
		kit.Eq(t, "commits", len(commits.all), 0)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		m.PollOnce(t)
		for range 5 {
			time.Sleep(2 * time.Second)
			m.PollOnce(t)
		}
		kit.Eq(t, "commits", len(commits.all), 1)
		kit.Eq(t, "committed", commits.all[0][rig.TP("a", 0)].Offset, 3)
	})
}

// If a commit fails because its context has ended, the next member, and no other, reads the uncommitted records again
// (E5).
func TestContextThatEndsBetweenPollAndCommit(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 6)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
		ctx, cancel := context.WithCancel(t.Context())
		kit.Eq(t, "polled", len(kit.Must(m.Poll(ctx, 2))(t)), 2)
		kit.Check(t, m.Commit(ctx))
		rs := kit.Must(m.Poll(ctx, 2))(t)
		cancel()
		for _, err := range []error{
			m.Commit(ctx), m.CommitRecords(ctx, rs...), m.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): {Offset: 4}}),
		} {
			kit.Is(t, err, context.Canceled)
		}
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 2)
		kit.Eq(t, "the position stays", rig.Poll(t, m, 2), rig.Numbers(4, 6))
		kit.Check(t, m.Close(t.Context()))
		kit.Eq(t, "next member", rig.Poll(t, rig.NewMember(t, eng, stream.ConsumerConfig{}), 9), rig.Numbers(2, 6))
	})
}

// A failed commit has no effect. The next poll continues at the position, and the next commit covers the same records.
// A member that rejoins resumes at the committed offset.
func TestWhatAFailedCommitLeaves(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true, MaxPollInterval: limit})
		rig.Fill(t, eng, rig.TP("a", 0), 0, 9)
		rig.Poll(t, m, 2)
		kit.Check(t, m.Commit(t.Context()))
		rig.Fill(t, eng, rig.TP("a", 0), 9, 12)
		rig.Poll(t, m, 8) // the last one is not durable
		release := d.Hang()
		defer release()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		kit.Is(t, m.Commit(ctx), context.DeadlineExceeded)
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 2)
		kit.Eq(t, "position", kit.Must(m.Position(rig.TP("a", 0)))(t), 10)
		release()
		kit.Eq(t, "polled", rig.Poll(t, m, 1), rig.Numbers(10, 11))
		time.Sleep(2 * limit)
		kit.Is(t, m.Commit(t.Context()), stream.ErrUnknownMember)
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 2)
		_, err := m.Poll(t.Context(), 1)
		kit.Is(t, err, stream.ErrTimeout)
		kit.Eq(t, "after it has joined again", rig.Poll(t, m, 99), rig.Numbers(2, 12))
		kit.Check(t, m.Commit(t.Context()))
		kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 12)
	})
}

// A committed offset is durable, and so is the log up to it. After a power cut no committed offset is past the log end,
// and the next member misses nothing. Unsynced, uncommitted records may be lost (E3).
func TestCommittedOffsetNeverLeadsItsLog(t *testing.T) {
	rnd := kit.Rand(t)
	rounds := kit.Size(10, 40)
	for range rounds {
		seed := rnd.Uint64()
		synctest.Test(t, func(t *testing.T) {
			sim := vfs.NewSim(seed)
			clamped := 0
			o := *internals.OnFS(sim, stream.Options{
				MinFree: -1, SyncInterval: rig.Forever,
				Events: stream.Events{OffsetClamped: func(string, stream.TopicPartition, int64, int64) { clamped++ }},
			})
			eng := kit.Must(stream.Open("/data", &o))(t)
			rig.Create(t, eng, "a", 2)
			ms := []*rig.GroupMember{
				rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Millisecond}),
				rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true}),
			}
			var cut *vfs.Sim
			known := map[stream.TopicPartition]int64{} // committed before the cut
			at := int(seed % 60)
			for step := range 60 {
				rig.Fill(t, eng, rig.TP("a", int32(step%2)), step, step+1)
				m := ms[step/2%2]
				m.PollOnce(t)
				switch step % 5 {
				case 1:
					kit.Check(t, m.Commit(t.Context()))
				case 3:
					m.CommitAsync(nil, nil)
				}
				kit.Advance(time.Millisecond)
				if step == at {
					for p, o := range rig.GroupOf(t, eng).Offsets {
						known[p] = o.Offset
					}
					cut = sim.Cut(vfs.Cut{Seed: seed, Keep: -1})
				}
			}
			kit.Check(t, eng.Close())
			hidden.Of(&o).FS = cut
			eng = kit.Must(stream.Open("/data", &o))(t)
			defer func() { kit.Check(t, eng.Close()) }()
			m := rig.NewMember(t, eng, stream.ConsumerConfig{})
			for _, p := range rig.PartitionsOf("a", 0, 2) {
				got, end := max(0, rig.Committed(t, m, p)), rig.EndOf(t, eng, p)
				if got > end || clamped > 0 {
					t.Errorf("seed %d: %v: committed %d, the log ends at %d, %d clamped", seed, p, got, end, clamped)
				}
				if got < known[p] {
					t.Errorf("seed %d: %v: committed %d, which was %d before", seed, p, got, known[p])
				}
			}
			rig.PollUntilStable(t, eng, m)
		})
	}
}
