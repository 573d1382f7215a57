package round

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// StampSize is how many bytes at the start of each value the stamp replaces. A shorter value grows to this size.
const StampSize = 16

const keySize = 8

// A stamp is stored as two numbers of 64 bits. The first has the producer above the number.
type stamp struct {
	producer int   // within its topic
	number   int64 // from 0, for each producer
	due      time.Duration
}

const numberBits = 48

// unmeasured is the due time of a backlog's records, which is before any measurement.
const unmeasured time.Duration = -1

func (s stamp) writeTo(value []byte) {
	binary.LittleEndian.PutUint64(value, uint64(s.producer)<<numberBits|uint64(s.number))
	binary.LittleEndian.PutUint64(value[8:], uint64(s.due))
}

func stampOf(value []byte) (_ stamp, ok bool) {
	if len(value) < StampSize {
		return stamp{}, false
	}
	first := binary.LittleEndian.Uint64(value)
	due := time.Duration(binary.LittleEndian.Uint64(value[8:]))
	return stamp{producer: int(first >> numberBits), number: int64(first & (1<<numberBits - 1)), due: due}, true
}

// hash returns a number that differs for each record of a topic, and looks random. It is the finalizer of SplitMix64, which is a bijection.
func (s stamp) hash() uint64 {
	x := (uint64(s.producer)<<numberBits | uint64(s.number)) + 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// MeanSize returns the mean bytes of a record's key and value.
func MeanSize(w workload.Workload, values [][]byte) float64 {
	if w.Keys == workload.NoKeys {
		return MeanValue(values)
	}
	return MeanValue(values) + keySize
}

// MeanValue returns the mean bytes of a value, as it is sent.
func MeanValue(values [][]byte) float64 {
	sum := 0.0
	for _, value := range values {
		sum += float64(max(len(value), StampSize))
	}
	return sum / float64(len(values))
}

// BacklogRecords returns how many records are written before the readers start.
func BacklogRecords(w workload.Workload, values [][]byte) int64 {
	return int64(math.Ceil(float64(w.Backlog) / MeanValue(values)))
}

func largest(values [][]byte) (size int) {
	for _, value := range values {
		size = max(size, len(value))
	}
	return size
}

// A generator makes the records of one producer.
type generator struct {
	values    [][]byte
	nextValue int
	nextKey   func() uint64 // nil: no keys
	stamp     stamp         // of the next record
	record    stream.Record
}

// newGenerator returns the generator of a topic's producer. Its choices follow from seed, so all targets get the same keys.
func newGenerator(w workload.Workload, values [][]byte, topic string, producer int, seed uint64) generator {
	random := rand.New(rand.NewPCG(seed, 0))
	g := generator{values: values, nextValue: random.IntN(len(values)), stamp: stamp{producer: producer}}
	g.record.Topic = topic
	if w.HasJobIDs {
		g.record.Headers = []stream.Header{stream.JobID("")}
	}
	keys := uint64(w.KeyCount)
	switch w.Keys {
	case workload.NoKeys:
		return g
	case workload.KeysInTurn:
		turn := random.Uint64N(keys)
		g.nextKey = func() uint64 {
			if turn++; turn == keys {
				turn = 0
			}
			return turn
		}
	case workload.RandomKeys:
		g.nextKey = func() uint64 { return random.Uint64N(keys) }
	case workload.SkewedKeys:
		g.nextKey = rand.NewZipf(random, workload.ZipfExponent, 1, keys-1).Uint64
	}
	g.record.Key = make([]byte, keySize)
	return g
}

// next returns a record that is valid until the next call.
func (g *generator) next(due time.Duration) *stream.Record {
	value := append(g.record.Value[:0], g.values[g.nextValue]...)
	for len(value) < StampSize {
		value = append(value, 0)
	}
	if g.nextValue++; g.nextValue == len(g.values) {
		g.nextValue = 0
	}
	g.stamp.due = due
	g.stamp.writeTo(value)
	if g.record.Headers != nil { // like a UUID, an id has 32 digits and no order, which is the harder case for an index
		id := &g.record.Headers[0]
		id.Value = fmt.Appendf(id.Value[:0], "%016x%016x", g.stamp.hash(), g.stamp.number)
	}
	g.stamp.number++
	g.record.Value = value
	if g.nextKey != nil {
		binary.BigEndian.PutUint64(g.record.Key, g.nextKey())
	}
	return &g.record
}
