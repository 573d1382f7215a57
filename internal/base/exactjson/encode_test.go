package exactjson

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestEncodeIsAnEncoder(t *testing.T) {
	for _, value := range []any{
		"<&>\u2028\xff", []int(nil), map[string]int{"b": 1, "a": 2}, json.RawMessage(` "<" `), labelled{map[string]any{"<": 1}}, math.NaN(),
		[]any{"<", json.RawMessage(nil), map[string]int{"b": 1, "a": 2}}, []any{math.NaN()},
	} {
		var want bytes.Buffer
		encoder := json.NewEncoder(&want)
		encoder.SetEscapeHTML(false)
		wantErr := encoder.Encode(value)
		got, err := Encode(value)
		kit.Eq(t, "error", fmt.Sprintf("%T %[1]v", err), fmt.Sprintf("%T %[1]v", wantErr))
		kit.Eq(t, "JSON", string(got), string(bytes.TrimSuffix(want.Bytes(), []byte("\n"))))
	}
}

func TestOptionsCostNoAllocation(t *testing.T) {
	kit.CountsExactAllocations(t)
	data := []byte(`{"Count":1}`)
	value := new(struct{ Count int })
	kit.Eq(t, "to decode", testing.AllocsPerRun(100, func() { _, _ = UnmarshalAll(data, value) }), 0)
	kit.Eq(t, "to encode", testing.AllocsPerRun(100, func() { _, _ = Encode(value) }), 1)
}

// A signed body keeps its bytes in any place, also after more output than the encoder buffers.
func TestRawMessageKeepsItsBytes(t *testing.T) {
	const body = "{\n  \"url\": \"a?b&c \u2028 \\u00e9\",\n  \"n\": 1.0\n}"
	type hook struct {
		Long   string
		Body   json.RawMessage
		ByName map[string]*json.RawMessage
	}
	raw := json.RawMessage(body)
	sent := hook{strings.Repeat("<", 100_000), raw, map[string]*json.RawMessage{"b": &raw, "a": new(json.RawMessage("[ ]"))}}
	var got hook
	kit.Check(t, Unmarshal(kit.Must(Marshal(sent))(t), &got))
	kit.Eq(t, "it is equal", reflect.DeepEqual(got, sent), true)
	kit.Eq(t, "in an interface", string(kit.Must(Marshal([]any{raw, json.RawMessage(" 1\n")}))(t)), "["+body+",1]")
	_, err := Marshal([]json.RawMessage{raw, []byte("1,2")})
	kit.Contains(t, fmt.Sprint(err), "does not give valid JSON")
}

func TestIsSame(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{`{"a":"<"}`, `{ "a": "\u003c" }`}:       true,
		{"no JSON", "no JSON"}:                   true,
		{"no JSON", "no  JSON"}:                  false,
		{`"a b"`, `"ab"`}:                        false,
		{"9007199254740993", "9007199254740992"}: false,
		{"\"\xfe\"", "\"\xff\""}:                 false,
	} {
		kit.Eq(t, fmt.Sprint(pair), IsSame([]byte(pair[0]), []byte(pair[1])), want)
	}
}
