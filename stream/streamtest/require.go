package streamtest

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
)

// RequireRecords fails the test with a diff unless got has the keys, values and headers of want, in order. Nil and
// empty bytes differ. Other fields are not compared, nor is a token that Runnel has derived; see stream.Delivery.Token.
func RequireRecords(t testing.TB, got []stream.Record, want ...stream.Record) {
	t.Helper()
	requireSame(t, got, want, func(r stream.Record) string {
		s := quoteBytes(r.Value)
		if r.Key != nil {
			s = quoteBytes(r.Key) + ": " + s
		}
		for _, h := range identity.HideDerivedToken(r.Headers) {
			s += fmt.Sprintf(" [%q: %s]", h.Key, quoteBytes(h.Value))
		}
		return s
	})
}

// RequireValues fails the test with a diff unless got has these values, in order. A tombstone matches no string.
func RequireValues(t testing.TB, got []stream.Record, want ...string) {
	t.Helper()
	requireSame(t, got, withValues(want), func(r stream.Record) string { return quoteBytes(r.Value) })
}

// RequireValuesInAnyOrder is RequireValues for records of several partitions or workers. Duplicates count.
func RequireValuesInAnyOrder(t testing.TB, got []stream.Record, want ...string) {
	t.Helper()
	got = slices.Clone(got)
	slices.SortStableFunc(got, func(a, b stream.Record) int { return bytes.Compare(a.Value, b.Value) })
	RequireValues(t, got, slices.Sorted(slices.Values(want))...)
}

func quoteBytes(b []byte) string {
	switch s := string(b); {
	case b == nil:
		return "nil"
	case strings.Contains(s, `"`) && strconv.CanBackquote(s):
		return "`" + s + "`"
	default:
		return strconv.Quote(s)
	}
}

// Limits of a diff.
const (
	diffContext = 2   // equal records before and after a difference
	diffLines   = 40  // in all
	diffWidth   = 100 // bytes of a record's text
	diffReach   = 500 // records that are searched for the next match
)

// requireSame compares records by their text.
func requireSame(t testing.TB, got, want []stream.Record, text func(stream.Record) string) {
	t.Helper()
	texts := func(rs []stream.Record) (out []string) {
		for _, r := range rs {
			out = append(out, text(r))
		}
		return out
	}
	if g, w := texts(got), texts(want); !slices.Equal(g, w) {
		t.Fatalf("got %d records, want %d (- missing, + unexpected):\n%s", len(g), len(w), diffRecords(got, g, w))
	}
}

// diffRecords shows how the texts got, which are those of rs, differ from want.
func diffRecords(rs []stream.Record, got, want []string) string {
	var lines []string
	addGot := func(mark string, i int, others []string) {
		r := rs[i]
		lines = append(lines, fmt.Sprintf("%s %s  (%s-%d, offset %d)",
			mark, clipText(got[i], others), r.Topic, r.Partition, r.Offset))
	}
	for g, w := 0, 0; (g < len(got) || w < len(want)) && len(lines) <= diffLines; {
		equal := commonPrefix(got[g:], want[w:])
		for i := range equal {
			if hidden := equal - 2*diffContext; hidden < 2 || i < diffContext || i >= equal-diffContext {
				addGot(" ", g+i, nil)
			} else if i == diffContext {
				lines = append(lines, fmt.Sprintf("  ... %d equal records", hidden))
			}
		}
		g, w = g+equal, w+equal
		extra, missing := nextMatch(got[g:], want[w:])
		for i := range missing {
			lines = append(lines, "- "+clipText(want[w+i], got[g+min(i, extra):g+extra]))
		}
		for i := range extra {
			addGot("+", g+i, want[w+min(i, missing):w+missing])
		}
		g, w = g+extra, w+missing
	}
	if len(lines) > diffLines {
		lines = append(lines[:diffLines], "  ... and more")
	}
	return strings.Join(lines, "\n")
}

func commonPrefix[E comparable](a, b []E) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// nextMatch returns the nearest indexes at which a and b agree, or their lengths.
func nextMatch(a, b []string) (i, j int) {
	for sum := range diffReach {
		for i := max(0, sum-len(b)+1); i <= sum && i < len(a); i++ {
			if a[i] == b[sum-i] {
				return i, sum - i
			}
		}
	}
	return len(a), len(b)
}

// clipText shortens a long text. It keeps the place at which the text differs from the first of others.
func clipText(s string, others []string) string {
	if len(s) > diffWidth && len(others) > 0 {
		if n := commonPrefix([]byte(s), []byte(others[0])); n > diffWidth/2 {
			s = "..." + s[n-diffWidth/2:]
		}
	}
	if len(s) > diffWidth {
		s = s[:diffWidth] + "..."
	}
	return strings.ToValidUTF8(s, "")
}
