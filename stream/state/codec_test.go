package state_test

import (
	"encoding/json"
	"math/big"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// halfExported loses its sum in JSON.
type halfExported struct{ Count, sum int }

// Run refuses the types that it knows of, and each kind of write refuses the others.
func TestStrictRefusesLossyTypes(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Strict = true
		for _, codec := range []stream.Codec[halfExported]{nil, stream.JSONCodec[halfExported]()} {
			window := state.Window[halfExported]{Name: "w", Size: day, Codec: codec}
			timer := state.Timer[halfExported]{Name: "t", Codec: codec}
			join := state.Join[halfExported, halfExported]{Name: "j", Within: day, LeftCodec: codec}
			err := r.start(func(p *state.Processor) {
				window.Handle(p, nil)
				timer.Handle(p, func(ctxType, *state.Tx, state.Due[halfExported]) error { return nil })
				join.Handle(p, func(ctxType, *state.Tx, state.Joined[halfExported, halfExported]) error { return nil })
			}).wait()
			kit.Says(r, err, stream.ErrInvalidConfig, "field sum")
			kit.Contains(r, err.Error(), "window w", "timer t", "left side of join j", "right side of join j")

			p := r.start(summing)
			value := halfExported{1, 2}
			_, err = state.Input[halfExported]{Topic: events.Topic, Codec: codec}.Send(r.Context(), p.Processor, "", value)
			kit.Says(r, err, stream.ErrInvalidConfig, "field sum")
			for _, write := range []func(tx *state.Tx){
				func(tx *state.Tx) { state.Table[halfExported]{Name: "t", Codec: codec}.Put(tx, "", value) },
				func(tx *state.Tx) { state.Table[any]{Name: "t"}.Put(tx, "", value) },
				func(tx *state.Tx) { state.Output[halfExported]{Topic: "o", Codec: codec}.Produce(tx, "", value) },
				func(tx *state.Tx) { timer.Set(tx, "", tx.Now(), value) },
				func(tx *state.Tx) { window.Add(tx, "", tx.Now(), func(*halfExported) {}) },
			} {
				kit.Says(r, p.update(write), stream.ErrInvalidConfig, "field sum")
			}
			p.stop()
		}
	})
}

// Only the default encoding reaches the marshaler of a pointer, and a codec of the program's own is trusted.
func TestStrictKnowsEachCodec(t *testing.T) {
	type ownCodec struct{ stream.Codec[halfExported] }
	onEngine(t, func(r *rig) {
		r.config.Strict = true
		p := r.start(func(p *state.Processor) { state.Window[big.Int]{Name: "w", Size: day}.Handle(p, nil) })
		p.mustUpdate(func(tx *state.Tx) {
			state.Table[big.Int]{Name: "a"}.Put(tx, "", big.Int{})
			state.Table[any]{Name: "b", Codec: stream.JSONCodec[any]()}.Put(tx, "", nil)
			state.Table[halfExported]{Name: "c", Codec: ownCodec{stream.JSONCodec[halfExported]()}}.Put(tx, "", halfExported{})
		})
		byValue := state.Table[big.Int]{Name: "a", Codec: stream.JSONCodec[big.Int]()}
		kit.Says(r, p.update(func(tx *state.Tx) { byValue.Put(tx, "", big.Int{}) }), stream.ErrInvalidConfig, "use *big.Int")
	})
}

// A refused type is the program's fault, so its record waits for a better program.
func TestLossyTypeMakesNoDeadLetter(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Strict = true
		r.config.MaxAttempts = 1
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				state.Table[struct{ sum int }]{Name: "t"}.Put(tx, e.Key, struct{ sum int }{1})
				return stream.Reject(tx.Err())
			})
		})
		r.sendAt("a", 1, epoch)
		time.Sleep(time.Minute)
		kit.Contains(r, r.log.String(), "field sum")
		p.stop()
		p = r.start(summing)
		r.settle()
		p.wantSums("a:1")
	})
}

// Text that JSON would change makes a dead letter of its record.
func TestStrictRejectsTextThatIsNotUTF8(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Strict = true
		r.start(func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, e record) error {
				state.Output[map[string]int]{Topic: out.Topic}.Produce(tx, "", map[string]int{e.Key: 1})
				return nil
			})
		})
		for _, key := range []string{"\xff", "\ufffd", `\ufffd`} {
			r.sendAt(key, 1, epoch)
		}
		r.settle()
		r.wantOut("{\"\ufffd\":1}", `{"\\ufffd":1}`)
		kit.Contains(r, errorHeader(r.read("p.dead")[0], "message"), "output out", "not UTF-8")
	})
}

// Without Strict, values are written as JSON makes them, with one warning for each name and kind of loss.
func TestLossesWarnWithoutStrict(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) { state.Window[halfExported]{Name: "w", Size: day}.Handle(p, nil) })
		p.mustUpdate(func(tx *state.Tx) {
			for _, value := range []any{halfExported{1, 2}, halfExported{3, 4}, "a\xff", "b\xff"} {
				state.Output[any]{Topic: "any"}.Produce(tx, "", value)
			}
		})
		replaced := func(text string) string { return string(kit.Must(json.Marshal(text))(r)) } // JSON v2 does not escape U+FFFD
		streamtest.RequireValues(r, r.read("any"), `{"Count":1}`, `{"Count":3}`, replaced("a\xff"), replaced("b\xff"))
		kit.Eq(r, "warnings of fields", r.log.Count("field sum"), 2)
		kit.Eq(r, "warnings of text", r.log.Count("not UTF-8"), 1)
	})
}
