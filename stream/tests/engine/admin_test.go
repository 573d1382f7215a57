package engine_test

import (
	"errors"
	"maps"
	"math"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func TestTopicsAreCreatedDescribedAndKept(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		kit.Eq(t, "no topics", kit.Must(eng.Admin().Topics(ctx))(t), []stream.TopicInfo{})
		kit.Check(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}))
		kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{
			Partitions: 3, SegmentBytes: 4096, Config: map[string]string{"max.message.bytes": "1000"},
		}))
		before := kit.Must(eng.Admin().Topics(ctx))(t)
		kit.Eq(t, "topics", len(before), 2)
		kit.Eq(t, "by name", before[0].Name+before[1].Name, "ab")
		kit.Eq(t, "partitions", []int{before[0].Partitions, before[1].Partitions}, []int{3, 1})
		kit.Eq(t, "config", before[0].Config, map[string]string{"max.message.bytes": "1000", "segment.bytes": "4096"})
		if before[0].ID == before[1].ID || before[0].ID == [16]byte{} {
			t.Fatalf("ids %x and %x", before[0].ID, before[1].ID)
		}
		// Topics returns a copy.
		before[0].Config["segment.bytes"] = "1"
		kit.Eq(t, "config after the caller changed its copy",
			kit.Must(eng.Admin().Topics(ctx, "a"))(t)[0].Config["segment.bytes"], "4096")
		before[0].Config["segment.bytes"] = "4096"

		kit.Eq(t, "named topics, in the order of the names", kit.Must(eng.Admin().Topics(ctx, "b", "a"))(t),
			[]stream.TopicInfo{before[1], before[0]})
		_, err := eng.Admin().Topics(ctx, "a", "c")
		kit.Is(t, err, stream.ErrUnknownTopic)
		eng = g.Reopen()
		before[1].Config = nil // a topic without settings has an empty map only in the engine that created it
		kit.Eq(t, "topics after reopening", kit.Must(eng.Admin().Topics(ctx))(t), before)
	})
}

func TestTopicNamesAreThoseOfKafkaAndOfEveryFileSystem(t *testing.T) {
	long := strings.Repeat("x", 249)
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		for _, name := range []string{"a", "A.b_c-9", "...", "-", "con-1", "console", "com", "lpt10", "acon", "nul_", long} {
			kit.Check(t, eng.Admin().CreateTopic(t.Context(), name, stream.TopicConfig{}))
			rig.Fill(t, eng, rig.TP(name, 0), 0, 1)
		}
		for _, name := range []string{"", ".", "..", "a b", "a/b", `a\b`, "ä", "a\x00", "a\n", "a:b", long + "x",
			"con", "CON", "Aux", "prn", "nul", "com0", "com1", "LPT9", "con.txt", "NUL.", "com1.a.b"} {
			err := eng.Admin().CreateTopic(t.Context(), name, stream.TopicConfig{})
			if !errors.Is(err, stream.ErrInvalidTopic) {
				t.Errorf("create %q: %v", name, err)
			}
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{})
			if err := c.Subscribe(name); !errors.Is(err, stream.ErrInvalidTopic) {
				t.Errorf("subscribe %q: %v", name, err)
			}
		}
		for _, name := range []string{"A", "a.B_C-9", strings.ToUpper(long)} {
			if err := eng.Admin().CreateTopic(t.Context(), name, stream.TopicConfig{}); !errors.Is(err, stream.ErrTopicExists) {
				t.Errorf("create %.20q: %v", name, err)
			}
		}
		eng = g.Reopen()
		kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 11)
		kit.Eq(t, "record", rig.Values(rig.ReadAll(t, eng, rig.TP(long, 0))), rig.Numbers(0, 1))
	})
}

