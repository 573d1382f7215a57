package prom_test

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/prom"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// snapshot is a Source that does not change.
type snapshot stream.Metrics

func (s snapshot) Metrics() stream.Metrics { return stream.Metrics(s) }

// oddNames has names that need escapes, and those that look like their escaped forms.
var oddNames = []string{
	"plain", "\xff", `"\xff"`, `"\"\\xff\""`, "\uFFFD", `a"b`, `a\"b`, "a\nb", `a\nb`, `"a\nb"`, "a\n\x00", "\x00", `} 1`,
	"\u202e", " ",
}

// busy returns the metrics of an engine that has a group, a queue and a producer for each odd name.
func busy(t *testing.T, eng *stream.Engine) stream.Metrics {
	ctx, to := t.Context(), stream.TopicPartition{Topic: "t"}
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: 1}))
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
	kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Headers: []stream.Header{{Key: stream.HeaderKind, Value: []byte("mail")}}}))(t)
	kit.Check(t, eng.Admin().SetOffsets(ctx, "\xfe", stream.Offsets{to: {}}))
	time.Sleep(1500 * time.Millisecond)
	q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
	kit.Check(t, q.Accept(ctx, kit.Must(q.Receive(ctx, 1))(t)...))

	m := eng.Metrics()
	kit.Check(t, m.Err)
	m.FreeBytes, m.CapacityBytes = 1<<40+1, 1<<41 // the simulated disk has no size
	m.Remote = &stream.RemoteMetrics{}
	for _, name := range oddNames {
		m.Groups[name] = m.Groups["\xfe"]
		m.Queues[name] = m.Queues["q"]
		m.JobKinds[name] = map[string]stream.KindMetrics{name: m.JobKinds["q"]["mail"]}
		m.Producers[name] = m.Producers[""]
	}
	return m
}

// gather returns the text that a registry serves for the collectors.
func gather(t *testing.T, collectors ...prometheus.Collector) []byte {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	for _, c := range collectors {
		kit.Check(t, registry.Register(c))
	}
	var text bytes.Buffer
	for _, family := range kit.Must(registry.Gather())(t) {
		kit.Must(expfmt.MetricFamilyToText(&text, family))(t)
	}
	return text.Bytes()
}

// parse has Prometheus's linter and parser check a text. It returns the samples, helps and types as sorted lines.
func parse(t *testing.T, text []byte) (lines []string) {
	t.Helper()
	for _, problem := range kit.Must(promlint.New(bytes.NewReader(text)).Lint())(t) {
		t.Errorf("%s: %s", problem.Metric, problem.Text)
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	for name, family := range kit.Must(parser.TextToMetricFamilies(bytes.NewReader(text)))(t) {
		lines = append(lines, fmt.Sprint("# ", name, " ", family.GetType(), " ", family.GetHelp()))
		for _, s := range kit.Must(expfmt.ExtractSamples(&expfmt.DecodeOptions{}, family))(t) {
			kit.Check(t, model.LabelSet(s.Metric).Validate())
			kit.Eq(t, "is a number", math.IsNaN(float64(s.Value)), false)
			lines = append(lines, fmt.Sprint(s.Metric, " ", s.Value))
		}
	}
	slices.Sort(lines)
	return lines
}

func requireLines(t *testing.T, lines []string, want ...string) {
	t.Helper()
	for _, line := range want {
		if !slices.Contains(lines, line) {
			t.Errorf("%s is missing", line)
		}
	}
}

// Prometheus's parser and linter accept the collector and WritePrometheus, and get the same from both. The registry
// would refuse two names that have become one.
func TestCollectorAgreesWithWritePrometheus(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		m := busy(t, eng)
		m.Outboxes = map[string]stream.OutboxMetrics{"shop": {At: m.At}} // a relay would need a database
		inputs := map[string]stream.InputMetrics{"t": {Newest: m.At}}
		m.Processors = map[string]stream.ProcessorMetrics{"meter": {Clock: m.At, Inputs: inputs, Shards: []stream.ProcessorMetrics{{Clock: m.At}}}}
		m.Forwarders = map[string]stream.ForwarderMetrics{"up": {}}
		m.Standby = new(stream.StandbyMetrics)
		m.SkippedRecords = map[string]int64{"billing": 3}
		for _, f := range internals.FamiliesOf(m) {
			kit.Eq(t, f.Name+" has samples", len(f.Samples) > 0, true)
		}
		var text bytes.Buffer
		kit.Check(t, m.WritePrometheus(&text))
		written := parse(t, text.Bytes())
		kit.Eq(t, "samples", parse(t, gather(t, prom.NewCollector(snapshot(m), nil))), written)
		requireLines(t, written,
			`runnel_group_lag_records{group="a\nb", topic="t"} 1`,
			`runnel_group_lag_seconds{group="\"\\xfe\"", topic="t"} 1.5`,
			`runnel_queue_wait_duration_seconds_bucket{le="1", queue="q"} 0`,
			`runnel_queue_wait_duration_seconds_bucket{le="2.5", queue="q"} 1`,
			`runnel_job_accepted_total{kind="mail", queue="q"} 1`,
			`runnel_job_run_duration_seconds_count{kind="a\nb", queue="a\nb"} 1`,
			`runnel_disk_free_bytes 1099511627777`)
	})
}

