package engine_test

import (
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// runLogged is streamtest.Run with a logger whose output the test can read.
func runLogged(t *testing.T, o stream.Options, fn func(t *testing.T, eng *stream.Engine, log *kit.Log)) {
	var log kit.Log
	o.Logger = log.Logger()
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) { fn(t, eng, &log) }, streamtest.WithOptions(o))
}

// Frequent compactions do not keep old records from expiring.
func TestCompactionDoesNotStopRetention(t *testing.T) {
	const retention = 7 * time.Hour
	for name, maxLag := range map[string]time.Duration{"Compact": 0, "MaxCompactionLag": 30 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			runLogged(t, stream.Options{CleanInterval: 10 * time.Minute}, func(t *testing.T, eng *stream.Engine, _ *kit.Log) {
				ctx := t.Context()
				config := stream.TopicConfig{Cleanup: stream.CleanupCompactDelete, Retention: retention, MaxCompactionLag: maxLag}
				kit.Check(t, eng.Admin().CreateTopic(ctx, "t", config))
				p := rig.NewProducer(t, eng, stream.ProducerConfig{})
				for i := range 60 {
					kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Key: []byte(strconv.Itoa(i)), Value: []byte("v")}))(t)
					if maxLag == 0 {
						kit.Must(eng.Compact(ctx, "t"))(t)
					}
					time.Sleep(20 * time.Minute)
				}
				age := time.Since(rig.ReadAll(t, eng, rig.TP("t", 0))[0].Timestamp)
				if age < retention-20*time.Minute || age > retention+retention/10+time.Hour {
					t.Errorf("the oldest record is %v old, with a retention of %v", age, retention)
				}
			})
		})
	}
}

// A topic that is created with RetentionBytes stays near that size, also after a restart. One that gets it later keeps its segments.
func TestRetentionBytesSetsTheSegmentSize(t *testing.T) {
	runLogged(t, stream.Options{}, func(t *testing.T, eng *stream.Engine, log *kit.Log) {
		const limit = 4 << 20
		ctx := t.Context()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "new", stream.TopicConfig{RetentionBytes: limit}))
		rig.Create(t, eng, "old", 1)
		kit.Eq(t, "warnings at first", log.Count("will exceed retention.bytes"), 0)
		kit.Must(eng.Admin().EnsureTopic(ctx, "old", stream.TopicConfig{RetentionBytes: limit}))(t)
		kit.Contains(t, log.String(), "will exceed retention.bytes", "topic=old retention.bytes=4194304 segment.bytes=1073741824")
		eng = streamtest.Restart(t, eng)
		kit.Eq(t, "warnings after a restart", log.Count("will exceed retention.bytes"), 2)

		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		for range 32 {
			for _, topic := range []string{"new", "old"} {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: topic, Value: make([]byte, 250_000)}))(t)
			}
		}
		time.Sleep(time.Minute)
		kit.Eq(t, "records of the new topic", len(rig.ReadAll(t, eng, rig.TP("new", 0))), 20)
		kit.Eq(t, "records of the old one", len(rig.ReadAll(t, eng, rig.TP("old", 0))), 32)
		kit.Eq(t, "settings", kit.Must(eng.Admin().Topics(ctx, "new"))(t)[0].Config, map[string]string{"retention.bytes": fmt.Sprint(limit)})
	})
}

// The engine says how much it deletes that a user may have expected to stay.
func TestUnexpectedDeletionsAreLogged(t *testing.T) {
	runLogged(t, stream.Options{OffsetRetention: 3 * time.Hour}, func(t *testing.T, eng *stream.Engine, log *kit.Log) {
		ctx := t.Context()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Retention: time.Hour}))
		rig.Fill(t, eng, rig.TP("t", 0), 0, 10)
		kit.Check(t, eng.Admin().SetOffsets(ctx, "behind", stream.Offsets{rig.TP("t", 0): {Offset: 4}}))
		kit.Check(t, eng.Admin().SetOffsets(ctx, "done", stream.Offsets{rig.TP("t", 0): {Offset: 10}}))
		time.Sleep(2 * time.Hour)
		kit.Contains(t, log.String(), "that a group had not committed", "partition=t-0 group=behind offsets=6")
		kit.Eq(t, "groups with unread records", log.Count("had not committed"), 1)
		time.Sleep(2 * time.Hour)
		kit.Contains(t, log.String(), "committed offsets have expired", "group=behind partitions=1")

		kit.Check(t, eng.Admin().AlterTopic(ctx, "t", map[string]string{"cleanup.policy": "compact"}))
		kit.Contains(t, log.String(), "retention has no effect")

		rig.Create(t, eng, "keyless", 1)
		rig.Fill(t, eng, rig.TP("keyless", 0), 0, 7)
		kit.Check(t, eng.Admin().AlterTopic(ctx, "keyless", map[string]string{"cleanup.policy": "compact"}))
		kit.Must(eng.Compact(ctx, "keyless"))(t)
		kit.Contains(t, log.String(), "because they have no key", "partition=keyless-0 records=7")
	})
}

// What a consumer with Assign has held, and when a partition was added, outlast a restart.
func TestRestartKeepsWhatGroupsDependOn(t *testing.T) {
	runLogged(t, stream.Options{OffsetRetention: time.Hour}, func(t *testing.T, eng *stream.Engine, _ *kit.Log) {
		ctx := t.Context()
		rig.Create(t, eng, "t", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
		kit.Check(t, c.Assign(rig.TP("t", 0)))
		rig.Fill(t, eng, rig.TP("t", 0), 0, 2)
		kit.Eq(t, "records", rig.Poll(t, c, 10), rig.Numbers(0, 2))
		kit.Check(t, c.Commit(ctx))
		time.Sleep(5 * time.Hour)
		kit.Check(t, eng.Admin().AddPartitions(ctx, "t", 2))
		rig.Fill(t, eng, rig.TP("t", 1), 2, 4)

		eng = streamtest.Restart(t, eng)
		synctest.Wait()
		c = rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		kit.Eq(t, "the offset", rig.Committed(t, c, rig.TP("t", 0)), 2)
		kit.Eq(t, "records after the restart", rig.Poll(t, c, 10), rig.Numbers(2, 4))
	})
}
