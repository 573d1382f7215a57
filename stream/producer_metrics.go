package stream

import "time"

func (p *producer) Metrics() ProducerMetrics {
	p.routing.Lock()
	m := p.past
	for _, rt := range p.buried {
		rt.count(&m)
	}
	p.routes.Range(func(_, v any) bool {
		v.(*topicProducer).count(&m)
		return true
	})
	p.routing.Unlock()
	m.At = time.Now()
	m.Failed += p.refused.Load()
	m.BufferMemory = p.memory.total
	p.memory.mu.Lock()
	defer p.memory.mu.Unlock()
	m.BufferBytes = p.memory.total - p.memory.mu.free
	m.Waits, m.WaitTime = p.memory.mu.blocked, p.memory.mu.blockedTime
	return m
}

// count adds what has gone to a topic.
func (rt *topicProducer) count(m *ProducerMetrics) {
	for _, ln := range *rt.lanes.Load() {
		ln.mu.Lock()
		m.add(ln.mu.counts.ProducerMetrics())
		ln.mu.Unlock()
	}
}

// laneCounts is what has gone to a partition. Its lane's lock guards it.
type laneCounts struct {
	records, batches, bytes, written, failed, retries int64
	queue, ack                                        time.Duration
	queued, acked                                     int64
}

func (c *laneCounts) ProducerMetrics() ProducerMetrics {
	return ProducerMetrics{
		Records: c.records, Batches: c.batches, Bytes: c.bytes, WrittenBytes: c.written, Failed: c.failed, Retries: c.retries,
		QueueTime: c.queue, AckTime: c.ack, QueuedBatches: c.queued, AckedBatches: c.acked,
	}
}

// appended counts a batch in the log.
func (c *laneCounts) appended(records, plain int, written int64) {
	c.batches++
	c.records += int64(records)
	c.bytes += int64(plain)
	c.written += written
}

// settled counts a batch that the log has taken.
func (c *laneCounts) settled(b *producerBatch) {
	c.queued++
	c.queue += b.handed.Sub(b.opened)
	if n := b.b.Count(); n > 0 {
		c.appended(n, b.b.Len(), b.written)
	}
}

// answered counts a batch that has its answer.
func (c *laneCounts) answered(b *producerBatch) {
	switch {
	case b.err != nil:
		c.failed += int64(len(b.plain))
		for i := range b.entries {
			if !b.entries[i].gone {
				c.failed++
			}
		}
	case b.upto > 0:
		c.acked++
		c.ack += time.Since(b.handed)
	}
}