// Two engines share a registry, and one that is closed says so and shows no empty disk.
func TestTwoEnginesInOneRegistry(t *testing.T) {
	open, closed := streamtest.New(t), streamtest.New(t)
	kit.Check(t, closed.Close())
	lines := parse(t, gather(t,
		prom.NewCollector(open, prometheus.Labels{"engine": "open"}),
		prom.NewCollector(closed, prometheus.Labels{"engine": "closed"})))
	requireLines(t, lines, `runnel_metrics_incomplete{engine="open"} 0`, `runnel_metrics_incomplete{engine="closed"} 1`)
	kit.Eq(t, "has a disk", slices.Contains(lines, `runnel_disk_used_bytes{engine="closed"} 0`), false)
}

// A mistake in the arguments is an error of Register, and no panic in a scrape.
func TestRegisterRefusesBadArguments(t *testing.T) {
	for _, name := range []string{"le", "queue", "", "__reserved", "not\xffUTF-8"} {
		c := prom.NewCollector(snapshot{}, prometheus.Labels{name: "x"})
		kit.Eq(t, name+" is refused", prometheus.NewRegistry().Register(c) != nil, true)
	}
	kit.Eq(t, "nil is refused", prometheus.NewRegistry().Register(prom.NewCollector(nil, nil)) != nil, true)
}

// The manual lists every metric, and neither it nor the alert rules name one that does not exist.
func TestManualNamesTheMetrics(t *testing.T) {
	page := string(kit.Must(os.ReadFile("../../docs/operating/monitoring.md"))(t))
	page += string(kit.Must(os.ReadFile("../../docs/reference/metrics.md"))(t))
	rules := string(kit.Must(os.ReadFile("../../docs/operating/alerts.yml"))(t))
	exists := map[string]bool{}
	for _, f := range internals.FamiliesOf(stream.Metrics{}) {
		exists[f.Name] = true
		exists[f.Name+"_bucket"] = f.Kind == backend.MetricHistogram
		kit.Eq(t, f.Name+" is in the manual", strings.Contains(page, "`"+f.Name+"`"), true)
	}
	for _, name := range regexp.MustCompile(`runnel_\w+`).FindAllString(page+rules, -1) {
		kit.Eq(t, name+" exists", exists[name], true)
	}
	for _, alert := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(rules, -1) {
		kit.Eq(t, alert[1]+" is in the manual", strings.Contains(page, "`"+alert[1]+"`"), true)
	}
}