func TestTopicConfigReportsAllFaultsAtOnce(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		create := func(c stream.TopicConfig) error { return eng.Admin().CreateTopic(t.Context(), "a", c) }
		kit.Is(t, create(stream.TopicConfig{
			Partitions: -1, Cleanup: stream.CleanupCompact, SegmentBytes: 1,
			Config: map[string]string{"segment.bytes": "5000", "no.such": "1", "max.message.bytes": "x"},
		}), stream.ErrInvalidPartitions, stream.ErrInvalidConfig)
		err := create(stream.TopicConfig{Config: map[string]string{"no.such": "1", "max.message.bytes": "x"}})
		for _, name := range []string{"no.such", "max.message.bytes"} {
			if !strings.Contains(err.Error(), name) {
				t.Errorf("%q does not name %s", err, name)
			}
		}
		kit.Is(t, create(stream.TopicConfig{Retention: -1}), stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{RetentionBytes: -1}), stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{DeleteRetention: 1, Config: map[string]string{"delete.retention.ms": "0"}}),
			stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{SegmentBytes: 1023}), stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{SegmentBytes: 1 << 31}), stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{Config: map[string]string{"cleanup.policy": "compact,x"}}),
			stream.ErrInvalidConfig)
		kit.Is(t, create(stream.TopicConfig{
			Config: map[string]string{"min.compaction.lag.ms": "2", "max.compaction.lag.ms": "1"},
		}), stream.ErrInvalidConfig)
		kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 0)
	})
}

func TestAddPartitionsKeepsRecordsAndIsSeenByAll(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("0")}))(t)
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1})
		kit.Is(t, err, stream.ErrUnknownTopic)
		kit.Eq(t, "first poll", rig.Poll(t, c, 10), rig.Numbers(0, 1))

		for _, total := range []int{-1, 0, 1} {
			kit.Is(t, eng.Admin().AddPartitions(ctx, "a", total), stream.ErrInvalidPartitions)
		}
		kit.Is(t, eng.Admin().AddPartitions(ctx, "b", 3), stream.ErrUnknownTopic)
		kit.Check(t, eng.Admin().AddPartitions(ctx, "a", 3))
		kit.Is(t, eng.Admin().AddPartitions(ctx, "a", 2), stream.ErrInvalidPartitions)

		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 2, Value: []byte("1")}))(t)
		kit.Eq(t, "second poll", rig.Poll(t, c, 10), rig.Numbers(1, 2))
		eng = g.Reopen()
		kit.Eq(t, "partitions", kit.Must(eng.Admin().Topics(ctx, "a"))(t)[0].Partitions, 3)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0), rig.TP("a", 1), rig.TP("a", 2))), rig.Numbers(0, 2))
	})
}

// A recreated topic inherits nothing from the deleted one.
func TestDeletedTopicLeavesNothing(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 2)
		old := kit.Must(eng.Admin().Topics(ctx))(t)[0]
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		for i := range 5 {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: int64(i + 1)}))(t)
		}
		kit.Eq(t, "polled", len(rig.Poll(t, c, 3)), 3)
		kit.Check(t, c.Commit(ctx))

		kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
		kit.Is(t, eng.Admin().DeleteTopic(ctx, "a"), stream.ErrUnknownTopic)
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrUnknownTopic)
		_, err = eng.Admin().EndOffsets(ctx, rig.TP("a", 0))
		kit.Is(t, err, stream.ErrUnknownTopic)
		for _, i := range kit.Must(g.FS.List(g.Dir + "/topics"))(t) {
			if !vfs.IsRemoved(i.Name) { // on Windows, until the consumer lets go of it
				t.Fatalf("left on the disk: %v", i)
			}
		}

		rig.Create(t, eng, "a", 1)
		again := func(eng *stream.Engine) {
			t.Helper()
			info := kit.Must(eng.Admin().Topics(ctx))(t)[0]
			if info.ID == old.ID || info.Partitions != 1 {
				t.Fatalf("%v after %v", info, old)
			}
			kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
			kit.Eq(t, "last sequence", kit.Must(p.LastSequence(ctx, rig.TP("a", 0)))(t), 0)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
			kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), -1)
		}
		again(eng)
		again(g.Reopen())
		// Producers created before the deletion continue with the new topic. The named producer's first record has offset
		// 0.
		p = rig.NewProducer(t, g.Eng, stream.ProducerConfig{Name: "n"})
		kit.Eq(t, "offset", kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: 1}))(t).Offset, 0)
	})
}

