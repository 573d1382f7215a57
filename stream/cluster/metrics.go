package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// metricsTimeout limits the requests of Metrics, so that a scrape succeeds during an outage.
const metricsTimeout = 2 * time.Second

// Metrics reports on the producers and queues that this client has opened. It does not count topics, partitions and syncs, which
// only the brokers know. WritePrometheus leaves out what the client does not know.
func (c *clusterClient) Metrics() stream.Metrics {
	ctx, cancel := context.WithTimeout(context.Background(), metricsTimeout)
	defer cancel()
	var requests sync.WaitGroup
	names := c.queuesToMeasure()
	errs := make([]error, len(names))
	for i, name := range names {
		requests.Go(func() { errs[i] = c.refreshQueueStats(ctx, name) })
	}

	processors := client.ProcessorMetrics[stream.ProcessorMetrics](ctx, &c.processors)

	requests.Wait()
	m := c.counters()
	m.Processors = processors
	m.Outboxes = c.outboxes.All()
	m.SkippedRecords = c.notices.Skipped()
	for name, p := range m.Producers {
		p.At = m.At
		m.Producers[name] = p
		m.AppendedBatches += p.Batches
		m.AppendedRecords += p.Records
		m.AppendedBytes += p.WrittenBytes
	}
	m.Err = errors.Join(errs...)

	known := &backend.KnownMetrics{Client: knownByClient, Queues: map[string][]string{}}
	hidden.Of(&m).Known = known
	for name := range m.Queues {
		i := slices.Index(names, name)
		known.Queues[name] = c.knownOfQueue(name, i >= 0 && errs[i] == nil)
	}
	if c.elected() != nil {
		for _, name := range c.elected().AddMetrics(&m) {
			delete(known.Queues, name)
		}
	}
	return m
}

// OutboxReports gives package internals access to the metrics of this client's outboxes.
func (a admin) OutboxReports() *client.Reports[stream.OutboxMetrics] { return &a.client.outboxes }

// Processors gives package internals access to this client's registry of processors.
func (a admin) Processors() *client.Processors { return &a.client.processors }

// knownOfQueue returns the names of the metrics that the client knows for a queue that another process runs. isMeasured says that
// the queue has just been described successfully.
func (c *clusterClient) knownOfQueue(name string, isMeasured bool) []string {
	switch isFull := !c.isShareQueue(name); {
	case isFull && isMeasured:
		return knownOfFullQueue
	case isFull:
		return nil
	case isMeasured:
		return slices.Concat(knownOfBacklog, knownOfHeldJobs, knownOfAttempts)
	}
	return knownOfAttempts
}

// isShareQueue reports whether the client has opened a queue as a share group. On Kafka, it may have queues with a keeper too.
func (c *clusterClient) isShareQueue(name string) bool {
	_, isShare := c.shareQueues.Load(name)
	return isShare
}

// queuesToMeasure returns the queues whose backlog Metrics reads. It leaves out the queues with a keeper that the client has closed,
// since the client might have to run such a queue to measure it.
func (c *clusterClient) queuesToMeasure() (names []string) {
	for name := range c.counters().Queues {
		if c.isShareQueue(name) {
			names = append(names, name)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range childrenOfType[*fullQueue](slices.Collect(maps.Keys(c.mu.open))) {
		names = append(names, q.name)
	}
	maps.DeleteFunc(c.mu.queues, func(name string, _ stream.QueueMetrics) bool { return !slices.Contains(names, name) })
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// refreshQueueStats reads a queue's backlog into c.mu.queues. After an error it keeps the previous figures, since zeros would look
// like an empty queue.
func (c *clusterClient) refreshQueueStats(ctx context.Context, name string) error {
	describe := c.admin().groupInfo
	if !c.isShareQueue(name) {
		describe = c.keeper.Load().DescribeQueue
	}
	g, err := describe(ctx, name)
	if err != nil && !errors.Is(err, kafka.ErrUnknownGroup) {
		c.options.Logger.Warn("cannot read the queue's backlog", "queue", kafka.Printable(name), "error", err)
		return fmt.Errorf("queue %q: %w", name, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.mu.queues[name]
	m.QueueStats = stream.QueueStats{}
	m.Clients = 0
	if g.Queue != nil {
		m.QueueStats = g.Queue.QueueStats
		m.Paused = g.Queue.Paused
		m.Clients = c.clientsOf(name, g.Queue)
	}
	c.mu.queues[name] = m
	return nil
}

// clientsOf returns QueueMetrics.Clients. The brokers only count the members of a share group.
func (c *clusterClient) clientsOf(name string, q *stream.QueueInfo) int {
	if c.isShareQueue(name) {
		return q.Open
	}
	return len(q.Clients)
}

// counters adds the counters of open producers and queues to those of closed ones. It sends no request.
func (c *clusterClient) counters() stream.Metrics {
	c.mu.Lock()
	m := stream.Metrics{At: time.Now(), Producers: maps.Clone(c.mu.producers), Queues: maps.Clone(c.mu.queues)}
	open := maps.Clone(c.mu.open)
	c.mu.Unlock()
	for ch := range open {
		countersOf(ch, true)(m)
	}
	return m
}

// countersOf reads a child's counters, and returns a function that adds them to the maps in sums. That function takes no lock.
func countersOf(ch child, open bool) (addTo func(sums stream.Metrics)) {
	switch ch := ch.(type) {
	case *producer:
		m := ch.Metrics()
		if !open {
			m.BufferBytes = 0
			m.BufferMemory = 0
		}
		return func(sums stream.Metrics) {
			sums.Producers[ch.config.Name] = addProducer(sums.Producers[ch.config.Name], m)
		}
	case *queue:
		ch.mu.Lock()
		defer ch.mu.Unlock()
		m := ch.mu.counts
		return func(sums stream.Metrics) { sums.Queues[ch.config.Group] = addQueue(sums.Queues[ch.config.Group], m) }
	}
	return func(stream.Metrics) {}
}

func addProducer(a, b stream.ProducerMetrics) stream.ProducerMetrics {
	return stream.ProducerMetrics{
		Records: a.Records + b.Records, Batches: a.Batches + b.Batches,
		Bytes: a.Bytes + b.Bytes, WrittenBytes: a.WrittenBytes + b.WrittenBytes,
		Failed: a.Failed + b.Failed, Retries: a.Retries + b.Retries,
		QueueTime: a.QueueTime + b.QueueTime, QueuedBatches: a.QueuedBatches + b.QueuedBatches,
		AckTime: a.AckTime + b.AckTime, AckedBatches: a.AckedBatches + b.AckedBatches,
		BufferBytes: a.BufferBytes + b.BufferBytes, BufferMemory: a.BufferMemory + b.BufferMemory,
		Waits: a.Waits + b.Waits, WaitTime: a.WaitTime + b.WaitTime,
	}
}

// addQueue sums the counters of a and b. It takes the backlog from a alone, since all Queue values of one name share a backlog.
func addQueue(a, b stream.QueueMetrics) stream.QueueMetrics {
	return stream.QueueMetrics{
		QueueStats: a.QueueStats, Clients: a.Clients, Delivered: a.Delivered + b.Delivered, Accepted: a.Accepted + b.Accepted,
		Released: a.Released + b.Released, Expired: a.Expired + b.Expired, Died: a.Died + b.Died,
		Snoozed: a.Snoozed + b.Snoozed, Overruns: a.Overruns + b.Overruns,
		WaitTimes: a.WaitTimes.Plus(b.WaitTimes), RunTimes: a.RunTimes.Plus(b.RunTimes),
	}
}
