package exactjson

import (
	"bytes"
	"encoding/json"
	"math"
	"reflect"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

type (
	envelope struct {
		ID     any
		Number json.Number
		Parts  map[string]part
		Pair   [1]*part
		*Extra
	}
	part  struct{ Values []any }
	Extra struct{ Tags map[string]any }
)

// An interface gets each integer as it was, and all other numbers as a float64.
func TestUnmarshalKeepsLargeIntegers(t *testing.T) {
	const large = int64(1<<53 + 1)
	numbers := []any{large, -large, int64(math.MaxInt64), json.Number("18446744073709551615"), float64(1 << 53), 1.0, 0.12345678901234568, 1e300}
	want := envelope{
		ID: large, Number: "1", Parts: map[string]part{"a": {numbers}}, Pair: [1]*part{{numbers}},
		Extra: &Extra{map[string]any{"a": map[string]any{"b": numbers}, "text": "9007199254740993", "none": nil}},
	}
	data, _ := Marshal(want)
	var got, gotAll envelope
	err := Unmarshal(data, &got)
	lost, errAll := UnmarshalAll(data, &gotAll)
	if err != nil || lost != nil || errAll != nil || !reflect.DeepEqual(got, want) || !reflect.DeepEqual(gotAll, want) {
		t.Errorf("%s gives\n%#v, %v, and\n%#v, %v, %v", data, got, err, gotAll, lost, errAll)
	}
}

// labelled only encodes itself, so JSON decodes it like any other struct.
type labelled struct{ Tags map[string]any }

func (l labelled) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]any{"Tags": l.Tags, "Label": "a"})
}

// A marshaler does not change how the numbers of its type are decoded.
func TestUnmarshalIgnoresMarshalers(t *testing.T) {
	type order struct {
		Note any
		Item labelled
	}
	item := labelled{map[string]any{"id": int64(1<<53 + 1), "count": 2.0}}
	for _, want := range []any{&item, &order{Item: item}} {
		data, _ := Marshal(want)
		got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
		if err := Unmarshal(data, got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s gives %#v, %v", data, got, err)
		}
	}
}

// rounded returns decoded JSON with each number as a float64.
func rounded(value any) (result any, _ error) {
	data, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(data, &result)
	return result, err
}

// Apart from large numbers, Unmarshal is json.Unmarshal.
func FuzzUnmarshal(f *testing.F) {
	for _, seed := range []string{
		`{"ID":9007199254740993}`, `{"ID":9007199254740993} 1`, `{"Parts":{"a":{"Values":[1,-0,1e3,12345678901234567890123]}}}`,
		`{"Tags":{"a":[0.1234567890123456789]},"Pair":[null]}`, `{"ID":"1234567890123456","Parts":1}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var exact, usual envelope
		err, usualErr := Unmarshal(data, &exact), json.Unmarshal(data, &usual)
		got, rangeErr := rounded(exact)
		want, _ := rounded(usual)
		switch {
		case rangeErr != nil: // a number that no float64 holds
		case err != nil && usualErr == nil, err == nil && usualErr != nil && !json.Valid(data):
			t.Errorf("got %v, want %v", err, usualErr)
		case usualErr == nil && !reflect.DeepEqual(got, want):
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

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
