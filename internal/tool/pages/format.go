package pages

import (
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// link returns the address of a screen, from alternating parameter names and values. It leaves out empty values.
func link(pairs ...string) string {
	var parts []string
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			parts = append(parts, pairs[i]+"="+url.QueryEscape(pairs[i+1]))
		}
	}
	return "?" + strings.Join(parts, "&")
}

// printableText returns a name, id or key as it appears on the screen and in addresses. Anything but plain text is quoted, so that it
// survives a form, and can be typed as it is shown.
func printableText(t ops.Text) string { return kafka.Printable(string(t)) }

// fromPrintable reverses kafka.Printable.
func fromPrintable(shown string) string {
	if raw, err := strconv.Unquote(shown); err == nil && kafka.Printable(raw) == shown {
		return raw
	}
	return shown
}

// formatTerm is kafka.Printable for a text that visit.term reads. It also quotes a text with white space at one of its ends.
func formatTerm(text string) string {
	inner, err := strconv.Unquote(text)
	looksQuoted := err == nil && text[0] == '"' && formatTerm(inner) != inner
	if looksQuoted || strings.TrimSpace(text) != text {
		return strconv.Quote(text)
	}
	return kafka.Printable(text)
}

// safeText escapes the characters that would be invisible, or would reorder the text around them.
func safeText(s string) string { return notation.EscapeExcept(s, "\n\t") }

// prefixOf returns at most n bytes, without cutting a character.
func prefixOf(b []byte, n int) []byte {
	if len(b) <= n {
		return b
	}
	for cut := n; cut > max(n-utf8.UTFMax, 0); cut-- {
		if utf8.RuneStart(b[cut]) {
			return b[:cut]
		}
	}
	return b[:n]
}

// isText reports whether b reads as text and not as binary data.
func isText(b []byte) bool {
	for _, c := range b {
		if c < ' ' && !strings.ContainsRune("\t\n\r\x1b", rune(c)) {
			return false
		}
	}
	return utf8.Valid(b)
}

// shortened returns about n bytes of b as kafka.Printable shows them, with a mark if there is more.
func shortened(b []byte, n int) string {
	shown := kafka.Printable(string(prefixOf(b, n)))
	if len(b) > n {
		shown += "…"
	}
	return shown
}

// capitalized returns word with its first letter in upper case. word must begin with an ASCII letter.
func capitalized(word string) string { return strings.ToUpper(word[:1]) + word[1:] }

func formatNumber(n int64) string { return humanize.Comma(n) }

// formatCount returns a number with its noun, such as "1,200 jobs".
func formatCount(n int, noun string) string { return english.Plural(n, noun, "") }

func formatSize(bytes int64) string { return humanize.IBytes(uint64(max(bytes, 0))) }

// formatAge is notation.FormatAge with a dash for none.
func formatAge(ms int64) string {
	if ms <= 0 {
		return "–"
	}
	return notation.FormatAge(ms)
}

const timestampLayout = "2006-01-02 15:04:05.000"

// formatTimestamp formats a time in ms since 1970. It uses UTC, as the command does.
func formatTimestamp(ms int64) string {
	if ms == kafka.NoTimestamp {
		return "no time"
	}
	return time.UnixMilli(ms).UTC().Format(timestampLayout)
}

// formatCompact returns a number with about three digits, such as "12.3k".
func formatCompact(v float64) string {
	value, unit := v, ""
	if v >= 1000 {
		value, unit = humanize.ComputeSI(v)
	}
	if value >= 100 {
		return strconv.FormatFloat(value, 'f', 0, 64) + unit
	}
	return humanize.FtoaWithDigits(value, 1) + unit
}

func formatInt[N int | int32 | int64](n N) string { return strconv.FormatInt(int64(n), 10) }

// formatOptional formats a number, or returns "" for nil.
func formatOptional[N int32 | int64](n *N) string {
	if n == nil {
		return ""
	}
	return formatInt(*n)
}