// Readers and writers get ErrUnknownTopic, including readers in the middle or at the end of the log.
func TestReaderOfADeletedTopicHearsOfIt(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		for _, read := range []int{0, 3, 5} {
			t.Run(strconv.Itoa(read), func(t *testing.T) {
				eng := g.Reopen()
				rig.Create(t, eng, "a", 1)
				for i := range 5 {
					rig.Fill(t, eng, rig.TP("a", 0), i, i+1)
				}
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
				kit.Check(t, c.Assign(rig.TP("a", 0)))
				if read > 0 {
					kit.Eq(t, "polled", rig.Poll(t, c, read), rig.Numbers(0, read))
				}
				kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
				rs, err := c.Poll(t.Context(), 10)
				if len(rs) != 0 || !errors.Is(err, stream.ErrUnknownTopic) {
					t.Fatalf("%v, %v", rig.Values(rs), err)
				}
			})
		}
	})
}

func TestProducerAndSubscriptionFollowATopicThatIsMadeAgain(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("old")}))(t)
		kit.Eq(t, "old", rig.Poll(t, c, 3), []string{"old"})
		kit.Check(t, c.Commit(ctx))
		kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
		kit.Eq(t, "between", rig.Poll(t, c, 3), []string{})
		kit.Eq(t, "assigned between", c.Assignment(), []stream.TopicPartition(nil))
		rig.Create(t, eng, "a", 1)
		kit.Eq(t, "offset", kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t).Offset, 0)
		kit.Eq(t, "new", rig.Poll(t, c, 3), []string{"new"})
	})
}

// The longest topic name leaves no room for a suffix in a file name.
func TestTopicWithTheLongestNameCanBeDeleted(t *testing.T) {
	for _, what := range []string{"empty", "with a record"} {
		t.Run(what, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				name := strings.Repeat("x", 249)
				rig.Create(t, eng, name, 1)
				if what != "empty" {
					rig.Fill(t, eng, rig.TP(name, 0), 0, 1)
				}
				if err := eng.Admin().DeleteTopic(t.Context(), name); err != nil {
					t.Errorf("delete: %v", err)
				}
				kit.Check(t, eng.Close())
				g.Eng = nil
				eng = g.Open()
				kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 0)
			})
		})
	}
}

func TestTopicsAreMadeByUseOnlyWithAutoCreate(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		ctx := t.Context()
		eng := g.Open()
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrUnknownTopic)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{})
		kit.Is(t, c.Assign(rig.TP("a", 0)), stream.ErrUnknownTopic)
		kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(ctx))(t)), 0)

		eng = g.Reopen(func(o *stream.Options) { o.AutoCreate = &stream.TopicConfig{Partitions: 2} })
		p = rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "produced"}))(t)
		_, err = p.ProduceSync(ctx, &stream.Record{Topic: "con"})
		kit.Is(t, err, stream.ErrInvalidTopic)
		c = rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"subscribed"}})
		kit.Eq(t, "assigned", len(c.Assignment()), 2)
		kit.Check(t, c.Assign(rig.TP("assigned", 1)))
		names := ""
		for _, i := range kit.Must(eng.Admin().Topics(ctx))(t) {
			names += i.Name + " "
			kit.Eq(t, "partitions", i.Partitions, 2)
		}
		kit.Eq(t, "names", names, "assigned produced subscribed ")
	})
}

