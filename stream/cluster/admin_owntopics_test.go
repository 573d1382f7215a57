package cluster_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	processorTopic = "_runnel_state.p"
	schedulerTopic = "_runnel_schedules.default"
	outboxTopic    = "_runnel_outbox"
	uncleanSetting = "unclean.leader.election.enable"
)

// topicPolicy is what a fake cluster refuses in the requests that create or change a topic.
type topicPolicy struct {
	code     *kerr.Error
	refuses  func(name, value string) bool
	isTerse  bool // a refusal does not name the setting
	isFrozen bool // the client lacks AlterConfigs
}

func (p topicPolicy) apply(k *kfake.Cluster) {
	judge := func(name string, value *string) (code int16, message *string) {
		if p.refuses == nil || value == nil || !p.refuses(name, *value) {
			return 0, nil
		}
		if p.isTerse {
			return p.code.Code, nil
		}
		return p.code.Code, &name
	}
	k.ControlKey(int16(kmsg.CreateTopics), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		topic := req.(*kmsg.CreateTopicsRequest).Topics[0]
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		for _, c := range topic.Configs {
			if code, message := judge(c.Name, c.Value); code != 0 {
				resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: topic.Topic, ErrorCode: code, ErrorMessage: message}}
			}
		}
		return resp, nil, resp.Topics != nil
	})
	k.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
		for _, c := range req.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].Configs {
			code, message := judge(c.Name, c.Value)
			if p.isFrozen {
				code = kerr.TopicAuthorizationFailed.Code
			}
			if code != 0 {
				resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{{ErrorCode: code, ErrorMessage: message}}
			}
		}
		return resp, nil, resp.Resources != nil
	})
}

// emptyDatabase is a driver of database/sql whose queries find the outbox's tables, and nothing in them. That is enough for a relay to
// create its topic, and then to write its first heartbeat.
type emptyDatabase struct {
	hasHeartbeat *atomic.Bool
	findsTables  bool // the statement asks for them, and has not been answered yet
}

func (d *emptyDatabase) Prepare(query string) (driver.Stmt, error) {
	if strings.HasPrefix(query, "INSERT") {
		d.hasHeartbeat.Store(true)
	}
	return &emptyDatabase{findsTables: strings.Contains(query, "sqlite_master")}, nil
}

func (d *emptyDatabase) Next(row []driver.Value) error {
	if !d.findsTables {
		return io.EOF
	}
	d.findsTables = false
	copy(row, []driver.Value{true, true})
	return nil
}

func (d *emptyDatabase) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d *emptyDatabase) Driver() driver.Driver                        { return nil }
func (d *emptyDatabase) Begin() (driver.Tx, error)                    { return nil, errors.ErrUnsupported }
func (d *emptyDatabase) Close() error                                 { return nil }
func (d *emptyDatabase) NumInput() int                                { return -1 }
func (d *emptyDatabase) Exec([]driver.Value) (driver.Result, error) {
	return driver.RowsAffected(0), nil
}
func (d *emptyDatabase) Query([]driver.Value) (driver.Rows, error) { return d, nil }
func (d *emptyDatabase) Columns() []string                         { return []string{"rows", "lease"} }

// whileRunning calls use while run runs, which must not end by itself.
func whileRunning(t *testing.T, run func(context.Context) error, use func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	defer func() {
		cancel()
		kit.Is(t, <-ended, context.Canceled)
	}()
	use()
}

// withProcessor runs a processor, which stores the key "k", and calls use.
func withProcessor(t *testing.T, c stream.Client, name string, logger *slog.Logger, use func(*state.Processor)) {
	p := kit.Must(state.New(c, state.Config{Name: name, Logger: logger}))(t)
	whileRunning(t, p.Run, func() {
		kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
			state.Table[int]{Name: "table"}.Put(tx, "k", 1)
			return nil
		}))
		use(p)
	})
}

// startFeatures starts and stops each feature that has a compacted topic of its own.
func startFeatures(t *testing.T, c stream.Client, logger *slog.Logger) {
	ctx := t.Context()
	kit.Check(t, kit.Must(cron.Open(ctx, c, cron.SchedulerConfig{Logger: logger}))(t).Close(ctx))
	kit.Check(t, newProducer(t, c, stream.ProducerConfig{Name: "n"}).Close(ctx))
	withProcessor(t, c, "p", logger, func(*state.Processor) {})

	var hasHeartbeat atomic.Bool
	db := sql.OpenDB(&emptyDatabase{hasHeartbeat: &hasHeartbeat})
	defer db.Close()
	box := outbox.New(db, outbox.Config{Dialect: outbox.SQLite, Logger: logger})
	whileRunning(t, func(ctx context.Context) error { return box.Run(ctx, c) }, func() {
		kit.Await(t, time.Minute, "the relay", func() bool {
			kit.Check(t, c.Metrics().Outboxes["runnel_outbox"].Err)
			return hasHeartbeat.Load()
		})
	})
}

