package cluster_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	defaultSegmentAge  = "604800000"
	oldSegmentsWarning = "will keep old records"
)

var keepsAnHour = stream.TopicConfig{Retention: time.Hour}

// agedCluster is a cluster whose topics' segment.ms a test looks at.
type agedCluster struct {
	stream.Client
	t     *testing.T
	seeds []string
	dial  dialFunc
	log   kit.Log
}

func connectAged(t *testing.T, seeds []string, dial dialFunc) *agedCluster {
	c := &agedCluster{t: t, seeds: seeds, dial: dial}
	c.Client = connect(t, seeds, cluster.Options{Dial: dial, Logger: c.log.Logger(), ShareGroups: true})
	return c
}

// hasAge checks the segment.ms that the brokers show for a topic.
func (c *agedCluster) hasAge(topic, want string) {
	c.t.Helper()
	kit.Eq(c.t, "segment.ms of "+topic, brokersSetting(c.t, c.seeds, c.dial, topic, "segment.ms"), want)
}

// ensure calls EnsureTopic, and reports whether that has changed the topic.
func (c *agedCluster) ensure(topic string, config stream.TopicConfig) bool {
	c.t.Helper()
	return kit.Must(c.Admin().EnsureTopic(c.t.Context(), topic, config))(c.t).Changed()
}

// onKafkas runs fn on fake brokers, and with -kafka on real ones.
func onKafkas(t *testing.T, fn func(t *testing.T, c *agedCluster)) {
	t.Run("kfake", func(t *testing.T) {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) { fn(t, connectAged(t, k.ListenAddrs(), dial)) })
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) { fn(t, connectAged(t, kafka.Addrs, nil)) })
}

// The segment.ms of a new topic follows its retention and compaction, and is not among its settings.
func TestSegmentAgeFollowsTheSettings(t *testing.T) {
	scenario := func(t *testing.T, c *agedCluster) {
		ctx := t.Context()
		c.ensure("aged", keepsAnHour)
		c.hasAge("aged", "3599999")
		shown := kit.Must(c.Admin().Topics(ctx, "aged"))(t)[0].Config
		kit.Eq(t, "settings", shown, map[string]string{"retention.ms": "3600000"})
		kit.Check(t, c.Admin().AlterTopic(ctx, "aged", shown, "segment.ms"))
		kit.Eq(t, "changed by the same settings", c.ensure("aged", keepsAnHour) || c.ensure("aged", stream.TopicConfig{Config: shown}), false)
		c.hasAge("aged", "3599999")

		c.ensure("aged", stream.TopicConfig{Retention: time.Second})
		c.hasAge("aged", "899999")
		kit.Check(t, c.Admin().AlterTopic(ctx, "aged", map[string]string{"cleanup.policy": "compact"}))
		c.hasAge("aged", "86399999")
		kit.Check(t, c.Admin().AlterTopic(ctx, "aged", nil, "cleanup.policy", "retention.ms"))
		c.hasAge("aged", defaultSegmentAge)

		c.ensure("chosen", keepsAnHour)
		c.ensure("chosen", stream.TopicConfig{Config: map[string]string{"segment.ms": "7200000"}})
		c.ensure("chosen", stream.TopicConfig{Retention: time.Minute})
		c.hasAge("chosen", "7200000")
		kit.Eq(t, "logged", c.log.String(), "")
	}
	onKafkas(t, scenario)
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			scenario(t, connectAged(t, []string{b.Addr}, b.Dial))
		})
	})
}

// An existing topic keeps its segment.ms, and each client warns once.
func TestSegmentAgeOfAnExistingTopic(t *testing.T) {
	onKafkas(t, func(t *testing.T, c *agedCluster) {
		c.ensure("existing", stream.TopicConfig{})
		c.ensure("existing", keepsAnHour)
		later := connectAged(t, c.seeds, c.dial)
		for _, c := range []*agedCluster{c, later} {
			for range 2 {
				kit.Eq(t, "changed", c.ensure("existing", keepsAnHour), false)
			}
			kit.Check(t, c.Close()) // which flushes the logger
			kit.Eq(t, "warnings", c.log.Count(oldSegmentsWarning), 1)
			kit.Contains(t, c.log.String(), "topic=existing segment.ms=3600000")
		}
		c.hasAge("existing", defaultSegmentAge)
	})
}

// The topics of a queue keep the default, also those that the program has created itself.
func TestSegmentAgeOfQueues(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		ctx, c := t.Context(), connectAged(t, k.ListenAddrs(), dial)
		c.ensure("plain", keepsAnHour)
		c.ensure("dead", keepsAnHour)
		full := connect(t, c.seeds, cluster.Options{Dial: dial, FullQueues: true, CacheDir: t.TempDir()})
		q := kit.Must(full.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"plain"}, DeadLetter: "dead"}))(t)
		early := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "early", Topics: []string{"late"}, MaxAttempts: 2}))(t)
		c.ensure("late", keepsAnHour)
		kit.Check(t, early.Close(ctx))
		kit.Check(t, q.Close(ctx))
		config := job.Config{Name: "typed", Topic: keepsAnHour, Queue: stream.QueueConfig{MaxAttempts: 2}}
		for range 2 {
			c := connectAged(t, c.seeds, dial)
			kit.Must(job.Open(ctx, c.Client, config))(t)
			kit.Check(t, c.Close())
			kit.Eq(t, "warnings", c.log.Count(oldSegmentsWarning), 0)
		}
		for _, topic := range []string{"plain", "dead", "typed", "late"} {
			c.hasAge(topic, defaultSegmentAge)
		}
	})
}

// A cluster's refusal of segment.ms is only logged, and leaves no value that suited an earlier retention.
func TestSegmentAgeThatIsRefused(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connectAged(t, k.ListenAddrs(), dial)
		c.ensure("earlier", keepsAnHour)
		k.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
			resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{{ErrorCode: kerr.PolicyViolation.Code}}
			change := req.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].Configs[0]
			return resp, nil, change.Name == "segment.ms" && change.Value != nil
		})
		c.ensure("new", keepsAnHour)
		c.ensure("new", keepsAnHour)
		c.ensure("earlier", stream.TopicConfig{Retention: 48 * time.Hour})
		synctest.Wait()
		c.hasAge("new", defaultSegmentAge)
		c.hasAge("earlier", defaultSegmentAge)
		kit.Eq(t, "warnings", []int{c.log.Count("cannot make segment.ms suit"), c.log.Count(oldSegmentsWarning)}, []int{2, 0})
	})
}

// A moved topic gets fitted segments at the switch if it had them on the engine. A second switch changes nothing.
func TestSegmentAgeAfterAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, e, b := t.Context(), streamtest.New(t), streamtest.Kafka(t)
		c := connectAged(t, []string{b.Addr}, b.Dial)
		kit.Check(t, e.Admin().CreateTopic(ctx, "new", keepsAnHour))
		create(t, e, "old", 1)
		kit.Must(e.Admin().EnsureTopic(ctx, "old", keepsAnHour))(t)
		kit.Must(cluster.Move(ctx, e, c.Client, cluster.MoveOptions{}))(t)
		c.hasAge("new", defaultSegmentAge)
		for range 2 {
			kit.Must(cluster.Move(ctx, e, c.Client, cluster.MoveOptions{Switch: true}))(t)
			c.hasAge("new", "3599999")
			c.hasAge("old", defaultSegmentAge)
			kit.Eq(t, "changed", c.ensure("new", keepsAnHour), false)
		}
	})
}
