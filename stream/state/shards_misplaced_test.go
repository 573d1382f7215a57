package state_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// sendBy sends an event of 1 for each of so many keys, with a partitioner.
func (r *rig) sendBy(partitioner stream.Partitioner, keys int) {
	p := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{Partitioner: partitioner}))(r)
	defer p.Close(r.Context())
	for i := range keys {
		r.sendTo(p, 0, eventRecord(fmt.Sprint("k", i), 1, time.Time{}))
	}
}

// The shards wait and name the client. With its partitioner they are exact, and from then on refuse any other until the keys have moved.
func TestShardsWithOtherPartitioner(t *testing.T) {
	kit.Slow(t)
	for name, partitioner := range map[string]stream.Partitioner{"librdkafka": stream.CRC32Partitioner(), "sarama": stream.FNV1aPartitioner()} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				r.config.MaxAttempts = 1
				r.config.Topic.Partitions = 12
				m := r.startShards(4, summing)
				r.sendBy(partitioner, 50)
				kit.Advance(time.Hour)
				kit.Contains(r, r.metrics().StuckErr.Error(), "its key belongs to shard", name)
				kit.Eq(r, "dead letters", r.metrics().Dead, 0)
				m.run.stop()

				r.config.Partitioner = partitioner
				m = r.startShards(4, summing)
				m.catchUp()
				m.wantEach(50, 1)
				m.run.stop()

				r.config.Partitioner = nil
				r.mustImport(r.export(), replace)
				kit.Says(r, r.startShards(4, summing).run.wait(), stream.ErrInvalidConfig, "--partitioner murmur2 --reset-clock")
				r.mustImport(r.export(), state.ImportOptions{Replace: true, ResetClock: true, ByKey: []string{sums.Name}})
				m = r.startShards(4, summing)
				r.sendMany(50, 50)
				m.catchUp()
				m.wantEach(50, 2)
			})
		})
	}
}

// The error suggests no partitioner that Run would then refuse.
func TestMisplacedRecordBesideAState(t *testing.T) {
	onEngine(t, func(r *rig) {
		m := r.startShards(4, summing)
		r.sendMany(50, 50)
		m.catchUp()
		r.sendBy(stream.CRC32Partitioner(), 50)
		kit.Advance(time.Hour)
		cause := r.metrics().StuckErr.Error()
		kit.Contains(r, cause, "another number of partitions")
		kit.Eq(r, "it suggests a partitioner", strings.Contains(cause, "Partitioner"), false)
	})
}

func TestMisplacedRecords(t *testing.T) {
	const wrongKey = "k1"
	value := []byte(`{}`)
	for name, c := range map[string]struct {
		input  state.Input[event]
		record stream.Record
		want   string
	}{
		"key":            {record: stream.Record{Key: []byte(wrongKey), Value: value}, want: "stuck: it is in shard"},
		"tombstone":      {record: stream.Record{Key: []byte(wrongKey)}, want: "stuck: it is in shard"},
		"no key":         {record: stream.Record{Value: value}, want: "stuck: it has no key"},
		"empty key":      {record: stream.Record{Key: []byte{}, Value: value}, want: "stuck: it has no key"},
		"garbage":        {record: stream.Record{Value: []byte("{")}, want: "dead: it does not decode"},
		"keyless":        {state.Input[event]{Keyless: true}, stream.Record{Value: value}, "handled"},
		"keyless, a key": {state.Input[event]{Keyless: true}, stream.Record{Key: []byte(wrongKey), Value: value}, "stuck"},
		"rejected":       {state.Input[event]{Misplaced: state.RejectMisplaced}, stream.Record{Key: []byte(wrongKey)}, "dead: it is in shard"},
		"unchecked":      {state.Input[event]{Misplaced: state.HandleMisplaced}, stream.Record{Key: []byte(wrongKey), Value: value}, "handled"},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				c.input.Topic = events.Topic
				m := r.startShards(2, func(p *state.Processor) { c.input.Handle(p, addToSum) })
				r.sendTo(nil, int32(1-slices.Index(m.All(), m.For(wrongKey))), c.record)
				kit.Advance(time.Second)

				got := "handled"
				if err := r.metrics().StuckErr; err != nil {
					got = "stuck: " + err.Error()
				}
				for _, dead := range r.read("p.dead") {
					got = "dead: " + errorHeader(dead, "message")
				}
				kit.Contains(r, got, c.want)
				kit.Eq(r, "the clock has moved", !r.metrics().Clock.IsZero(), got == "handled")
			})
		})
	}
}

// byFirstByte fails on most keys.
type byFirstByte struct{}

func (byFirstByte) Partition(r *stream.Record, _ int) int32 { return []int32{0, 1, 7}[r.Key[0]-'0'] }

func TestBrokenPartitionerStopsOnlyItsShard(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Partitioner = byFirstByte{}
		m := r.startShards(3, summing)
		for partition, key := range []string{"x", "1", "2"} {
			r.sendTo(nil, int32(partition), eventRecord(key, 1, time.Time{}))
		}
		kit.Advance(time.Second)
		kit.Says(r, r.metrics().Shards[0].StuckErr, stream.ErrInvalidConfig, "has panicked")
		kit.Eq(r, "the sum", kit.Must(m.sumOf("1"))(r), 1)
		kit.Says(r, r.metrics().Shards[2].StuckErr, stream.ErrInvalidConfig, "partition 7 of 3")
	})
}
