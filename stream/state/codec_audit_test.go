package state_test

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// readAs stores JSON in a table, and reads it twice with another type.
func readAs[V any](stored string) func(in *instance) {
	return func(in *instance) {
		in.mustUpdate(func(tx *state.Tx) { state.Table[string]{Name: "t", Codec: stream.StringCodec()}.Put(tx, "k", stored) })
		in.view(func(v *state.View) { state.Table[V]{Name: "t"}.Get(v, "k") })
		in.mustUpdate(func(tx *state.Tx) { state.Table[V]{Name: "t"}.Get(tx, "k") })
	}
}

// unwritable is a type that its program only reads.
type unwritable int

func (unwritable) MarshalJSON() ([]byte, error) { panic("it is never written") }

// A value that loses data when it is decoded causes one warning, and no error.
func TestWarningOfDecodedValues(t *testing.T) {
	type account struct{ ID, CreditLimit int64 }
	type onlyRead struct {
		ID   any
		Part unwritable
	}
	const large = `{"ID":9007199254740993}`
	for name, c := range map[string]struct {
		read func(in *instance)
		want string
	}{
		"a field that the type lacks": {readAs[account](`{"ID":1,"Credit Limit":500}`), "Credit Limit"},
		"such a field deep down":      {readAs[[]account](`[{"Credit Limit":500}]`), "Credit Limit"},
		"such a field that is zero":   {readAs[account](`{"ID":1,"Credit Limit":0}`), ""},
		"a large id in a map":         {readAs[map[string]any](large), "changes a number"},
		"a large id in an interface":  {readAs[struct{ ID any }](large), "changes a number"},
		"a large id in an integer":    {readAs[account](large), ""},
		"numbers that stay":           {readAs[map[string]any](`{"a":1.0,"b":"9007199254740993","c":9007199254740992,"d":0.12345678901234567890}`), ""},
		"a method that panics":        {readAs[onlyRead](large), ""},
		"a large id in an input": {func(in *instance) {
			streamtest.Produce(in.rig, in.rig.eng, "loose", large, large)
			in.rig.settle()
		}, "changes a number"},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				r.config.Strict = true
				c.read(r.start(func(p *state.Processor) {
					state.Input[map[string]any]{Topic: "loose"}.Handle(p, func(ctxType, *state.Tx, state.Record[map[string]any]) error { return nil })
				}))
				kit.Eq(r, "warnings", r.log.Count("WARN"), min(len(c.want), 1))
				kit.Contains(r, r.log.String(), c.want)
			})
		})
	}
}

// countedText counts how often JSON decodes it.
type countedText string

var textsDecoded atomic.Int64

func (*countedText) UnmarshalText([]byte) error {
	textsDecoded.Add(1)
	return nil
}

// Checking a value costs several decodings, so only a few large ones are checked.
func TestFewLargeValuesAreChecked(t *testing.T) {
	onEngine(t, func(r *rig) {
		const reads = 50
		documents := state.Table[struct{ Body countedText }]{Name: "documents"}
		in := r.start(summing)
		in.mustUpdate(func(tx *state.Tx) {
			documents.Put(tx, "k", struct{ Body countedText }{countedText(strings.Repeat("a", 100_000))})
		})
		before := textsDecoded.Load()
		for range reads {
			in.view(func(v *state.View) { documents.Get(v, "k") })
		}
		kit.Eq(r, "decodings", textsDecoded.Load()-before, reads+3)
	})
}

// An input's own decoder runs once for each record, since it may count or number them.
func TestInputWithADecoderIsNotChecked(t *testing.T) {
	type reading struct {
		Tags  []map[string]*countedText
		Extra any
		Next  *reading
	}
	onEngine(t, func(r *rig) {
		r.start(func(p *state.Processor) {
			state.Input[reading]{Topic: "readings"}.Handle(p, func(ctxType, *state.Tx, state.Record[reading]) error { return nil })
		})
		before := textsDecoded.Load()
		streamtest.Produce(r, r.eng, "readings", `{"Tags":[{"a":"b"}],"Extra":9007199254740993}`)
		r.settle()
		kit.Eq(r, "decodings", textsDecoded.Load()-before, 1)
	})
}