// AlterTopic reports all invalid settings together and changes nothing, even after a reopen.
func TestAlterTopicReportsAllFaults(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		ctx, admin := t.Context(), g.Eng.Admin()
		g.Topic("a", stream.TopicConfig{Retention: time.Hour, Config: map[string]string{"min.compaction.lag.ms": "500"}})
		was := map[string]string{"retention.ms": "3600000", "segment.bytes": "1024", "min.compaction.lag.ms": "500"}
		kit.Eq(t, "config", g.ConfigOf("a"), was)
		bad := map[string]string{
			"retention.ms": "-2", "retention.bytes": "many", "cleanup.policy": "burn", "delete.retention.ms": "-1",
			"min.compaction.lag.ms": "1h",
			"max.compaction.lag.ms": "0", "min.cleanable.dirty.ratio": "1.1", "segment.bytes": "1", "segment.ms": "0",
			"retention.weeks": "1", "max.message.bytes": "",
		}
		err := admin.AlterTopic(ctx, "a", bad)
		kit.Is(t, err, stream.ErrInvalidConfig)
		for name := range bad {
			kit.Contains(t, err.Error(), name)
		}
		err = admin.AlterTopic(ctx, "a", map[string]string{
			"retention.bytes": "77", "nonsense": "1", "cleanup.policy": "compact,compact,wrong",
		})
		kit.Is(t, err, stream.ErrInvalidConfig)
		kit.Contains(t, err.Error(), "nonsense", "cleanup.policy")
		for _, v := range []string{"", "NaN", "Inf", "-0.1", "2"} {
			kit.Is(t, admin.AlterTopic(ctx, "a", map[string]string{"min.cleanable.dirty.ratio": v}), stream.ErrInvalidConfig)
		}
		kit.Is(t, admin.AlterTopic(ctx, "a", map[string]string{"cleanup.policy": ""}), stream.ErrInvalidConfig)
		// below the other
		kit.Is(t, admin.AlterTopic(ctx, "a", map[string]string{"max.compaction.lag.ms": "400"}), stream.ErrInvalidConfig)
		kit.Is(t, admin.AlterTopic(ctx, "missing", map[string]string{"retention.ms": "1"}), stream.ErrUnknownTopic)
		err = admin.AlterTopic(ctx, "a", map[string]string{"retention.ms": "5", "nonsense": "1"}, "retention.ms")
		kit.Is(t, err, stream.ErrInvalidConfig)
		kit.Contains(t, err.Error(), "retention.ms", "nonsense")
		kit.Eq(t, "config", g.ConfigOf("a"), was)
		g.Crash(true, 1)
		kit.Eq(t, "config", g.ConfigOf("a"), was)

		// Later changes to the caller's map have no effect.
		set := map[string]string{"retention.bytes": "77"}
		g.Alter("a", set)
		set["retention.bytes"] = "78"
		g.ConfigOf("a")["retention.bytes"] = "79"
		kit.Eq(t, "retention.bytes", g.ConfigOf("a")["retention.bytes"], "77")
	})
}

// All errors in a TopicConfig are reported together: invalid fields, invalid names and a field that is set twice. The
// longest Retention is valid.
func TestTopicConfigReportsAllFaults(t *testing.T) {
	c := stream.TopicConfig{
		RetentionBytes: -1, Retention: -time.Hour, DeleteRetention: -1, Cleanup: 9,
		Config: map[string]string{"retention.msx": "1", "max.compaction.lag.ms": "x"},
	}
	err := c.Validate()
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "RetentionBytes", "Retention", "DeleteRetention", "Cleanup", "retention.msx", "max.compaction.lag.ms")
	c = stream.TopicConfig{Retention: time.Hour, RetentionBytes: 5, DeleteRetention: time.Hour,
		Cleanup: stream.CleanupCompact,
		Config: map[string]string{
			"retention.ms": "1", "retention.bytes": "1", "delete.retention.ms": "1", "cleanup.policy": "delete",
		}}
	err = c.Validate()
	kit.Is(t, err, stream.ErrInvalidConfig)
	kit.Contains(t, err.Error(), "retention.ms", "retention.bytes", "delete.retention.ms", "cleanup.policy")
	for _, c := range []stream.TopicConfig{
		{Retention: time.Nanosecond, RetentionBytes: 1, DeleteRetention: 1, Cleanup: stream.CleanupCompactDelete},
		{Retention: 1<<63 - 1},
		{
			Config: map[string]string{
				"retention.ms": "9223372036854775807", "retention.bytes": "9223372036854775807",
				"cleanup.policy": "compact, delete", "min.cleanable.dirty.ratio": "1e-9",
			},
		},
	} {
		kit.Check(t, c.Validate())
	}
}

