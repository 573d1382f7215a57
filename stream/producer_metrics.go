package stream

import (
	"time"
)

func (p *producer) Metrics() ProducerMetrics {
	p.topicsMu.Lock()
	m := p.retiredMetrics
	for _, topic := range p.retired {
		topic.addMetrics(&m)
	}
	p.topics.Range(func(_, v any) bool {
		v.(*topicProducer).addMetrics(&m)
		return true
	})
	p.topicsMu.Unlock()
	m.At = time.Now()
	m.Failed += p.rejected.Load()
	m.BufferMemory = p.pool.total
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	m.BufferBytes = p.pool.total - p.pool.mu.free
	m.Waits, m.WaitTime = p.pool.mu.blocked, p.pool.mu.blockedTime
	return m
}

// addMetrics adds the topic's counters to m.
func (topic *topicProducer) addMetrics(m *ProducerMetrics) {
	for pp := range topic.partitions.Load().used {
		pp.mu.Lock()
		m.add(pp.mu.stats.ProducerMetrics())
		pp.mu.Unlock()
	}
}

// partitionStats holds the counters of a partitionProducer, whose lock guards it.
type partitionStats struct {
	records, batches, bytes, written, failed, retries int64
	queue, ack                                        time.Duration
	queued, acked                                     int64
}

func (c *partitionStats) ProducerMetrics() ProducerMetrics {
	return ProducerMetrics{
		Records: c.records, Batches: c.batches, Bytes: c.bytes, WrittenBytes: c.written, Failed: c.failed, Retries: c.retries,
		QueueTime: c.queue, AckTime: c.ack, QueuedBatches: c.queued, AckedBatches: c.acked,
	}
}

// countAppend counts one append to the log.
func (c *partitionStats) countAppend(records, plain int, written int64) {
	c.batches++
	c.records += int64(records)
	c.bytes += int64(plain)
	c.written += written
}

// countBatch counts the append and the queue time of a buffered batch.
func (c *partitionStats) countBatch(b *producerBatch) {
	c.queued++
	c.queue += b.appendedAt.Sub(b.opened)
	if n := b.b.Count(); n > 0 {
		c.countAppend(n, b.b.Len(), b.written)
	}
}

// countOutcome counts the failed records or the sync time of an acknowledged batch.
func (c *partitionStats) countOutcome(b *producerBatch) {
	switch {
	case b.err != nil:
		c.failed += int64(len(b.plain))
		for i := range b.entries {
			if !b.entries[i].dropped {
				c.failed++
			}
		}
	case b.upto > 0:
		c.acked++
		c.ack += time.Since(b.appendedAt)
	}
}