// Each figure of a kind has a series, also in a program that has a label kind of its own.
func TestKinds(t *testing.T) {
	m := snapshot{JobKinds: map[string]map[string]stream.KindMetrics{
		"q": {"mail": {Delivered: 9, Accepted: 4, Released: 3, Died: 2}},
	}}
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, prometheus.Labels{"kind": "worker"}))),
		`runnel_job_delivered_total{job_kind="mail", kind="worker", queue="q"} 9`,
		`runnel_job_accepted_total{job_kind="mail", kind="worker", queue="q"} 4`,
		`runnel_job_released_total{job_kind="mail", kind="worker", queue="q"} 3`,
		`runnel_job_died_total{job_kind="mail", kind="worker", queue="q"} 2`)
}

// Each figure of an outbox has a series, but the rows have none until they are counted.
func TestOutboxes(t *testing.T) {
	m := snapshot{Outboxes: map[string]stream.OutboxMetrics{
		"shop": {At: time.Now(), Pending: 2, Failed: 3, Oldest: 4 * time.Second, Leader: true, HasLease: true, Sent: 5, Repeated: 6},
		"down": {Err: stream.ErrTimeout},
	}}
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, nil))),
		`runnel_outbox_pending_rows{outbox="shop"} 2`, `runnel_outbox_failed_rows{outbox="shop"} 3`,
		`runnel_outbox_oldest_seconds{outbox="shop"} 4`, `runnel_outbox_sent_rows_total{outbox="shop"} 5`,
		`runnel_outbox_repeated_rows_total{outbox="shop"} 6`, `runnel_outbox_leader{outbox="shop"} 1`,
		`runnel_outbox_has_lease{outbox="shop"} 1`, `runnel_outbox_failing{outbox="shop"} 0`,
		`runnel_outbox_leader{outbox="down"} 0`, `runnel_outbox_has_lease{outbox="down"} 0`, `runnel_outbox_failing{outbox="down"} 1`)
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, prometheus.Labels{"outbox": "own"}))),
		`runnel_outbox_failing{job_outbox="down", outbox="own"} 1`)

	var text strings.Builder
	kit.Check(t, stream.Metrics(m).WritePrometheus(&text))
	kit.Eq(t, "an unknown figure has a series", strings.Contains(text.String(), `_rows{outbox="down"}`), false)
}

// Each figure of a forwarder has a series, also in a program that has a label of the same name.
func TestForwarders(t *testing.T) {
	m := snapshot{Forwarders: map[string]stream.ForwarderMetrics{
		"up": {Backlog: 2, Oldest: 3 * time.Second, Sent: 4, Dead: 5, Dropped: 6, Failing: true},
	}}
	lines := parse(t, gather(t, prom.NewCollector(m, nil)))
	for name, value := range map[string]string{
		"backlog_records": "2", "oldest_seconds": "3", "sent_records_total": "4", "dead_records": "5",
		"dropped_records_total": "6", "failing": "1", "blocked": "0",
	} {
		requireLines(t, lines, "runnel_forwarder_"+name+`{forwarder="up"} `+value)
	}
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, prometheus.Labels{"forwarder": "own"}))),
		`runnel_forwarder_failing{forwarder="own", job_forwarder="up"} 1`)
}