// Settings apply as soon as AlterTopic returns, to existing records too, and survive a reopen and a crash. Unset
// settings revert to their defaults.
func TestAlterTopicAtRunTime(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		a := rig.TP("a", 0)
		g.Topic("a", stream.TopicConfig{})
		g.Write(a, 100, time.Minute)
		g.Alter("a", map[string]string{"retention.bytes": "4000"})
		synctest.Wait()
		start := rig.StartOf(t, g.Eng, a)
		if start < 40 || start > 80 {
			t.Fatalf("the log starts at %d", start)
		}
		g.Alter("a", map[string]string{"retention.bytes": "-1", "retention.ms": "1800000"})
		synctest.Wait()
		now := rig.StartOf(t, g.Eng, a)
		if now < start || now < 60 || now > 72 {
			t.Fatalf("the log starts at %d, before at %d", now, start)
		}
		g.Crash(true, 5)
		kit.Eq(t, "config", g.ConfigOf("a"), map[string]string{
			"segment.bytes": "1024", "retention.bytes": "-1", "retention.ms": "1800000",
		})
		kit.Advance(15 * time.Minute)
		start, now = now, rig.StartOf(t, g.Eng, a)
		if now < start+10 {
			t.Fatalf("the log starts at %d, before at %d", now, start)
		}
		g.Alter("a", nil, "retention.ms", "retention.bytes", "max.message.bytes")
		kit.Eq(t, "config", g.ConfigOf("a"), map[string]string{"segment.bytes": "1024"})
		kit.Advance(1000 * time.Hour)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), now)
		g.Reopen()
		kit.Eq(t, "config", g.ConfigOf("a"), map[string]string{"segment.bytes": "1024"})
		kit.Advance(1000 * time.Hour)
		kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), now)
		// No new segment is needed once segment.bytes is raised or unset.
		g.Alter("a", map[string]string{"segment.bytes": "1000000"})
		g.Write(a, 1, 0) // the active segment is old enough to roll
		before := g.SegmentsOf(a)
		g.Write(a, 199, 0)
		kit.Eq(t, "segments", g.SegmentsOf(a), before)
		g.Alter("a", nil, "segment.bytes")
		g.Write(a, 200, 0)
		kit.Eq(t, "segments", g.SegmentsOf(a), before)
		kit.Eq(t, "end", g.Bounds(a)[1], 500)
	})
}

// AlterTopic returns an error and changes nothing while the metadata store fails. After recovery the settings are those
// in the store, also after a restart, and they wake the cleaner.
func TestAlterTopicWhileTheStoreFails(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpWrite, vfs.OpSync} {
		t.Run(kind.String(), func(t *testing.T) {
			rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
				a := rig.TP("a", 0)
				g.Topic("a", stream.TopicConfig{})
				g.Write(a, 100, time.Minute)
				was := maps.Clone(g.ConfigOf("a"))
				g.Sim().Inject(vfs.Failing(kind, "/meta/", errors.New("injected")))
				err := g.Eng.Admin().AlterTopic(t.Context(), "a", map[string]string{"retention.ms": "60000"})
				kit.Is(t, err, stream.ErrMetaFailed)
				kit.Eq(t, "config", g.ConfigOf("a"), was)
				kit.Advance(time.Minute)
				kit.Eq(t, "log start", rig.StartOf(t, g.Eng, a), 0)
				g.Sim().Inject(nil)
				kit.Advance(time.Hour)
				is := maps.Clone(g.ConfigOf("a"))
				if _, set := is["retention.ms"]; set && !errors.Is(err, stream.ErrOutcomeUnknown) {
					t.Errorf("the error was %v, and the settings are %v", err, is)
				}
				start := rig.StartOf(t, g.Eng, a)
				if _, set := is["retention.ms"]; set != (start > 0) {
					t.Errorf("the settings are %v, the log starts at %d", is, start)
				}
				g.Seen.Failed = nil
				g.Reopen()
				kit.Eq(t, "config", g.ConfigOf("a"), is)
				g.Alter("a", map[string]string{"retention.ms": "60000"})
				synctest.Wait()
				kit.Advance(2 * time.Minute)
				kit.Eq(t, "bounds", g.Bounds(a), [2]int64{100, 100})
			})
		})
	}
}

