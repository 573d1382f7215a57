package engine_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const oldSegmentsWarning = "will keep old records"

// traffic is a steady flow of records with 100 keys.
type traffic struct {
	records      int // at a time
	every, lasts time.Duration
}

// send sends the traffic to each of the topics.
func (f traffic) send(t *testing.T, eng *stream.Engine, topics ...string) {
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Second})
	sent := 0
	for range f.lasts / f.every {
		for range f.records {
			key := []byte(strconv.Itoa(sent % 100))
			for _, topic := range topics {
				p.Produce(t.Context(), &stream.Record{Topic: topic, Key: key, Value: key}, nil)
			}
			sent++
		}
		kit.Check(t, p.Flush(t.Context()))
		time.Sleep(f.every)
	}
}

// oldestAge returns the age of a topic's first record.
func oldestAge(t *testing.T, eng *stream.Engine, topic string) time.Duration {
	return time.Since(rig.ReadAll(t, eng, rig.TP(topic, 0))[0].Timestamp)
}

// A new topic keeps little more than its retention asks for, and a slow one gets no file for each record.
func TestSegmentsFollowRetention(t *testing.T) {
	for _, c := range []struct {
		every, mostAge time.Duration
		mostFiles      int
	}{
		{time.Minute, 77 * time.Minute, 48},
		{10 * time.Minute, 110 * time.Minute, 72 / 5},
		{50 * time.Minute, 5 * time.Hour, 14 / 5},
	} {
		t.Run(c.every.String(), func(t *testing.T) {
			files := 0
			events := stream.Events{Expired: func(_ stream.TopicPartition, segments int, _, _ int64) { files += segments }}
			runLogged(t, stream.Options{Events: events}, func(t *testing.T, eng *stream.Engine, log *kit.Log) {
				kit.Check(t, eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Retention: time.Hour}))
				eng = streamtest.Restart(t, eng)
				traffic{records: 1, every: c.every, lasts: 12 * time.Hour}.send(t, eng, "t")
				if age := oldestAge(t, eng, "t"); age < time.Hour-c.every || age > c.mostAge {
					t.Errorf("the oldest record is %v old, want an hour to %v", age, c.mostAge)
				}
				kit.Eq(t, "warnings", log.Count(oldSegmentsWarning), 0)
			})
			if files > c.mostFiles {
				t.Errorf("%d files were removed, want at most %d", files, c.mostFiles)
			}
		})
	}
}

// A new compacted topic keeps little more than its keys, and a tombstone for DeleteRetention. A slow one stays in its file.
func TestSegmentsFollowCompaction(t *testing.T) {
	runLogged(t, stream.Options{CleanInterval: 5 * time.Minute}, func(t *testing.T, eng *stream.Engine, _ *kit.Log) {
		for _, topic := range []string{"busy", "slow"} {
			kit.Check(t, eng.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		}
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "busy", Key: []byte("deleted")}))(t)
		traffic{records: 500, every: 30 * time.Minute, lasts: 24 * time.Hour}.send(t, eng, "busy")
		kept := rig.ReadAll(t, eng, rig.TP("busy", 0))
		if len(kept) > 2000 {
			t.Errorf("%d records of 100 keys are left", len(kept))
		}
		kit.Eq(t, "the first key", string(kept[0].Key), "deleted")

		traffic{records: 1, every: 20 * time.Minute, lasts: 48 * time.Hour}.send(t, eng, "slow")
		kit.Eq(t, "records of the slow topic", len(rig.ReadAll(t, eng, rig.TP("slow", 0))), 144)
	})
}

// The age at which a segment is started adapts to a changed retention, and does not appear in the topic's settings.
func TestSegmentsFollowAChangedRetention(t *testing.T) {
	runLogged(t, stream.Options{}, func(t *testing.T, eng *stream.Engine, _ *kit.Log) {
		ctx, admin := t.Context(), eng.Admin()
		config := stream.TopicConfig{Retention: 365 * 24 * time.Hour}
		kit.Must(admin.EnsureTopic(ctx, "t", config))(t)
		config.Retention = time.Hour
		kit.Must(admin.EnsureTopic(ctx, "t", config))(t)
		shown := kit.Must(admin.Topics(ctx, "t"))(t)[0].Config
		kit.Eq(t, "settings", shown, map[string]string{"retention.ms": "3600000"})
		for _, same := range []stream.TopicConfig{config, {Config: shown}} {
			kit.Eq(t, "a repeated change", kit.Must(admin.EnsureTopic(ctx, "t", same))(t), stream.TopicChange{})
		}
		traffic{records: 1, every: 2 * time.Minute, lasts: 3 * time.Hour}.send(t, eng, "t")
		if age := oldestAge(t, eng, "t"); age > 80*time.Minute {
			t.Errorf("the oldest record is %v old", age)
		}
	})
}

// Existing topics, those with a segment.ms and those of queues keep their segments. Only the first kind gets a warning, and its advice
// works.
func TestSegmentsThatAreNotFitted(t *testing.T) {
	runLogged(t, stream.Options{}, func(t *testing.T, eng *stream.Engine, log *kit.Log) {
		ctx, admin := t.Context(), eng.Admin()
		hour := stream.TopicConfig{Retention: time.Hour}
		for topic, config := range map[string]stream.TopicConfig{
			"old": {}, "oldjobs": {}, "jobs": hour, "dead": hour, "_runnel_own": hour,
			"finished": {Retention: time.Hour, DeleteFinished: true},
			"chosen":   {Retention: time.Hour, Config: map[string]string{"segment.ms": "604800000"}},
		} {
			kit.Check(t, admin.CreateTopic(ctx, topic, config))
		}
		q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs", "oldjobs"}, DeadLetter: "dead"}))(t)
		kit.Check(t, q.Close(ctx))
		kit.Must(admin.EnsureTopic(ctx, "old", hour))(t)
		kit.Must(admin.EnsureTopic(ctx, "oldjobs", hour))(t)
		kit.Check(t, admin.AlterTopic(ctx, "old", map[string]string{"max.message.bytes": "2000"}))
		kit.Eq(t, "warnings", log.Count(oldSegmentsWarning), 1)
		kit.Contains(t, log.String(), "topic=old segment.ms=3600000")
		eng = streamtest.Restart(t, eng)
		kit.Eq(t, "warnings after a restart", log.Count(oldSegmentsWarning), 2)

		topics := []string{"old", "oldjobs", "jobs", "dead", "_runnel_own", "finished", "chosen"}
		flow := traffic{records: 1, every: 10 * time.Minute, lasts: 4 * time.Hour}
		flow.send(t, eng, topics...)
		for _, topic := range topics {
			kit.Eq(t, "records of "+topic, len(rig.ReadAll(t, eng, rig.TP(topic, 0))), 24)
		}

		kit.Check(t, eng.Admin().AlterTopic(ctx, "old", map[string]string{"segment.ms": "3600000"}))
		flow.send(t, eng, "old")
		if age := oldestAge(t, eng, "old"); age > 130*time.Minute {
			t.Errorf("after the advice, the oldest record is %v old", age)
		}
		kit.Eq(t, "warnings after the advice", log.Count(oldSegmentsWarning), 2)
	})
}
