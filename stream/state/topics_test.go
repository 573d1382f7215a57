package state_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var prices = state.Lookup[int64]{Topic: "prices"}

func pricing(p *state.Processor) {
	prices.Follow(p)
	events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
		price, ok := prices.Get(tx, e.Key)
		out.Produce(tx, "", fmt.Sprint(price, ok))
		return nil
	})
}

func price(key, value string) stream.Record {
	r := stream.Record{Topic: "prices", Key: []byte(key)}
	if value != "" {
		r.Value = []byte(value)
	}
	return r
}

// Send needs no topic beforehand, and a handler gets keys, times, headers and tombstones, but nothing that was aborted.
func TestInput(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Topic.Partitions = 3
		var got []string
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, _ *state.Tx, e record) error {
				got = append(got, fmt.Sprint(e.Key, " ", e.Value.N, e.IsTombstone, e.Time.Equal(e.Timestamp), len(e.Headers)))
				return nil
			})
		})
		kit.Check(r, p.Wait(r.Context(), kit.Must(events.Send(r.Context(), p.Processor, "a", event{1, yesterday}))(r)))
		aborted := r.begin()
		r.sendTo(aborted, 2, eventRecord("aborted", 1, epoch))
		kit.Check(r, aborted.Abort(r.Context()))
		kit.Check(r, p.Wait(r.Context(), r.sendTo(nil, 2, stream.Record{Key: []byte("b"), Headers: []stream.Header{{Key: "h"}}})))
		kit.Eq(r, "records", got, []string{"a 1 false false 0", "b 0 true true 1"})
	})
}

// A partition that is added is read from its first record, whether the processor runs or not.
func TestAddedPartitions(t *testing.T) {
	everywhere(t, func(r *rig) {
		p := r.start(summing)
		r.send("a", 1)
		r.settle()
		kit.Check(r, r.eng.Admin().AddPartitions(r.Context(), "events", 2))
		kit.Check(r, p.Wait(r.Context(), r.sendTo(nil, 1, eventRecord("a", 2, epoch))))
		p.stop()
		kit.Check(r, r.eng.Admin().AddPartitions(r.Context(), "events", 3))
		receipt := r.sendTo(nil, 2, eventRecord("a", 4, epoch))
		p = r.start(summing)
		kit.Check(r, p.Wait(r.Context(), receipt))
		p.wantSums("a:7")
	})
}

// A lookup is loaded before the first input, and a handler sees each change that was committed before its record.
func TestLookup(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure("prices", stream.TopicConfig{Cleanup: stream.CleanupCompact, Partitions: 2})
		r.send("a", 0)
		many := make([]stream.Record, 12_000)
		for i := range many {
			many[i] = price("a", fmt.Sprint(i+1))
		}
		streamtest.ProduceRecords(r, r.eng, "prices", many...)
		p := r.start(pricing)
		r.settle()

		streamtest.ProduceRecords(r, r.eng, "prices", price("a", ""))
		r.send("a", 0)
		r.settle()
		open := r.begin()
		r.sendTo(open, 0, price("other", "1"))
		r.sendTo(nil, 0, price("b", "2"))
		r.send("b", 0)
		time.Sleep(time.Minute)
		kit.Eq(r, "holding", fmt.Sprint(r.metrics().Holding), "[prices-0]")
		kit.Check(r, open.Abort(r.Context()))
		r.settle()
		r.wantOut("12000 true", "0 false", "2 true")

		kit.Check(r, p.Wait(r.Context(), r.sendTo(nil, 1, price("c", "3"))))
		p.view(func(v *state.View) {
			kit.Eq(r, "prices", fmt.Sprint(maps.Collect(prices.Scan(v, state.Range{}))), "map[b:2 c:3]")
		})
	})
}

// A lookup that is missing or not followed is an error, and never an empty table.
func TestLookupMistakes(t *testing.T) {
	everywhere(t, func(r *rig) {
		kit.Says(r, r.start(pricing).wait(), stream.ErrUnknownTopic, "does not create the topic of a lookup")
		err := r.start(summing).update(func(tx *state.Tx) { prices.Get(tx, "a") })
		kit.Says(r, err, stream.ErrInvalidConfig, "call Follow")
	})
}

// A lookup whose topic is created again keeps none of the old keys.
func TestLookupCreatedAgain(t *testing.T) {
	onEngine(t, func(r *rig) {
		streamtest.ProduceRecords(r, r.eng, "prices", price("a", "1"), price("b", "1"))
		r.start(pricing)
		r.settle()
		kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), "prices"))
		streamtest.CreateTopic(r, r.eng, "prices", 1)
		r.send("a", 0)
		r.settle()
		streamtest.ProduceRecords(r, r.eng, "prices", price("b", "2"))
		r.send("b", 0)
		r.settle()
		r.wantOut("0 false", "2 true")
	})
}

