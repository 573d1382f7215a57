package notation

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Escape makes text safe for one line of a terminal. Control characters and bytes that are not UTF-8 become Go escapes.
func Escape(s string) string { return EscapeExcept(s, "") }

// EscapeExcept is Escape, but leaves the characters in keep.
func EscapeExcept(s, keep string) string {
	return replaceUnsafe(s, func(char string) string {
		if strings.Contains(keep, char) {
			return char
		}
		return strings.Trim(strconv.QuoteToASCII(char), `"`)
	})
}

// EscapeJSON escapes the control characters that encoding/json leaves in a line: DEL, C1 and the bidirectional ones.
func EscapeJSON(s string) string {
	return replaceUnsafe(s, func(char string) string { return fmt.Sprintf(`\u%04x`, []rune(char)[0]) })
}

func replaceUnsafe(s string, replace func(char string) string) string {
	var b strings.Builder
	copied := 0
	for i := 0; i < len(s); {
		if ' ' <= s[i] && s[i] <= '~' {
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if (r == utf8.RuneError && n == 1) || kafka.IsControl(r) {
			b.WriteString(s[copied:i])
			b.WriteString(replace(s[i : i+n]))
			copied = i + n
		}
		i += n
	}
	return b.String() + s[copied:]
}

// Abridge cuts the middle out of each line that is too long to read, as when a message repeats a huge piece of its input.
func Abridge(text string) string {
	const longest, kept = 1500, 250
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if len(line) > longest {
			lines[i] = strings.ToValidUTF8(line[:kept]+" ... "+line[len(line)-kept:], "")
		}
	}
	return strings.Join(lines, "\n")
}

// ListNames joins the names that a file has, each once. It shortens long ones, and ends after a hundred.
func ListNames(names []string) string {
	const most, longest = 100, 60
	var listed []string
	for _, name := range names {
		name = kafka.Shorten(name, longest)
		if slices.Contains(listed, name) {
			continue
		}
		if len(listed) == most {
			return strings.Join(listed, ", ") + " and more"
		}
		listed = append(listed, name)
	}
	return strings.Join(listed, ", ")
}
