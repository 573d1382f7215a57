package state_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A processor waits for a full output for as long as it takes, and neither loses a record nor makes it a dead letter. An Update that
// writes there fails without an effect, and others succeed.
func TestFullOutput(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		r.ensure(out.Topic, stream.TopicConfig{})
		var calls atomic.Int64
		in := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, rec record) error {
				calls.Add(1)
				out.Produce(tx, rec.Key, fmt.Sprint(rec.Value.N))
				return addToSum(ctx, tx, rec)
			})
		})
		lift := streamtest.FillTopic(r, r.eng, out.Topic)
		together(6, func(i int) { // they may share a commit
			if i%2 == 0 {
				in.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "b", 1) })
				return
			}
			kit.Is(r, in.update(func(tx *state.Tx) {
				sums.Put(tx, "refused", 1)
				out.Produce(tx, "k", "refused")
			}), stream.ErrFull)
		})
		r.send("a", 1)
		r.send("a", 2)
		kit.Advance(10 * time.Minute)
		kit.Eq(r, "the handler has waited", calls.Load() <= 4, true)
		r.wantOut()
		kit.Contains(r, r.log.String(), "out-0 is full")
		in.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "b", 1) })

		lift()
		kit.Advance(time.Minute)
		r.wantOut("1", "2")
		in.wantSums("a:3 b:1")
	})
}

// A processor's own input and state are never full for it, and its commits make room for others (C7).
func TestProcessorWritesToItsFullInput(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{MaxBacklogBytes: 1})
		again := state.Output[event]{Topic: events.Topic}
		in := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, rec record) error {
				if rec.Value.N > 1 {
					again.Produce(tx, rec.Key, event{N: rec.Value.N - 1})
				}
				return addToSum(ctx, tx, rec)
			})
		})
		r.settle()
		defer streamtest.FillTopic(r, r.eng, stateTopic)()
		for range 3 {
			r.send("a", 4)
		}
		kit.Advance(time.Second)
		in.wantSums("a:30")
	})
}

// While the handlers wait for a full output, calls of Update go on that write elsewhere, and do not make the handlers run again and again.
func TestUpdatesBesideAFullOutput(t *testing.T) {
	kit.Slow(t)
	everywhere(t, func(r *rig) {
		r.ensure(out.Topic, stream.TopicConfig{})
		r.ensure("audit", stream.TopicConfig{})
		audit := state.Output[string]{Topic: "audit"}
		var calls atomic.Int64
		in := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, rec record) error {
				calls.Add(1)
				out.Produce(tx, rec.Key, fmt.Sprint(rec.Value.N))
				return nil
			})
		})
		lift := streamtest.FillTopic(r, r.eng, out.Topic)
		r.send("a", 1)
		began := time.Now()
		together(2, func(int) {
			for range 1000 {
				in.mustUpdate(func(tx *state.Tx) { audit.Produce(tx, "k", "seen") })
				time.Sleep(10 * time.Millisecond)
			}
		})
		if took := time.Since(began); calls.Load() > 3 || took > time.Minute {
			r.Errorf("the handler has run %d times, and the updates have taken %v", calls.Load(), took)
		}
		lift()
		kit.Advance(10 * time.Second)
		r.wantOut("1")
	})
}

// A processor's records pass the bound of their key in a queue, and count towards it.
func TestOutputAtAFullKey(t *testing.T) {
	inBubble(t, false, func(r *rig) {
		r.ensure(out.Topic, stream.TopicConfig{})
		kit.Must(r.eng.NewQueue(r.Context(), stream.QueueConfig{Group: "q", Topics: []string{out.Topic}, MaxOpenJobsPerKey: 1}))(r)
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, rec record) error {
				out.Produce(tx, rec.Key, fmt.Sprint(rec.Value.N))
				return nil
			})
		})
		for n := range int64(3) {
			r.send("a", n)
			kit.Advance(time.Second)
		}
		r.wantOut("0", "1", "2")
		p := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{FailWhenFull: true}))(r)
		_, err := p.ProduceSync(r.Context(), &stream.Record{Topic: out.Topic, Key: []byte("a")})
		kit.Says(r, err, stream.ErrFull, "MaxOpenJobsPerKey")
	})
}