type tagging struct{}

func (tagging) OnSend(r *stream.Record)                 { r.Value = append([]byte("tagged "), r.Value...) }
func (tagging) OnAcknowledgement(stream.Receipt, error) {}

// An interceptor sees the output, and cannot change the state.
func TestInterceptors(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Producer.Interceptors = []stream.ProducerInterceptor{tagging{}}
		p := r.start(summing)
		p.mustUpdate(func(tx *state.Tx) {
			sums.Put(tx, "a", 1)
			out.Produce(tx, "", "output")
		})
		p.stop()
		r.start(summing).wantSums("a:1")
		r.wantOut("tagged output")
	})
}

// fill gives each partition of the events so many records of about size bytes, which are spread over yesterday's first hour.
func (r *rig) fill(size int, counts ...int) {
	streamtest.CreateTopic(r, r.eng, "events", len(counts))
	producer := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(r)
	padding := []stream.Header{{Key: "padding", Value: make([]byte, size)}}
	for partition, count := range counts {
		for i := range count {
			e := eventRecord("a", 1, yesterday.Add(time.Hour*time.Duration(i)/time.Duration(count)))
			e.Topic = "events"
			e.Partition = int32(partition)
			e.Headers = padding
			producer.Produce(r.Context(), &e, nil)
		}
	}
	kit.Check(r, producer.Close(r.Context()))
}

// Backlogs stay merged by time behind a slow handler: a partition that waits for its turn does not count as held up.
func TestSlowHandlerKeepsTheOrder(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.fill(0, 2500, 6500, 2500)
		var last time.Time
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, _ *state.Tx, e record) error {
				if e.Time.Before(last.Truncate(time.Millisecond)) {
					return stream.Reject(fmt.Errorf("%v comes after %v", e.Time, last))
				}
				last = e.Time
				if e.Offset%1000 == 999 {
					time.Sleep(3 * time.Second)
				}
				return nil
			})
		})
		r.settle()
		kit.Eq(r, "records out of order", r.metrics().Dead, 0)
	})
}

// The records that wait for other partitions take bounded memory: behind one record of today, and with hundreds of backlogs.
func TestBacklogsTakeBoundedMemory(t *testing.T) {
	kit.LongOnly(t, "holds hundreds of megabytes")
	for _, counts := range [][]int{{200_000, 300_000, 400_000}, slices.Repeat([]int{1500}, 250)} {
		inBubble(t, false, func(r *rig) {
			r.fill(1000, counts...)
			streamtest.Produce(r, r.eng, "a-quiet-one", "{}")
			before := kit.LiveHeap()
			most := int64(0)
			handled := 0
			measure := func(ctxType, *state.Tx, record) error {
				if handled++; handled%50_000 == 1 {
					most = max(most, kit.LiveHeap()-before)
				}
				return nil
			}
			r.start(func(p *state.Processor) {
				state.Input[event]{Topic: "a-quiet-one"}.Handle(p, measure)
				events.Handle(p, measure)
			})
			r.settle()
			if most > 200<<20 {
				r.Fatalf("%d partitions have taken %d MiB", len(counts), most>>20)
			}
		})
	}
}

// Keys expire during a replay in which each record feeds an input.
func TestKeysExpireWithFeedback(t *testing.T) {
	onEngine(t, func(r *rig) {
		seen := state.Table[bool]{Name: "seen", Keep: time.Minute}
		r.fill(0, 400)
		isFirstKept := false
		r.start(func(p *state.Processor) {
			state.Input[event]{Topic: "again", Time: events.Time}.Handle(p, func(ctxType, *state.Tx, record) error { return nil })
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				time.Sleep(10 * time.Millisecond)
				seen.Put(tx, fmt.Sprint(e.Offset), true)
				_, isFirstKept = seen.Get(tx, "0")
				state.Output[event]{Topic: "again"}.Produce(tx, "", e.Value)
				return nil
			})
		})
		r.settle()
		kit.Eq(r, "the last record finds the first key", isFirstKept, false)
	})
}

func TestOutputWithATimeOrWithoutAValue(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.start(summing).mustUpdate(func(tx *state.Tx) {
			out.Tombstone(tx, "a", stream.Header{Key: "h"})
			out.ProduceAt(tx, "b", "", atMinute(5))
		})
		got := r.read(out.Topic)
		kit.Eq(r, "tombstone", fmt.Sprintf("%s %v %d", got[0].Key, got[0].Value == nil, len(got[0].Headers)), "a true 1")
		kit.Eq(r, "timestamp", got[1].Timestamp.UTC(), atMinute(5))
	})
}
