package pages

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/test/kit"
)

func indented(valid []byte, limit int) (text string, isCut bool) {
	tokens, isCut := indentJSON(valid, limit)
	var all strings.Builder
	for _, token := range tokens {
		all.WriteString(token.Text)
	}
	return all.String(), isCut
}

// The layout is that of json.Indent, and a limit leaves a beginning of it.
func FuzzIndentJSON(f *testing.F) {
	for _, seed := range []string{`1e+9`, ` "a\\" `, `{"a":[1,{ },[ ],null],"b\"":{"c":true}}`, `[[["x:,{"]], -0.0]`} {
		f.Add([]byte(seed), uint8(9))
	}
	f.Fuzz(func(t *testing.T, value []byte, limit uint8) {
		isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) && r > ' ' }
		if !json.Valid(value) || len(value) > 500 || bytes.ContainsFunc(value, isUnprintable) {
			return
		}
		var want bytes.Buffer
		kit.Check(t, json.Indent(&want, bytes.TrimSpace(value), "", "  "))
		whole, isCut := indented(value, 1<<20)
		kit.Eq(t, "text", whole, want.String())
		kit.Eq(t, "cut", isCut, false)
		part, isCut := indented(value, int(limit))
		if !isCut && part != whole || !strings.HasPrefix(whole, part) {
			t.Fatalf("%q is not the beginning of %q; cut: %v", part, whole, isCut)
		}
	})
}

func TestIndentJSONIsBounded(t *testing.T) {
	const limit = 10_000
	for _, value := range []string{
		strings.Repeat("[", 9000) + strings.Repeat("]", 9000),
		`"` + strings.Repeat("a", 100*limit) + `"`,
		strings.Repeat("1", 100*limit),
	} {
		if text, isCut := indented([]byte(value), limit); !isCut || len(text) > 2*limit {
			t.Errorf("%.9s… gives %d bytes; cut: %v", value, len(text), isCut)
		}
	}
}
