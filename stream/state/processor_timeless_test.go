package state_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// billed returns the sum of the windows that printWindow has printed.
func (r *rig) billed() (total int) {
	for _, line := range r.read(out.Topic) {
		total += kit.Must(strconv.Atoi(strings.Fields(string(line.Value))[2]))(r)
	}
	return total
}

func (in *instance) drain() {
	in.rig.Helper()
	ctx, cancel := context.WithTimeout(in.rig.Context(), time.Minute)
	defer cancel()
	kit.Check(in.rig, in.Drain(ctx))
}

// eachMinute returns an event of 1 for each of yesterday's first minutes.
func eachMinute(count int) (records []stream.Record) {
	for minute := range count {
		records = append(records, eventRecord(fmt.Sprint("k", minute%7), 1, atMinute(minute)))
	}
	return records
}

// P4: a tombstone or a record with a zero time does not spoil a backfill. Strict makes a dead letter of the latter.
func TestBackfillWithoutATime(t *testing.T) {
	everywhere(t, func(r *rig) {
		records := slices.Insert(eachMinute(1440), 161, stream.Record{Key: []byte("k1")}, eventRecord("k1", 1000, time.Time{}))
		streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
		r.start(windowing(hourly)).drain()
		kit.Eq(r, "billed", r.billed(), 2440)
		kit.Eq(r, "dead letters", len(r.read("p.dead")), 0)

		r.config.Name, r.config.Strict = "strict", true
		r.start(windowing(hourly)).drain()
		kit.Eq(r, "billed with Strict", r.billed()-2440, 1440)
		dead := r.read("strict.dead")
		kit.Eq(r, "dead letters with Strict", len(dead), 1)
		kit.Contains(r, errorHeader(dead[0], "message"), "Input.Time is zero")
	})
}

// Records that leave their time to the Timestamp move the clock until their partition has had one with a time. A restart and an import
// remember that.
func TestZeroTimeUntilThePartitionHasATime(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		handle := func(partition int32, key string, at time.Time, minute int) {
			e := eventRecord(key, 1, at)
			e.Timestamp = atMinute(minute)
			r.sendTo(nil, partition, e)
			p := r.start(listing(events))
			r.settle()
			p.stop()
		}
		handle(0, "first", time.Time{}, 1)
		handle(0, "second", time.Time{}, 2)
		handle(0, "timed", atMinute(3), 3)
		handle(0, "restarted", time.Time{}, 10)
		r.mustImport(r.export(), state.ImportOptions{Replace: true})
		handle(0, "imported", time.Time{}, 11)
		handle(1, "elsewhere", time.Time{}, 12)
		r.wantOut("first 00:01", "second 00:02", "timed 00:03", "restarted 00:03", "imported 00:03", "elsewhere 00:12")
	})
}

// Live records without a time do not keep a window open, although they do not move the clock.
func TestWindowClosesAmongZeroTimes(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.start(windowing(minutely))
		r.sendAt("a", 1, time.Now())
		for range 7 {
			kit.Advance(20 * time.Second)
			r.send("a", 1)
		}
		r.wantOut("a 00:00-00:01 3", "a 00:01-00:02 3")
	})
}

// listing prints the key of each record, with the clock.
func listing(inputs ...state.Input[event]) func(*state.Processor) {
	return func(p *state.Processor) {
		for _, input := range inputs {
			input.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				out.Produce(tx, "", e.Key+" "+clockTime(tx.Now())[:5])
				return nil
			})
		}
	}
}

// A tombstone goes by its Timestamp, but no later than the next event of its partition.
func TestOrderOfTombstones(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		r.sendTo(nil, 0, stream.Record{Key: []byte("stamped"), Timestamp: atMinute(2)})
		r.sendTo(nil, 0, stream.Record{Key: []byte("today")})
		r.sendTo(nil, 0, eventRecord("a", 1, atMinute(4)))
		r.sendTo(nil, 0, stream.Record{Key: []byte("last")})
		for _, minute := range []int{1, 3, 5} {
			r.sendTo(nil, 1, eventRecord("b", 1, atMinute(minute)))
		}
		r.start(listing(events))
		r.settle()
		r.wantOut("b 00:01", "stamped 00:01", "b 00:03", "today 00:03", "a 00:04", "b 00:05", "last 00:05")
	})
}

// The Timestamp of a tombstone does not cost the event behind it its place among records of equal time.
func TestTombstoneBeforeATie(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		r.sendTo(nil, 0, stream.Record{Key: []byte("today")})
		for partition, key := range []string{"a", "b"} {
			e := eventRecord(key, 1, atMinute(1))
			e.Timestamp = atMinute(1 + partition)
			r.sendTo(nil, int32(partition), e)
		}
		r.start(listing(events)).drain()
		r.wantOut("today "+clockTime(epoch)[:5], "a 00:01", "b 00:01")
	})
}