func ownSettings(t *testing.T, c stream.Client, topic string) map[string]string {
	t.Helper()
	return kit.Must(c.Admin().Topics(t.Context(), topic))(t)[0].Config
}

// Each feature starts again on a cluster on which it has started once, and its topics have the settings that the policy allows.
func TestEachFeatureStartsTwiceUnderEachPolicy(t *testing.T) {
	kit.Sample(t, 3)
	isTooLow := func(name, value string) bool {
		n, _ := strconv.ParseInt(value, 10, 64)
		least, isLimited := map[string]int64{"segment.bytes": 50 << 20, "segment.ms": 14_400_000, "max.compaction.lag.ms": 604_800_000}[name]
		return isLimited && n < least
	}
	isUnclean := func(name, _ string) bool { return name == uncleanSetting }
	isTuning := func(name, _ string) bool {
		return strings.HasPrefix(name, "segment.") || strings.HasPrefix(name, "delete.") || strings.Contains(name, ".lag.") || name == uncleanSetting
	}
	for name, policy := range map[string]topicPolicy{
		"none":           {},
		"least values":   {code: kerr.PolicyViolation, refuses: isTooLow},
		"terse":          {code: kerr.PolicyViolation, refuses: isTooLow, isTerse: true},
		"elections":      {code: kerr.InvalidRequest, refuses: isUnclean, isTerse: true},
		"no tuning":      {code: kerr.InvalidConfig, refuses: isTuning},
		"no alterations": {code: kerr.PolicyViolation, refuses: isTooLow, isFrozen: true},
	} {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				policy.apply(k)
				ctx, logger := t.Context(), slog.New(slog.DiscardHandler)
				c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, FullQueues: true, CacheDir: t.TempDir()})
				compacted := []string{processorTopic, schedulerTopic, outboxTopic, sequenceStore.Topic}
				if !policy.isFrozen { // a move needs that right
					source := streamtest.New(t)
					topics := []string{"_runnel_state.moved", "_runnel_schedules.moved"}
					withProcessor(t, source, "moved", logger, func(*state.Processor) {})
					kit.Check(t, kit.Must(cron.Open(ctx, source, cron.SchedulerConfig{Name: "moved"}))(t).Close(ctx))
					for _, isLast := range []bool{false, true} {
						kit.Must(cluster.Move(ctx, source, c, cluster.MoveOptions{Topics: topics, Switch: isLast}))(t)
					}
					compacted = append(compacted, topics...)
				}

				create(t, c, "ticks", 1)
				ticking := cron.Config{Logger: logger, Jobs: []cron.Job{{Name: "tick", Schedule: "@every 1s", Topic: "ticks"}}}
				ticks := func() int64 { return kit.Must(c.Admin().EndOffsets(ctx, tp("ticks", 0)))(t)[tp("ticks", 0)].Offset }
				for range 2 {
					startFeatures(t, c, logger)
					kit.Check(t, kit.Must(job.Open(ctx, c, job.Config{Name: "q"}))(t).Close(ctx))
					before := ticks()
					whileRunning(t, func(ctx context.Context) error { return cron.Run(ctx, c, ticking) }, func() {
						time.Sleep(3500 * time.Millisecond)
						kit.Eq(t, "has ticked", ticks() > before, true)
					})
				}

				want := func(topic, name, value string) {
					if policy.refuses != nil && policy.refuses(name, value) {
						value = ""
					}
					kit.Eq(t, topic+" "+name, ownSettings(t, c, topic)[name], value)
				}
				for _, topic := range compacted {
					want(topic, "cleanup.policy", "compact")
					want(topic, uncleanSetting, "false")
					if topic != sequenceStore.Topic { // that one has the cluster's default
						want(topic, "delete.retention.ms", "86400000")
					}
				}
				want(processorTopic, "segment.bytes", "16777216")
				want(processorTopic, "max.compaction.lag.ms", "21600000")
			})
		})
	}
}

// A scheduler gives its settings to a topic that an operator has made without them, as far as the policy allows.
func TestSchedulerAdoptsItsTopic(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		topicPolicy{code: kerr.PolicyViolation, refuses: func(name, _ string) bool { return name == "segment.bytes" }}.apply(k)
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, schedulerTopic, 1)
		kit.Check(t, kit.Must(cron.Open(t.Context(), c, cron.SchedulerConfig{}))(t).Close(t.Context()))
		got := ownSettings(t, c, schedulerTopic)
		kit.Eq(t, "settings", []string{got["cleanup.policy"], got["delete.retention.ms"]}, []string{"compact", "86400000"})
	})
}

