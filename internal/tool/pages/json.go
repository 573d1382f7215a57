package pages

import (
	"bytes"
	"encoding/json"
	"strings"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// token is a stretch of a value. Class is a class of the stylesheet, or "".
type token struct{ Class, Text string }

func isJSON(value []byte) bool { return utf8.Valid(value) && json.Valid(value) }

// maxTokens limits the number of HTML elements for a value, and so the time that its page takes.
const maxTokens = 20_000

// indentJSON lays out valid JSON as json.Indent does, up to about limit bytes of output. json.Indent has no limit, and
// makes 100 MB of 20 kB of brackets. Numbers, escapes and the order of fields stay as they are.
func indentJSON(valid []byte, limit int) (tokens []token, isCut bool) {
	const space = " \t\r\n"
	var plain strings.Builder // since the last token with a class
	depth, written := 0, 0
	newLine := func() { plain.WriteString("\n" + strings.Repeat("  ", depth)) }

	for rest := bytes.Trim(valid, space); len(rest) > 0 && !isCut; {
		word := rest[:tokenLength(rest)]
		rest = bytes.TrimLeft(rest[len(word):], space)
		switch word[0] {
		case '{', '[':
			plain.Write(word)
			if rest[0] == '}' || rest[0] == ']' {
				plain.WriteByte(rest[0])
				rest = bytes.TrimLeft(rest[1:], space)
				break
			}
			depth++
			newLine()
		case '}', ']':
			depth--
			newLine()
			plain.Write(word)
		case ',':
			plain.Write(word)
			newLine()
		case ':':
			plain.WriteString(": ")
		default:
			shown := prefixOf(word, max(limit-written, 0))
			isCut = len(shown) < len(word)
			tokens = append(tokens, token{Text: plain.String()}, token{classOf(word, rest), notation.EscapeJSON(string(shown))})
			written += plain.Len() + len(shown)
			plain.Reset()
		}
		isCut = isCut || (len(rest) > 0 && (written+plain.Len() >= limit || len(tokens) >= maxTokens))
	}
	return append(tokens, token{Text: plain.String()}), isCut
}

// tokenLength returns the length of the next token in valid JSON.
func tokenLength(rest []byte) int {
	if rest[0] == '"' {
		end := 1
		for rest[end] != '"' {
			if rest[end] == '\\' {
				end++
			}
			end++
		}
		return end + 1
	}
	if end := bytes.IndexAny(rest, "{}[],: \t\r\n"); end >= 0 {
		return max(end, 1)
	}
	return len(rest)
}

func classOf(word, rest []byte) string {
	switch {
	case word[0] != '"':
		return "literal"
	case bytes.HasPrefix(rest, []byte(":")):
		return "field"
	}
	return "string"
}
