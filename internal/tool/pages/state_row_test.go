package pages

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/stream/state"
)

// Each key can be typed as it is shown, and is shown as plain text.
func FuzzFormatKey(f *testing.F) {
	for _, key := range []string{
		"", "ann", " ann", `"ann"`, `["a","b"]`, "a\x00b", "\x00", "a\u202e\x00\n", "\xc3\x00\xa9", "\x01\x00", "null", "`a`",
	} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		text := formatKey(key)
		kit.Eq(t, "parsed", parseKey(strings.TrimSpace(text)), key)
		kit.Eq(t, "escaped", notation.Escape(text), text)
	})
}

func TestParseKeyTakesNumbers(t *testing.T) {
	kit.Eq(t, "key", parseKey(`["ann", 7]`), state.Key("ann", state.Number(7)))
}
