package exactjson

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The options of a single call give the results of a Decoder.
func FuzzUnmarshalKnown(f *testing.F) {
	for _, seed := range []string{
		`{"ID":1}`, `{"id":1}`, `{"ID":1,"ID":2}`, `{"Other":1}`, `{"Parts":{"a":{"Other":0}}}`, `{"ID":1} 1`, "{\"ID\":\"\xff\"}",
		`{"Pair":[null,null]}`, `{"Parts":1}`, `{"ID":`, `null`, ``,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var got, want envelope
		decoder := json.NewDecoder(bytes.NewReader(data))
		decoder.DisallowUnknownFields()
		isKnown := decoder.Decode(&want) == nil && json.Valid(data)
		kit.Eq(t, "success", unmarshalKnown(data, &got), isKnown)
		if isKnown {
			kit.Eq(t, "value", got, want)
		}
	})
}

func TestMarshalUnescapedIsAnEncoder(t *testing.T) {
	for _, value := range []any{
		"<&>\u2028\xff", []int(nil), map[string]int{"b": 1, "a": 2}, json.RawMessage(` "<" `), labelled{map[string]any{"<": 1}}, math.NaN(),
	} {
		var want bytes.Buffer
		encoder := json.NewEncoder(&want)
		encoder.SetEscapeHTML(false)
		wantErr := encoder.Encode(value)
		got, err := MarshalUnescaped(value)
		kit.Eq(t, "error", fmt.Sprintf("%T %[1]v", err), fmt.Sprintf("%T %[1]v", wantErr))
		kit.Eq(t, "JSON", string(got), string(bytes.TrimSuffix(want.Bytes(), []byte("\n"))))
	}
}

func TestOptionsCostNoAllocation(t *testing.T) {
	kit.CountsExactAllocations(t)
	data := []byte(`{"Count":1}`)
	value := new(struct{ Count int })
	kit.Eq(t, "to decode", testing.AllocsPerRun(100, func() { _, _ = UnmarshalAll(data, value) }), 0)
	kit.Eq(t, "to encode", testing.AllocsPerRun(100, func() { _, _ = MarshalUnescaped(value) }), 1)
}
