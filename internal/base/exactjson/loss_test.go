package exactjson

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"
)

type word struct{ text string }

func (w word) MarshalText() ([]byte, error) { return []byte(w.text), nil }

// ring is a cycle that JSON does not follow.
type ring struct {
	Next *ring `json:",omitzero"`
	Text string
}

func (*ring) IsZero() bool { return true }

// Text that JSON changes is told from text that only looks so, and the types in interfaces are checked too.
func TestMarshalChecksTextAndInterfaces(t *testing.T) {
	const bad, notUTF8, none = "a\xffb", "not UTF-8", "<nil>"
	cycle := &ring{Text: "\ufffd"}
	cycle.Next = cycle
	for i, c := range []struct {
		value any
		want  string
	}{
		{bad, notUTF8},
		{`\` + "\xff", notUTF8},
		{map[string]int{bad: 1}, notUTF8},
		{map[string]any{bad: 1}, notUTF8},
		{map[string]any{"a": []any{bad}}, notUTF8},
		{map[word]int{{bad}: 1}, notUTF8},
		{map[int][]*word{1: {nil, {bad}}}, notUTF8},
		{&struct{ Names [1]string }{[1]string{bad}}, "in Names: JSON changes"},
		{struct{ *ring }{&ring{Text: bad}}, notUTF8},
		{struct {
			Quoted string `json:",string"`
		}{bad}, notUTF8},

		{"\ufffd", none},
		{`\ufffd`, none},
		{json.RawMessage(`"\ufffd"`), none},
		{[]any{"\ufffd", []byte(bad), nil, time.Time{}, (*user)(nil), struct{ *user }{}}, none},
		{cycle, none},
		{struct {
			Text    string
			Skipped string `json:"-"`
		}{"\ufffd", bad}, none},

		{map[string]any{"a": []any{partial{Count: 1}}}, none},
		{map[string]any{"a": []any{partial{sum: 1}}}, "field sum "},
		{struct{ Err error }{errors.New("lost")}, "keep the error's text"},
		{&struct {
			N     big.Int
			Extra any
		}{Extra: stamped{Count: 1}}, "field Count "},
	} {
		data, err := Marshal(c.value)
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("case %d, %s: got %v, want %q", i, data, err, c.want)
		}
	}
}

func BenchmarkLoss(b *testing.B) {
	type order struct {
		Customer string
		Cents    int
		At       time.Time
	}
	for name, value := range map[string]any{
		"struct": &order{"ann", 1200, time.Now()},
		"map":    &map[string]any{"customer": "ann", "cents": 1200, "tags": []any{"a", "b"}},
	} {
		data, _ := json.Marshal(value)
		b.Run(name+"/marshal", func(b *testing.B) {
			for b.Loop() {
				_, _ = json.Marshal(value)
			}
		})
		b.Run(name+"/check", func(b *testing.B) {
			for b.Loop() {
				_ = Loss(value, data)
			}
		})
	}
}