// Each figure of a processor has a series. An instance that has not loaded its state has none for it, since a counter that is 0 at each
// start would raise an alert.
func TestProcessors(t *testing.T) {
	now := time.Unix(1000, 0)
	m := snapshot{At: now, Processors: map[string]stream.ProcessorMetrics{
		"meter": {
			IsOwner: true, Lag: 2, Clock: time.UnixMilli(3500), Keys: 4, Late: 5, Dead: 6,
			Stuck: "events-0 offset 1", StuckSince: now.Add(-7 * time.Second),
			Holding: make([]stream.TopicPartition, 8), Unhandled: make([]string, 9),
		},
		"cold": {IsLoading: true, LoadLeft: 10, Lag: -1},
		"down": {Lag: -1, Err: stream.ErrCorrupt},
	}}
	var want []string
	for name, value := range map[string]string{
		"owner": "1", "lag_offsets": "2", "clock_seconds": "3.5", "keys": "4", "late_records_total": "5", "dead_letters_total": "6",
		"stuck": "1", "stuck_seconds": "7", "holding_partitions": "8", "unhandled_names": "9", "loading": "0", "failing": "0",
	} {
		want = append(want, "runnel_processor_"+name+`{processor="meter"} `+value)
	}
	want = append(want, `runnel_processor_loading{processor="cold"} 1`, `runnel_processor_load_left_offsets{processor="cold"} 10`,
		`runnel_processor_stuck_seconds{processor="cold"} 0`, `runnel_processor_failing{processor="down"} 1`)
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, nil))), want...)
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, prometheus.Labels{"processor": "arm"}))),
		`runnel_processor_failing{job_processor="down", processor="arm"} 1`)

	var text strings.Builder
	kit.Check(t, stream.Metrics(m).WritePrometheus(&text))
	for _, name := range []string{"lag_offsets", "clock_seconds", "keys", "late_records_total", "dead_letters_total"} {
		kit.Eq(t, "series of "+name, strings.Count(text.String(), "runnel_processor_"+name+"{"), 1)
	}
}

// An instance has series only for its own shards, and no sum that would jump when one of them moves.
func TestProcessorShards(t *testing.T) {
	awaited := make([]stream.TopicPartition, 1)
	own := stream.ProcessorMetrics{
		IsOwner: true, Lag: 2, Clock: time.UnixMilli(3500), Keys: 4, Late: 5, Dead: 6, Stuck: "a timer", Holding: awaited, Awaited: awaited,
	}
	m := snapshot{Processors: map[string]stream.ProcessorMetrics{
		"plain": own,
		"all":   {Dead: 12, Shards: []stream.ProcessorMetrics{own, own}},
		"some":  {Dead: 6, IsElsewhere: true, Shards: []stream.ProcessorMetrics{{IsElsewhere: true}, own}},
		"down":  {Dead: 6, Keys: 4, Err: stream.ErrCorrupt, Shards: []stream.ProcessorMetrics{{Err: stream.ErrCorrupt, Lag: -1}, own}},
	}}
	text := gather(t, prom.NewCollector(m, nil))
	want := []string{`runnel_processor_dead_letters_total{processor="all"} 12`, `runnel_processor_drained{processor="some"} 0`}
	for name, value := range map[string]string{
		"owner": "1", "stuck": "1", "waiting": "1", "lag_offsets": "2", "clock_seconds": "3.5", "keys": "4",
		"late_records_total": "5", "dead_letters_total": "6",
	} {
		want = append(want, "runnel_processor_shard_"+name+`{processor="some", shard="1"} `+value)
	}
	requireLines(t, parse(t, text), want...)
	for name, count := range map[string]int{"dead_letters_total": 2, "shard_dead_letters_total": 4, "shard_lag_offsets": 4, "shard_owner": 5} {
		kit.Eq(t, "series of "+name, bytes.Count(text, []byte("\nrunnel_processor_"+name+"{")), count)
	}
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, prometheus.Labels{"shard": "eu"}))),
		`runnel_processor_shard_keys{job_shard="1", processor="some", shard="eu"} 4`)
}

// An input has series once it has had an event. An awaited partition does not count as holding, and a drain puts no input behind.
func TestProcessorInputs(t *testing.T) {
	inputs := map[string]stream.InputMetrics{"events": {Newest: time.UnixMilli(3500), Behind: time.Minute, Slowest: 4}, "empty": {}}
	held := []stream.TopicPartition{{Partition: 0}, {Partition: 1}, {Partition: 2}}
	text := gather(t, prom.NewCollector(snapshot{Processors: map[string]stream.ProcessorMetrics{
		"live": {Inputs: inputs, Holding: held, Awaited: held[:2]},
		"done": {Inputs: inputs, IsDrained: true},
	}}, nil))
	requireLines(t, parse(t, text),
		`runnel_processor_holding_partitions{processor="live"} 1`, `runnel_processor_awaited_partitions{processor="live"} 2`,
		`runnel_processor_drained{processor="live"} 0`, `runnel_processor_drained{processor="done"} 1`,
		`runnel_processor_input_newest_seconds{processor="done", topic="events"} 3.5`,
		`runnel_processor_input_newest_seconds{processor="live", topic="events"} 3.5`,
		`runnel_processor_input_behind_seconds{processor="live", topic="events"} 60`,
		`runnel_processor_input_slowest_partition{processor="live", topic="events"} 4`)
	kit.Eq(t, "series of inputs", bytes.Count(text, []byte("\nrunnel_processor_input_")), 4)
}

