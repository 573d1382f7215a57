package state_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// card marks the keys and values that must not reach the log.
const card = "4111111111111111"

// quotingCodec writes the card, and quotes it when it cannot read it back.
type quotingCodec struct{ panics bool }

func (quotingCodec) Append(dst []byte, _ int8) ([]byte, error) { return append(dst, card...), nil }

func (c quotingCodec) Decode(src []byte) (int8, error) {
	n, err := strconv.ParseInt(string(src), 10, 8)
	if c.panics {
		panic(err)
	}
	return int8(n), err
}

// Each program runs into a line that is about the key of its one event, or about a value. The line says the rest.
func TestLogHasNoKeysOrValues(t *testing.T) {
	type program = func(p *state.Processor)
	handle := func(fn func(tx *state.Tx)) program {
		return func(p *state.Processor) {
			events.Handle(p, func(_ ctxType, tx *state.Tx, _ record) error {
				fn(tx)
				return tx.Err()
			})
		}
	}
	timer := state.Timer[string]{Name: "reminder"}
	onTimer := func(fn func(ctx ctxType, tx *state.Tx, due state.Due[string]) error) program {
		return func(p *state.Processor) {
			handle(func(tx *state.Tx) { timer.Set(tx, card, epoch.Add(time.Second), card) })(p)
			timer.Handle(p, fn)
		}
	}
	readBack := func(codec stream.Codec[int8]) program {
		return handle(func(tx *state.Tx) {
			table := state.Table[int8]{Name: "small", Codec: codec}
			table.Put(tx, card, 1)
			table.Get(tx, card)
		})
	}
	input := func(codec stream.Codec[int8]) program {
		return func(p *state.Processor) {
			state.Input[int8]{Topic: "numbers", Codec: codec}.Handle(p, func(ctxType, *state.Tx, state.Record[int8]) error { return nil })
		}
	}
	texts := state.Table[string]{Name: "texts"}
	minutes := state.Window[int64]{Name: "minutes", Size: time.Minute}

	for name, c := range map[string]struct {
		program program
		line    string
	}{
		"growing value": {handle(func(tx *state.Tx) {
			for n := range 8 {
				texts.Put(tx, card, strings.Repeat(card, 1000*n))
			}
		}), "keeps growing"},
		"large value": {handle(func(tx *state.Tx) { texts.Put(tx, card, strings.Repeat(card, state.MaxValue/10)) }), "state.MaxValue is"},
		"long key":    {handle(func(tx *state.Tx) { texts.Put(tx, strings.Repeat(card, state.MaxKey), "") }), "state.MaxKey is"},
		"not text":    {handle(func(tx *state.Tx) { texts.Put(tx, card, card+"\xff") }), "table texts"},
		"other type": {handle(func(tx *state.Tx) {
			sums.Put(tx, card, 4111111111111111)
			state.Table[int8]{Name: sums.Name}.Get(tx, card)
		}), "does not decode"},
		"codec of a table":    {readBack(quotingCodec{}), "does not decode"},
		"panic of that codec": {readBack(quotingCodec{panics: true}), "does not decode"},
		"JSON of an input":    {input(nil), "numbers-0 offset 0"},
		"codec of an input":   {input(quotingCodec{}), "numbers-0 offset 0"},
		"panic of an input":   {input(quotingCodec{panics: true}), "numbers-0 offset 0"},
		"stuck timer":         {onTimer(func(ctxType, *state.Tx, state.Due[string]) error { return errBroken }), "timer reminder"},
		"dead timer":          {onTimer(func(ctxType, *state.Tx, state.Due[string]) error { return stream.Reject(errBroken) }), "dead letter"},
		"waiting timer":       {onTimer(func(ctxType, *state.Tx, state.Due[string]) error { return stream.Snooze(time.Minute) }), "waits"},
		"panicking timer":     {onTimer(func(ctxType, *state.Tx, state.Due[string]) error { panic("broken") }), "has panicked"},
		"slow timer": {onTimer(func(ctx ctxType, _ *state.Tx, _ state.Due[string]) error {
			<-ctx.Done()
			return ctx.Err()
		}), "has not returned"},
		"late result": {func(p *state.Processor) {
			minutes.Handle(p, func(ctxType, *state.Tx, sum) error { return nil })
			onTimer(func(_ ctxType, tx *state.Tx, _ state.Due[string]) error {
				minutes.Add(tx, card, epoch.Add(-time.Hour), func(n *int64) { *n++ })
				return tx.Err()
			})(p)
		}, "window minutes"},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				r.send(card, 1)
				streamtest.ProduceRecords(r, r.eng, "numbers", stream.Record{Key: []byte(card), Value: []byte(card)})
				r.start(c.program)
				kit.Advance(5 * time.Minute)
				kit.Contains(r, r.log.String(), c.line)
				kit.Eq(r, "lines with the card", r.log.Count(card), 0)
			})
		})
	}
}

// The operator still learns the key on which a processor is stuck.
func TestExplainNamesTheKeyOfAStuckTimer(t *testing.T) {
	onEngine(t, func(r *rig) {
		timer := state.Timer[string]{Name: "reminder"}
		in := r.start(func(p *state.Processor) {
			summing(p)
			timer.Handle(p, func(ctxType, *state.Tx, state.Due[string]) error { return errBroken })
		})
		in.mustUpdate(func(tx *state.Tx) { timer.Set(tx, card, epoch.Add(time.Second), "") })
		r.send("a", 1)
		kit.Advance(5 * time.Minute)
		kit.Contains(r, fmt.Sprint(kit.Must(r.eng.Admin().Explain(r.Context(), "p"))(r)), `key "`+card+`"`)
	})
}
