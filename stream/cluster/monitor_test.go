package cluster_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// reported returns the names of the metrics that have a sample, sorted.
func reported(m stream.Metrics) (names []string) {
	for _, f := range internals.FamiliesOf(m) {
		if len(f.Samples) > 0 {
			names = append(names, f.Name)
		}
	}
	slices.Sort(names)
	return names
}

// A monitor tells the backlog of a queue that has no worker, and nothing that it does not know.
func TestMonitor(t *testing.T) {
	check := func(t *testing.T, seeds []string, dial dialFunc) {
		ctx := t.Context()
		options := cluster.Options{Dial: dial, FullQueues: true, CacheDir: t.TempDir()}
		program := connect(t, seeds, options)
		kit.Check(t, program.Admin().CreateTopic(ctx, "watched", stream.TopicConfig{}))
		q := kit.Must(program.NewQueue(ctx, stream.QueueConfig{Group: "watched", Topics: []string{"watched"}}))(t)
		kit.Check(t, q.Close(ctx))
		due := time.Now().Add(time.Hour).Truncate(time.Second)
		p := kit.Must(program.NewProducer(ctx, stream.ProducerConfig{}))(t)
		kit.Must(p.ProduceAll(ctx, []stream.Record{
			{Topic: "watched", Timestamp: time.Now().Add(-time.Hour)}, {Topic: "watched", Headers: []stream.Header{stream.NotBefore(due)}},
		}, nil))(t)
		kit.Check(t, program.Close())

		client := connect(t, seeds, options)
		monitor := cluster.NewMonitor(client)
		var m stream.Metrics
		kit.Await(t, hang, "the queue is measured", func() bool { m = monitor.Metrics(); return m.Err == nil })
		s := m.Queues["watched"]
		kit.Eq(t, "ready and scheduled", []int64{s.Ready, s.Scheduled}, []int64{1, 1})
		kit.Eq(t, "times", []bool{s.OldestReady >= time.Hour, s.NextDue.Equal(due)}, []bool{true, true})
		kit.Eq(t, "metrics", reported(m), []string{
			"runnel_metrics_incomplete", "runnel_queue_clients", "runnel_queue_dead_records", "runnel_queue_held_records",
			"runnel_queue_in_work_records", "runnel_queue_next_due_seconds", "runnel_queue_oldest_ready_seconds",
			"runnel_queue_oldest_seconds", "runnel_queue_overrunning_records", "runnel_queue_paused", "runnel_queue_ready_records",
			"runnel_queue_scheduled_records", "runnel_queue_waiting_records", "runnel_queue_waiting_until_seconds",
		})
		// Kafka refuses this while the group has a member.
		kit.Check(t, connect(t, seeds, options).Admin().DeleteGroup(ctx, "watched"))
	}
	t.Run("wire", func(t *testing.T) {
		streamtest.Run(t, func(t *testing.T, _ *stream.Engine) {
			b := streamtest.Kafka(t)
			check(t, []string{b.Addr}, b.Dial)
		})
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) { check(t, kafka.Addrs, nil) })
}

// Of a share group, a monitor knows only the backlog, and a member also what it has done itself.
func TestMetricsOfAShareGroup(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 3)
		m := cluster.NewMonitor(q.c).Metrics()
		kit.Check(t, m.Err)
		kit.Eq(t, "ready", m.Queues["q"].Ready, 3)
		kit.Eq(t, "the monitor's", reported(m), []string{
			"runnel_metrics_incomplete", "runnel_queue_clients", "runnel_queue_oldest_seconds", "runnel_queue_ready_records",
		})

		own := reported(q.c.Metrics())
		for name, isKnown := range map[string]bool{
			"queue_ready_records": true, "queue_in_work_records": true, "queue_accepted_total": true, "log_append_records_total": true,
			"queue_run_duration_seconds": true, "queue_dead_records": false, "queue_oldest_ready_seconds": false,
			"queue_next_due_seconds": false, "queue_removed_total": false, "topics": false, "log_sync_duration_seconds": false,
		} {
			kit.Eq(t, name, slices.Contains(own, "runnel_"+name), isKnown)
		}
	})
}

func TestMonitorNeedsACluster(t *testing.T) {
	for _, client := range []stream.Client{nil, streamtest.New(t)} {
		kit.Eq(t, "refused", errors.Is(cluster.NewMonitor(client).Metrics().Err, stream.ErrInvalidConfig), true)
	}
}
