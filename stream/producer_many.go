package stream

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/broker"
)

// This file keeps a producer quick when it writes to many partitions. Their first appends run side by side, their batches begin with
// small buffers, and a wait for memory visits only those that have an open batch. The first two apply above broker.FewLogs
// partitions.

// manyPartitions is the producer's state for that.
type manyPartitions struct {
	used         atomic.Int64 // the number of partitionProducers
	smallBuffers sync.Pool    // *[]byte below BatchSize
	mu           struct {
		sync.Mutex
		// withOpenBatch has the partitions that have opened a batch since the last flushForMemory.
		withOpenBatch []*partitionProducer
	}
}

// needsPreparer reports whether the partition's next append is left to a preparer. A first append waits for several syncs, and the
// records for all other partitions would wait with it.
func (p *producer) needsPreparer(pp *partitionProducer) bool {
	return p.many.used.Load() > broker.FewLogs && !pp.p.IsPrepared()
}

// mayHandOver reports whether a call of Produce may leave the partition's full batches to a preparer. It may not if its caller can rely
// on finding them appended. That is so if its own record has filled a batch, or if a Linger keeps the senders away. pp.mu is held.
func (p *producer) mayHandOver(pp *partitionProducer) bool {
	a := pp.mu.acc
	return p.c.Linger == 0 && a.open != nil && !a.backingOff && p.needsPreparer(pp)
}

// prepareBuffered prepares those of some partitions that have buffered records, side by side, for a caller that is about to append them.
// It leaves out those that a preparer has.
func (p *producer) prepareBuffered(each func(visit func(*partitionProducer))) {
	if p.many.used.Load() <= broker.FewLogs {
		return
	}
	var unprepared []*broker.Partition
	each(func(pp *partitionProducer) {
		if pp.p.IsPrepared() {
			return
		}
		pp.mu.Lock()
		defer pp.mu.Unlock()
		if a := pp.mu.acc; a != nil && !a.idle() && !a.draining && !a.senderQueued && !a.backingOff {
			unprepared = append(unprepared, pp.p)
		}
	})
	p.e.b.Prepare(unprepared)
}

// onLingered is called by a partition's linger timer. The timers of many partitions can fire together, and each append needs an open
// file, so those queue for a sender.
func (p *producer) onLingered(pp *partitionProducer) {
	if p.many.used.Load() <= broker.FewLogs {
		p.sendLingered(pp)
		return
	}
	pp.mu.Lock()
	defer pp.mu.Unlock()
	p.queueForSender(pp) // wakeSender would forget that callers have kept filling batches during the timer's wait
}

// minSmallBuffer is the least size of a batch's buffer, in bytes.
const minSmallBuffer = 512

// firstBufferSize returns the bytes of memory for a new batch that needs at least need. That is BatchSize, unless a batch for each
// partition would take more than half of BufferMemory. Callers would then wait for memory all the time, and each batch would hold one
// record.
func (p *producer) firstBufferSize(need int) int {
	full := max(p.c.BatchSize, need)
	used := p.many.used.Load()
	if used <= broker.FewLogs {
		return full
	}
	share := max(p.pool.total/2/used, minSmallBuffer)
	share = 1 << (bits.Len64(uint64(share)) - 1) // a power of two, so that buffers stay reusable while partitions are added
	if share < int64(need) {
		return full
	}
	return int(min(share, int64(full)))
}

// takeSmallBuffer returns an empty buffer of size bytes.
func (m *manyPartitions) takeSmallBuffer(size int) *[]byte {
	if used, ok := m.smallBuffers.Get().(*[]byte); ok && cap(*used) == size {
		return used
	}
	fresh := make([]byte, 0, size)
	return &fresh
}

// growBatch moves a batch from a small buffer into one of BatchSize, and reports whether it did. It does so if a record of size bytes
// then fits, and if the memory is free. pp.mu is held.
func (p *producer) growBatch(b *producerBatch, size int) bool {
	if !b.small || b.b.Len()+size > b.grownBytes || !p.pool.tryAcquire(int64(p.c.BatchSize)-b.memory) {
		return false
	}
	small := b.buf
	b.memory = int64(p.c.BatchSize)
	p.takeBuffer(b)
	b.b.MoveTo(*b.buf)
	b.maxBytes = b.grownBytes
	p.many.smallBuffers.Put(small)
	return true
}

// noteOpenBatch lists the partition for flushForMemory. pp.mu is held.
func (p *producer) noteOpenBatch(pp *partitionProducer) {
	if pp.mu.acc.listed {
		return
	}
	pp.mu.acc.listed = true
	p.many.mu.Lock()
	defer p.many.mu.Unlock()
	p.many.mu.withOpenBatch = append(p.many.mu.withOpenBatch, pp)
}

// flushForMemory sends all open batches, because a caller needs their memory, or waits at a bound.
func (p *producer) flushForMemory() {
	p.callbacks.startNow()
	p.many.mu.Lock()
	listed := p.many.mu.withOpenBatch
	p.many.mu.withOpenBatch = nil
	p.many.mu.Unlock()
	for _, pp := range listed {
		pp.mu.Lock()
		a := pp.mu.acc
		a.listed = false
		if a.open != nil {
			a.due = true
			p.wakeSender(pp)
		}
		pp.mu.Unlock()
	}
}

// forgetTopic drops the partitions of a deleted topic.
func (m *manyPartitions) forgetTopic(topic *topicProducer) {
	for range topic.partitions.Load().used {
		m.used.Add(-1)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.withOpenBatch = slices.DeleteFunc(m.mu.withOpenBatch, func(pp *partitionProducer) bool { return pp.p.Topic() == topic.t })
}
