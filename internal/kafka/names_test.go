package kafka

import (
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Harmless names are shown as they are.
func TestPrintableKeepsHarmlessNames(t *testing.T) {
	for _, name := range []string{"", "billing", "caf\u00e9 1", `a\xff`, `"quoted"`, `"`, "\ufffd", "a\u200db"} {
		kit.Eq(t, "name", Printable(name), name)
	}
}

// A shown name is safe to print, and differs from how its own escaped form is shown.
func FuzzPrintable(f *testing.F) {
	for _, name := range []string{"a", "\xff", "\x1b[2J", "\x7f", "\u009b", "\u202e", `"\xff"`} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		s := Printable(name)
		if !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl) || strings.Contains(s, "\u202e") {
			t.Fatalf("%q is shown as %q", name, s)
		}
		if s != name && (kit.Must(strconv.Unquote(s))(t) != name || Printable(s) == s) {
			t.Fatalf("%q is shown like another name: %q", name, s)
		}
	})
}