// A lookup by time finds the same record as a full scan, for any timestamps and any layout of batches and segments
// (A13).
func TestOffsetsForTimeIsWhatAScanFinds(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		r := kit.Rand(t)
		rounds := 12
		if !kit.Long() || g.Disk {
			rounds = 4
		}
		for round := range rounds {
			eng := g.Reopen()
			name := string(rune('a' + round))
			kit.Check(t, eng.Admin().CreateTopic(t.Context(), name, stream.TopicConfig{
				SegmentBytes: 1024 << r.IntN(5),
				Config:       map[string]string{"index.interval.bytes": []string{"0", "100", "1000", "4096"}[r.IntN(4)]},
			}))
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten, BatchSize: 1 + r.IntN(1000)})
			var stamps []int64
			at := int64(1000)
			for range 10 + r.IntN(40) {
				var rs []stream.Record
				for range 1 + r.IntN(20) {
					switch r.IntN(8) {
					case 0:
						at -= r.Int64N(500) // backwards
					case 1, 2, 3:
						at += r.Int64N(50)
					case 4:
						at = r.Int64N(2000)
					}
					at = max(at, 0)
					ms := at
					if r.IntN(60) == 0 {
						ms = math.MaxInt64 - r.Int64N(3) // far future
					}
					stamps = append(stamps, ms)
					rs = append(rs, stream.Record{Topic: name, Timestamp: time.UnixMilli(ms), Value: make([]byte, r.IntN(40))})
				}
				kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
			}
			ask := []int64{-1, 0, 1, math.MaxInt64 - 3, math.MaxInt64 - 1, math.MaxInt64}
			for range 150 {
				ask = append(ask, r.Int64N(3000), stamps[r.IntN(len(stamps))])
			}
			for pass := range 2 { // and with the indexes read from the disk
				for _, ms := range ask {
					want := int64(-1)
					for i, s := range stamps {
						if s >= ms {
							want = int64(i)
							break
						}
					}
					got := int64(-1)
					if o, ok := kit.Must(eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(ms), rig.TP(name, 0)))(t)[rig.TP(name,
						0)]; ok {
						got = o.Offset
					}
					if got != want {
						t.Fatalf("round %d, pass %d: time %d: offset %d, a scan finds %d of %d",
							round, pass, ms, got, want, len(stamps))
					}
				}
				eng = g.Reopen()
			}
		}
	})
}

func TestOffsetsForTimeLeavesOutPartitionsWithoutSuchARecord(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 3)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 1, Timestamp: time.UnixMilli(10)}))(t)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 2, Timestamp: time.UnixMilli(20)}))(t)
		all := []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1), rig.TP("a", 2)}
		at := func(ms int64) stream.Offsets {
			return kit.Must(eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(ms), all...))(t)
		}
		kit.Eq(t, "at 10", at(10), stream.Offsets{rig.TP("a", 1): {}, rig.TP("a", 2): {}})
		kit.Eq(t, "at 11", at(11), stream.Offsets{rig.TP("a", 2): {}})
		kit.Eq(t, "at 21", at(21), stream.Offsets{})
		_, err := eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(0), rig.TP("a", 3))
		kit.Is(t, err, stream.ErrUnknownTopic)
		kit.Eq(t, "starts", kit.Must(eng.Admin().StartOffsets(t.Context(), all...))(t)[rig.TP("a", 1)].Offset, 0)
		kit.Eq(t, "ends", kit.Must(eng.Admin().EndOffsets(t.Context(), all...))(t)[rig.TP("a", 1)].Offset, 1)
		kit.Eq(t, "end of an empty one", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
	})
}
