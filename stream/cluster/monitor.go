package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Monitor measures the queues of a cluster from outside, even while no worker is running, which is what an autoscaler needs. It is
// never a candidate in the election of a keeper. It is a source for package prom, and is safe for concurrent use.
//
// A Monitor normally asks the keeper. While no instance on Kafka is the keeper, the client builds its own copy of the queue: it
// reads the queue's state and keeps reading the queue's topics, but does not write to them. That requires the right Read on those
// topics, and as much room in Options.CacheDir as a keeper needs. The client removes the copy when the queue has a keeper again, or
// ten minutes after the last call.
//
// Which of a queue's metrics you get depends on the process that you scrape:
//
//   - A program with an embedded engine, or the keeper, reports all metrics. On Kafka, the counters restart when another instance
//     becomes the keeper.
//   - A monitor reports the gauges.
//   - Any other instance that has opened the queue with a keeper reports the gauges, except runnel_queue_oldest_ready_seconds.
//   - A monitor of a plain Kafka share group reports runnel_queue_ready_records, which then counts all unfinished jobs,
//     runnel_queue_oldest_seconds and runnel_queue_clients.
//   - A member of a plain share group reports the same three gauges, and the metrics of the member's own attempts.
//
// A client of a cluster reports no metrics for topics, disks, syncs or the lag of consumer groups.
type Monitor struct {
	cluster internals.Cluster // nil if the client is none of this package
	queues  []string
}

// NewMonitor returns a monitor of the named queues. Without names, it monitors all queues that the client may see. client must come
// from Connect, and may be wrapped. Unless the client has Options.FullQueues, or has opened a queue with a keeper, the monitor sees only
// share groups. A monitor does not need to be closed.
func NewMonitor(client stream.Client, queues ...string) *Monitor {
	m := &Monitor{queues: slices.Clone(queues)}
	if !usercode.IsNil(client) {
		m.cluster = internals.ClusterOf(client)
	}
	return m
}

// monitorTimeout is half of Prometheus's default scrape_timeout.
const monitorTimeout = 5 * time.Second

// Metrics measures the queues, and returns within 5 s. It sets only the fields At, Queues and Err. WritePrometheus leaves out all that is
// not known.
//
//   - A queue with a keeper has QueueStats, OldestReady, Paused and Clients, but no counters.
//   - A share group has only Clients, Oldest and Ready. Ready counts all its unfinished jobs.
//
// A queue that cannot be measured in time has no entry, and Err says why. Err is also set if a queue's figures are too low, because
// its backlog is still being read.
func (m *Monitor) Metrics() stream.Metrics {
	metrics := stream.Metrics{At: time.Now(), Queues: map[string]stream.QueueMetrics{}}
	known := &backend.KnownMetrics{Client: knownByAll, Queues: map[string][]string{}}
	hidden.Of(&metrics).Known = known
	if m.cluster == nil {
		metrics.Err = fmt.Errorf("%w: a Monitor needs a client from Connect", kafka.ErrInvalidConfig)
		return metrics
	}

	ctx, cancel := context.WithTimeout(context.Background(), monitorTimeout)
	defer cancel()
	surveys, err := m.cluster.SurveyQueues(ctx, m.queues...)
	errs := []error{err}
	for _, s := range surveys {
		if s.Err != nil {
			errs = append(errs, fmt.Errorf("queue %q: %w", s.Name, s.Err))
			continue
		}
		if s.Pace != nil && s.Pace.Lagging != "" {
			errs = append(errs, fmt.Errorf("queue %q: %s", s.Name, s.Pace.Lagging))
		}
		metrics.Queues[s.Name], known.Queues[s.Name] = metricsOfSurvey(&s)
	}
	metrics.Err = errors.Join(errs...)
	return metrics
}

func metricsOfSurvey(s *internals.Survey) (q stream.QueueMetrics, known []string) {
	q = stream.QueueMetrics{QueueStats: s.Info.QueueStats, Paused: s.Info.Paused, Clients: len(s.Info.Clients)}
	if s.IsShareGroup {
		q.Clients = s.Info.Open
		return q, knownOfBacklog
	}
	q.OldestReady = s.Pace.OldestReady
	return q, slices.Concat(knownOfFullQueue, []string{"oldest_ready_seconds"})
}