// On Kafka, the short retention of tombstones that release 6 has set is raised. Where that is not allowed, or an operator has chosen
// the value, the features run and warn.
func TestTombstonesOfExistingTopics(t *testing.T) {
	kit.Slow(t)
	released := map[string]string{processorTopic: "900000", outboxTopic: "60000"}
	chosen := map[string]string{processorTopic: "3600000", outboxTopic: "3600000", sequenceStore.Topic: "3600000"}
	long := map[string]string{processorTopic: "604800000", outboxTopic: "604800000", schedulerTopic: "604800000"}
	for name, c := range map[string]struct {
		before, after, defaults map[string]string
		isFrozen                bool
		warnings                int
	}{
		"raised":              {before: released, after: map[string]string{processorTopic: "86400000", outboxTopic: "86400000"}},
		"to the default":      {before: released, after: long, defaults: map[string]string{"delete.retention.ms": "604800000"}},
		"left to the cluster": {before: released, after: released, defaults: map[string]string{"delete.retention.ms": ""}, warnings: 2},
		"without the right":   {before: released, after: released, isFrozen: true, warnings: 2},
		"of a scheduler":      {before: map[string]string{schedulerTopic: "1000"}, isFrozen: true, warnings: 1},
		"chosen":              {before: chosen, after: chosen, warnings: 3},
		"longer":              {before: long, after: long},
	} {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				topicPolicy{isFrozen: c.isFrozen}.apply(k)
				operator := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
				for topic, millis := range c.before {
					config := stream.TopicConfig{Cleanup: stream.CleanupCompact, Config: map[string]string{"delete.retention.ms": millis}}
					kit.Check(t, operator.Admin().CreateTopic(t.Context(), topic, config))
				}
				var log kit.Log
				options := cluster.Options{Dial: dial, Logger: log.Logger(), TopicDefaults: c.defaults}
				startFeatures(t, connect(t, k.ListenAddrs(), options), log.Logger())
				for topic, millis := range c.after {
					kit.Eq(t, topic, ownSettings(t, operator, topic)["delete.retention.ms"], millis)
				}
				kit.Eq(t, log.String(), log.Count("raise delete.retention.ms"), c.warnings)
			})
		})
	}
}

// An engine has no replicas, so it drops tombstones soon, also as a server. A move to Kafka does not take that along.
func TestTombstonesBeforeAndAfterAMove(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		kept := func(c stream.Client) []string {
			return []string{ownSettings(t, c, processorTopic)["delete.retention.ms"], ownSettings(t, c, outboxTopic)["delete.retention.ms"]}
		}
		server := streamtest.Kafka(t)
		for _, c := range []stream.Client{connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial}), server.Engine} {
			startFeatures(t, c, slog.New(slog.DiscardHandler))
			kit.Eq(t, "at the source", kept(c), []string{"900000", "60000"})
		}
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		kit.Must(cluster.Move(t.Context(), server.Engine, c, cluster.MoveOptions{Switch: true}))(t)
		kit.Eq(t, "on Kafka", kept(c), []string{"86400000", "86400000"})
	})
}

// Kafka ends a segment only at a write, and compacts only those that have ended. So an idle processor writes there now and then,
// but not to a server.
func TestIdleProcessorLetsKafkaCompact(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		kit.LongOnly(t, "sends the heartbeats of 14 hours")
		writes := func(c stream.Client) (hasWritten bool) {
			end := func() int64 {
				return kit.Must(c.Admin().EndOffsets(t.Context(), tp(processorTopic, 0)))(t)[tp(processorTopic, 0)].Offset
			}
			withProcessor(t, c, "p", slog.New(slog.DiscardHandler), func(*state.Processor) {
				time.Sleep(time.Hour)
				before := end()
				time.Sleep(6 * time.Hour)
				hasWritten = end() > before
			})
			return hasWritten
		}
		kit.Eq(t, "on Kafka", writes(connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})), true)
		server := streamtest.Kafka(t)
		kit.Eq(t, "on a server", writes(connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial})), false)
	})
}

// The program's own deadline for compaction, or its wish for none, also holds for a state topic.
func TestCompactionLagInTopicDefaults(t *testing.T) {
	for _, lag := range []string{"60000", ""} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			var log kit.Log
			c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, TopicDefaults: map[string]string{"max.compaction.lag.ms": lag}})
			withProcessor(t, c, "p", log.Logger(), func(*state.Processor) {})
			kit.Eq(t, "the lag", ownSettings(t, c, processorTopic)["max.compaction.lag.ms"], lag)
			kit.Eq(t, "lines about it", log.Count("max.compaction.lag.ms"), 0)
		})
	}
}
