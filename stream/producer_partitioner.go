package stream

import (
	"hash/crc32"
	"hash/fnv"
	"math/rand/v2"
	"sync/atomic"
)

// Partitioner chooses the partition of a record. It is called by every goroutine that produces.
type Partitioner interface {
	// Partition returns a number from 0 up to partitions (exclusive). It must not change r.
	Partition(r *Record, partitions int) int32
}

// ManualPartitioner uses Record.Partition.
func ManualPartitioner() Partitioner { return manualPartitioner{} }

type manualPartitioner struct{}

func (manualPartitioner) Partition(r *Record, _ int) int32 { return r.Partition }

// KeyPartitioner is the default. A record with a key, even an empty one, goes to murmur2(key) modulo partitions, as in
// Kafka's Java client. Records without a key stick to one partition for about a batch and then move on, preferring
// partitions with a shorter backlog (KIP-794).
func KeyPartitioner() Partitioner {
	k := &keyPartitioner{}
	k.state.Store(rand.Uint64() << stickyBits)
	return k
}

type keyPartitioner struct{ stickyPartition }

func (k *keyPartitioner) Partition(r *Record, partitions int) int32 {
	if r.Key != nil {
		return int32((murmur2(r.Key) & 0x7fffffff) % uint32(partitions))
	}
	next := func(last uint64) uint64 { return last + 1 }
	return int32(k.pick(r, defaultBatchSize, next) % uint64(partitions))
}

// stickyPartition packs the current partition for keyless records (high bits) and the bytes sent to it (low bits).
type stickyPartition struct{ state atomic.Uint64 }

const stickyBits = 32

// pick returns the current partition and counts r against it. After full bytes, next chooses a new partition.
func (s *stickyPartition) pick(r *Record, full int, next func(last uint64) uint64) uint64 {
	n := uint64(min(len(r.Value)+1, full))
	for {
		old := s.state.Load()
		then := old + n
		if then&(1<<stickyBits-1) >= uint64(full) {
			then = next(old>>stickyBits) << stickyBits
		}
		if s.state.CompareAndSwap(old, then) {
			return old >> stickyBits
		}
	}
}

// chooseSticky returns the partition for a record without a key. It switches to the following partition, or to a random
// one if that has a shorter backlog. Two choices are enough to avoid slow partitions.
func (topic *topicProducer) chooseSticky(r *Record, full int, pps partitionSlots) int32 {
	n := uint64(len(pps))
	return int32(topic.sticky.pick(r, full, func(last uint64) uint64 {
		next, other := (last+1)%n, rand.Uint64N(n)
		if waitingIn(pps[other].Load()) < waitingIn(pps[next].Load()) {
			return other
		}
		return next
	}) % n)
}

// waitingIn returns partitionProducer.waiting, which is 0 for an unused partition.
func waitingIn(pp *partitionProducer) int32 {
	if pp == nil {
		return 0
	}
	return pp.waiting.Load()
}

// RoundRobinPartitioner gives each record to the next partition, with or without a key.
func RoundRobinPartitioner() Partitioner { return &roundRobinPartitioner{} }

type roundRobinPartitioner struct{ n atomic.Uint32 }

func (p *roundRobinPartitioner) Partition(_ *Record, partitions int) int32 {
	return int32((p.n.Add(1) - 1) % uint32(partitions))
}

// CRC32Partitioner places a key as librdkafka does by default (consistent_random), and so Confluent's clients for Go, Python and .NET.
// Records with no key or an empty one stick to a partition for about a batch.
func CRC32Partitioner() Partitioner { return &hashPartitioner{crc32.ChecksumIEEE, KeyPartitioner()} }

// FNV1aPartitioner places a key as sarama does by default (NewHashPartitioner). Records with no key or an empty one stick to a
// partition for about a batch.
func FNV1aPartitioner() Partitioner { return &hashPartitioner{absoluteFNV1a, KeyPartitioner()} }

type hashPartitioner struct {
	hash    func(key []byte) uint32
	keyless Partitioner
}

func (p *hashPartitioner) Partition(r *Record, partitions int) int32 {
	if len(r.Key) == 0 {
		return p.keyless.Partition(&Record{Value: r.Value}, partitions)
	}
	return int32(p.hash(r.Key) % uint32(partitions))
}

// absoluteFNV1a takes the hash for a signed number, and drops the sign.
func absoluteFNV1a(key []byte) uint32 {
	hash := fnv.New32a()
	_, _ = hash.Write(key) // it cannot fail
	signed := int64(int32(hash.Sum32()))
	return uint32(max(signed, -signed))
}

// murmur2 is the 32-bit MurmurHash2 with Kafka's seed, bit-equal to org.apache.kafka.common.utils.Utils.murmur2.
func murmur2(b []byte) uint32 {
	const (
		seed = 0x9747b28c
		m    = 0x5bd1e995
		r    = 24
	)
	h := uint32(seed) ^ uint32(len(b))
	for ; len(b) >= 4; b = b[4:] {
		k := uint32(b[0]) | uint32(b[1])<<8 | uint32(b[2])<<16 | uint32(b[3])<<24
		k *= m
		k ^= k >> r
		k *= m
		h = h*m ^ k
	}
	switch len(b) {
	case 3:
		h ^= uint32(b[2]) << 16
		fallthrough
	case 2:
		h ^= uint32(b[1]) << 8
		fallthrough
	case 1:
		h ^= uint32(b[0])
		h *= m
	}
	h ^= h >> 13
	h *= m
	return h ^ h>>15
}
