package state_test

import (
	"fmt"
	"math/big"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// halfExported loses its sum in JSON.
type halfExported struct{ Count, sum int }

// Each kind of write refuses a value that would lose a field, and takes another value of the same type.
func TestValueThatLosesAFieldIsRefused(t *testing.T) {
	everywhere(t, func(r *rig) {
		for _, codec := range []stream.Codec[halfExported]{nil, stream.JSONCodec[halfExported]()} {
			window := state.Window[halfExported]{Name: "w", Size: day, Codec: codec}
			timer := state.Timer[halfExported]{Name: "t", Codec: codec}
			join := state.Join[halfExported, halfExported]{Name: "j", Within: day, LeftCodec: codec}
			input := state.Input[halfExported]{Topic: events.Topic, Codec: codec}
			var left state.JoinSide[halfExported]
			p := r.start(func(p *state.Processor) {
				summing(p)
				window.Handle(p, nil)
				left, _ = join.Handle(p, func(ctxType, *state.Tx, state.Joined[halfExported, halfExported]) error { return nil })
			})

			whole, lossy := halfExported{Count: 1}, halfExported{1, 2}
			kit.Must(input.Send(r.Context(), p.Processor, "", whole))(r)
			_, err := input.Send(r.Context(), p.Processor, "", lossy)
			kit.Says(r, err, stream.ErrInvalidRecord, "field sum")
			for _, write := range []func(tx *state.Tx, value halfExported){
				func(tx *state.Tx, v halfExported) { state.Table[halfExported]{Name: "t", Codec: codec}.Put(tx, "", v) },
				func(tx *state.Tx, v halfExported) { state.Table[any]{Name: "any"}.Put(tx, "", v) },
				func(tx *state.Tx, v halfExported) {
					state.Output[halfExported]{Topic: "o", Codec: codec}.Produce(tx, "", v)
				},
				func(tx *state.Tx, v halfExported) { timer.Set(tx, "", tx.Now(), v) },
				func(tx *state.Tx, v halfExported) { window.Add(tx, "", tx.Now(), func(in *halfExported) { *in = v }) },
				func(tx *state.Tx, v halfExported) { _ = left.Add(r.Context(), tx, "", tx.Now(), v) },
			} {
				p.mustUpdate(func(tx *state.Tx) { write(tx, whole) })
				kit.Says(r, p.update(func(tx *state.Tx) { write(tx, lossy) }), stream.ErrInvalidRecord, "field sum")
			}
			p.stop()
		}
	})
}

// lossyCodec stores only the count.
type lossyCodec struct{ stream.Codec[halfExported] }

func (c lossyCodec) Append(dst []byte, v halfExported) ([]byte, error) {
	return c.Codec.Append(dst, halfExported{Count: v.Count})
}

// Only the default encoding reaches the marshaler of a pointer, and a codec of the program's own is trusted.
func TestEachCodecIsJudgedAsItEncodes(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		one := *big.NewInt(1)
		p.mustUpdate(func(tx *state.Tx) {
			state.Table[big.Int]{Name: "a"}.Put(tx, "", one)
			state.Table[any]{Name: "b", Codec: stream.JSONCodec[any]()}.Put(tx, "", nil)
			state.Table[halfExported]{Name: "c", Codec: lossyCodec{stream.JSONCodec[halfExported]()}}.Put(tx, "", halfExported{1, 2})
		})
		byValue := state.Table[big.Int]{Name: "a", Codec: stream.JSONCodec[big.Int]()}
		kit.Says(r, p.update(func(tx *state.Tx) { byValue.Put(tx, "", one) }), stream.ErrInvalidRecord, "use *big.Int")
	})
}

// A dropped field is the program's fault, so its record waits for a better program.
func TestDroppedFieldMakesNoDeadLetter(t *testing.T) {
	onEngine(t, func(r *rig) {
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
func TestTextThatIsNotUTF8MakesADeadLetter(t *testing.T) {
	everywhere(t, func(r *rig) {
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

// An integer that a float64 would round passes an input and a table.
func TestLargeIntegerInAnInterfaceStaysExact(t *testing.T) {
	type loose = map[string]any
	const id = int64(1<<53 + 1)
	everywhere(t, func(r *rig) {
		input := state.Input[loose]{Topic: events.Topic}
		latest := state.Table[loose]{Name: "latest", Codec: stream.JSONCodec[loose]()}
		p := r.start(func(p *state.Processor) {
			input.Handle(p, func(_ ctxType, tx *state.Tx, e state.Record[loose]) error {
				latest.Put(tx, "", e.Value)
				return nil
			})
		})
		kit.Check(r, p.Wait(r.Context(), kit.Must(input.Send(r.Context(), p.Processor, "", loose{"id": id, "n": 1}))(r)))
		p.view(func(v *state.View) {
			got, _ := latest.Get(v, "")
			kit.Eq[any](r, "id", got["id"], id)
			kit.Eq[any](r, "n", got["n"], 1.0)
		})
	})
}

// oneWay has no decoder, and JSON reads its object as zero.
type oneWay struct{ cents int }

func (o oneWay) MarshalJSON() ([]byte, error) { return fmt.Appendf(nil, `{"cents":%d}`, o.cents), nil }

// A table would sum such values wrongly. An output may be for another program.
func TestOnlyAnOutputMayBeOneWay(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(summing)
		for _, codec := range []stream.Codec[oneWay]{nil, stream.JSONCodec[oneWay]()} {
			err := p.update(func(tx *state.Tx) { state.Table[oneWay]{Name: "t", Codec: codec}.Put(tx, "", oneWay{500}) })
			kit.Says(r, err, stream.ErrInvalidRecord, "in cents of")
			_, err = state.Input[oneWay]{Topic: events.Topic, Codec: codec}.Send(r.Context(), p.Processor, "", oneWay{500})
			kit.Says(r, err, stream.ErrInvalidRecord, "in cents of")
			p.mustUpdate(func(tx *state.Tx) { state.Output[oneWay]{Topic: out.Topic, Codec: codec}.Produce(tx, "", oneWay{500}) })
		}
		r.wantOut(`{"cents":500}`, `{"cents":500}`)
	})
}

// Neither of the two encoders escapes HTML.
func TestHTMLIsNotEscaped(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.start(summing).mustUpdate(func(tx *state.Tx) {
			state.Output[[]string]{Topic: out.Topic}.Produce(tx, "", []string{"<&>"})
			state.Output[[]any]{Topic: out.Topic}.Produce(tx, "", []any{"<&>"})
		})
		r.wantOut(`["<&>"]`, `["<&>"]`)
	})
}