// Each figure of the remote copy has a series, and an engine without a copy has none.
func TestRemoteCopy(t *testing.T) {
	m := snapshot{Remote: &stream.RemoteMetrics{
		Lag: 1500 * time.Millisecond, Err: stream.ErrStorage, Errors: 2,
		Creates: 3, Gets: 4, Lists: 5, Deletes: 6, SentBytes: 7, ReceivedBytes: 8, Damaged: 9, Standbys: 10, SilentStandbys: 11,
	}, Standby: &stream.StandbyMetrics{Lag: 12 * time.Second, Err: stream.ErrStorage}}
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, nil))),
		"runnel_remote_lag_seconds 1.5", "runnel_remote_failing 1", "runnel_remote_errors_total 2",
		"runnel_remote_create_requests_total 3", "runnel_remote_get_requests_total 4",
		"runnel_remote_list_requests_total 5", "runnel_remote_delete_requests_total 6",
		"runnel_remote_sent_bytes_total 7", "runnel_remote_received_bytes_total 8", "runnel_remote_damaged_objects_total 9",
		"runnel_remote_standbys 10", "runnel_remote_silent_standbys 11", "runnel_standby_lag_seconds 12", "runnel_standby_failing 1")
	m.Remote.Err = nil
	requireLines(t, parse(t, gather(t, prom.NewCollector(m, nil))), "runnel_remote_failing 0")

	without := gather(t, prom.NewCollector(snapshot{}, nil))
	kit.Eq(t, "series without a copy", bytes.Count(without, []byte("runnel_remote_")), 0)
}

// The series of the queues' alerts stay at 0 while jobs are suspended, and while a history grows and loses its records.
// A job that is woken waits for a worker only from then on.
func TestWorkflowsRaiseNoAlert(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, eng, "t", 1)
		for _, id := range []string{"done", "done", "signal", "timer"} {
			streamtest.ProduceRecords(t, eng, "t", stream.Record{Headers: []stream.Header{stream.JobID(id), stream.Replace(0)}})
		}
		q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}, KeepFinished: 100 * time.Hour}))(t)
		stop := streamtest.Go(t, func(ctx context.Context) error {
			return q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
				return map[string]error{"signal": stream.Suspend(time.Time{}), "timer": stream.Suspend(d.Now().Add(99 * time.Hour))}[d.ID]
			})
		})
		requireCalm := func(waitedSeconds string) {
			t.Helper()
			requireLines(t, parse(t, gather(t, prom.NewCollector(eng, nil))),
				`runnel_queue_oldest_ready_seconds{queue="q"} `+waitedSeconds, `runnel_queue_dead_records{queue="q"} 0`,
				`runnel_queue_overrunning_records{queue="q"} 0`, `runnel_queue_removed_total{queue="q"} 0`,
				`runnel_queue_suspended_total{queue="q"} 2`, `runnel_queue_replaced_total{queue="q"} 1`)
		}
		time.Sleep(72 * time.Hour)
		requireCalm("0")
		kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "t"}: 2}))
		time.Sleep(time.Hour)
		requireCalm("0")

		stop()
		kit.Check(t, eng.Jobs("q").Signal(ctx, "signal", "go", nil))
		time.Sleep(time.Minute)
		requireCalm("60")
	})
}