// More tombstones than fit into memory neither stop their partition, nor let the others pass the event behind them.
func TestManyTombstones(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		large := stream.Record{Key: []byte("gone"), Headers: []stream.Header{{Key: "padding", Value: make([]byte, 900_000)}}}
		for range 50 {
			r.sendTo(nil, 0, large)
		}
		r.sendTo(nil, 0, eventRecord("a", 1, atMinute(0)))
		r.sendTo(nil, 1, eventRecord("a", 2, atMinute(1)))
		r.sendTo(nil, 1, eventRecord("a", 4, atMinute(200)))
		r.start(windowing(hourly)).drain()
		kit.Eq(r, "billed", r.billed(), 7)
	})
}

// Records of one time go by their Timestamp and then by the calls of Handle.
func TestRecordsOfEqualTime(t *testing.T) {
	onEngine(t, func(r *rig) {
		signups, orders := events, events
		signups.Topic, orders.Topic = "signups", "orders"
		send := func(topic string, minute int) {
			streamtest.ProduceRecords(r, r.eng, topic, eventRecord(topic, 1, atMinute(minute)))
		}
		send("orders", 1)
		send("signups", 1)
		send("orders", 2)
		kit.Advance(time.Millisecond)
		send("signups", 2)
		r.start(listing(signups, orders))
		r.settle()
		r.wantOut("signups 00:01", "orders 00:01", "orders 00:02", "signups 00:02")
	})
}

// unstampedClient reads each record as if it had Kafka's "no timestamp", which only other clients can produce.
type unstampedClient struct{ stream.Client }

func (c unstampedClient) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	consumer, err := c.Client.NewConsumer(ctx, config)
	return unstampedConsumer{consumer}, err
}

type unstampedConsumer struct{ stream.Consumer }

func (c unstampedConsumer) Poll(ctx ctxType, limit int) ([]stream.Record, error) {
	records, err := c.Consumer.Poll(ctx, limit)
	for i := range records {
		records[i].Timestamp = time.UnixMilli(-1)
	}
	return records, err
}

// A record without a Timestamp counts by Input.Time. One that has neither leaves the clock alone, and Strict refuses it.
func TestRecordsWithoutTimestamp(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.client = unstampedClient{r.eng}
		streamtest.ProduceRecords(r, r.eng, events.Topic, eachMinute(70)...)
		r.start(windowing(hourly))
		r.settle()
		kit.Eq(r, "billed", r.billed(), 60)

		r.config.Name = "timeless"
		r.start(listing(state.Input[event]{Topic: events.Topic}))
		r.settle()
		kit.Eq(r, "handled", len(r.read(out.Topic))-7, 70)
		kit.Eq(r, "the clock has not begun", r.metrics().Clock.IsZero(), true)

		r.config.Name, r.config.Strict = "strict", true
		r.start(listing(state.Input[event]{Topic: events.Topic}))
		r.settle()
		kit.Eq(r, "dead letters", r.metrics().Dead, 70)
	})
}

// A test with fixed times gets each window at once, although three partitions stay empty.
func TestNoImportWait(t *testing.T) {
	for _, isSet := range []bool{false, true} {
		inBubble(t, false, func(r *rig) {
			r.config.NoImportWait = isSet
			r.config.Topic.Partitions = 4
			r.start(windowing(state.Window[int64]{Name: "minutes", Size: time.Minute, Grace: -1}))
			for minute := range 5 {
				r.sendAt("ann", 1, atMinute(minute))
				kit.Advance(200 * time.Millisecond)
			}
			kit.Eq(r, "all windows have closed", r.billed() == 4, isSet)
		})
	}
}

// Records that have only keys move the clock of an input without Time. Behind a value, even after a restart, a tombstone does not.
func TestInputOfMereKeysHasAClock(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Idle = -1
		counting := func(p *state.Processor) {
			state.Input[event]{Topic: events.Topic}.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				minutely.Add(tx, e.Key, e.Time, func(n *int64) { *n++ })
				return nil
			})
			minutely.Handle(p, printWindow)
		}
		sendAfterAMinute := func(value []byte) {
			kit.Advance(time.Minute)
			streamtest.ProduceRecords(r, r.eng, events.Topic, stream.Record{Key: []byte("a"), Value: value})
			r.settle()
		}
		p := r.start(counting)
		for range 3 {
			sendAfterAMinute(nil)
		}
		kit.Eq(r, "closed windows", len(r.read(out.Topic)), 2)

		sendAfterAMinute([]byte("{}"))
		p.stop()
		r.start(counting)
		sendAfterAMinute(nil)
		kit.Eq(r, "closed windows", len(r.read(out.Topic)), 3)
	})
}
