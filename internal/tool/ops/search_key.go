package ops

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// keyMatcher decides whether a late record or a dead letter is about a key of a processor's state. A handler may take that key from
// anywhere in a record. So a record matches if its key, its value or its own headers mention each part of the key.
type keyMatcher struct {
	key *Text // nil: all records match
	// parts has the spellings of each part. One from state.Number is also spelled without its zeros.
	parts [][][]byte
}

// numberDigits is the length of a result of state.Number.
const numberDigits = 19

func newKeyMatcher(key *Text) keyMatcher {
	m := keyMatcher{key: key}
	if key == nil {
		return m
	}
	for part := range strings.SplitSeq(string(*key), form.Separator) {
		if part == "" {
			continue
		}
		spellings := [][]byte{[]byte(form.Unescape(part))}
		if n, err := strconv.ParseUint(part, 10, 64); err == nil && len(part) == numberDigits {
			spellings = append(spellings, strconv.AppendUint(nil, n, 10))
		}
		m.parts = append(m.parts, spellings)
	}
	return m
}

func (m keyMatcher) matches(r *stream.Record) bool {
	if m.key == nil || string(r.Key) == string(*m.key) {
		return true
	}
	for _, spellings := range m.parts {
		if !slices.ContainsFunc(spellings, func(part []byte) bool { return recordMentions(r, part) }) {
			return false
		}
	}
	return len(m.parts) > 0
}

func recordMentions(r *stream.Record, part []byte) bool {
	inHeader := func(h stream.Header) bool {
		return !strings.HasPrefix(h.Key, kafka.ErrorHeaders) && mentions(h.Value, part)
	}
	return keyMentions(r.Key, part) || mentions(r.Value, part) || slices.ContainsFunc(r.Headers, inHeader)
}

// keyMentions is like mentions, but takes a key of several parts apart, which would otherwise count as binary.
func keyMentions(key, part []byte) bool {
	for own := range bytes.SplitSeq(key, []byte(form.Separator)) {
		if mentions(own, part) {
			return true
		}
	}
	return bytes.Equal(key, part)
}

// mentions reports whether a field has the part: in JSON as a whole string or number, in other text as a whole word, and in binary data
// anywhere. So "ann" is not found in "anna".
func mentions(field, part []byte) bool {
	isContained := bytes.Contains(field, part)
	switch mayBeEscaped := bytes.IndexByte(field, '\\') >= 0; {
	case !isContained && !mayBeEscaped:
		return false
	case bytes.Equal(field, part):
		return true
	case json.Valid(field):
		return hasToken(field, string(part))
	case utf8.Valid(field) && !bytes.ContainsFunc(field, isBinary):
		return hasWord(field, part)
	}
	return isContained
}

func isBinary(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) }

func hasToken(valid []byte, text string) bool {
	decoder := json.NewDecoder(bytes.NewReader(valid))
	decoder.UseNumber()
	for {
		token, err := decoder.Token()
		if err != nil {
			return false
		}
		if token == text || token == json.Number(text) {
			return true
		}
	}
}

func hasWord(text, word []byte) bool {
	isOfWord := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	for at := 0; ; at++ {
		distance := bytes.Index(text[at:], word)
		if distance < 0 {
			return false
		}
		at += distance
		before, _ := utf8.DecodeLastRune(text[:at])
		after, _ := utf8.DecodeRune(text[at+len(word):])
		if !isOfWord(before) && !isOfWord(after) {
			return true
		}
	}
}
