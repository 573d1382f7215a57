package export

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// instant is a time in ms, or none. It is written in RFC 3339, or as a number if its year does not fit that.
type instant struct {
	millis int64
	isSet  bool
}

// instantUnless returns the instant of a stored time, for which none is the value that means no time.
func instantUnless(millis, none int64) instant {
	if millis == none {
		return instant{}
	}
	return instant{millis, true}
}

func (i instant) or(none int64) int64 {
	if !i.isSet {
		return none
	}
	return i.millis
}

func (i instant) MarshalJSON() ([]byte, error) {
	if !i.isSet {
		return []byte("null"), nil
	}
	return appendTime(nil, i.millis), nil
}

func appendTime(dst []byte, millis int64) []byte {
	if encoded, err := form.Time(millis).MarshalJSON(); err == nil {
		return append(dst, encoded...)
	}
	return strconv.AppendInt(dst, millis, 10)
}

// firstBeyondText is the first time in ms whose year has five digits, and lastBeforeText the last whose year is negative.
const (
	firstBeyondText = 253402300800000
	lastBeforeText  = -62167219200001
)

// UnmarshalJSON refuses the number of an ordinary time, which could as well be meant as seconds.
func (i *instant) UnmarshalJSON(encoded []byte) error {
	if string(encoded) == "null" {
		return nil
	}
	var t time.Time
	if t.UnmarshalJSON(encoded) == nil {
		*i = instant{form.Millis(t), true}
		return nil
	}
	millis, err := strconv.ParseInt(string(encoded), 10, 64)
	isOrdinary := millis > lastBeforeText && millis < firstBeyondText
	if err != nil || isOrdinary || millis > 2*form.Farthest || millis < -2*form.Farthest {
		return fmt.Errorf(`%.50s is not a time such as "2026-01-31T12:00:00Z"`, encoded)
	}
	*i = instant{millis, true}
	return nil
}

// text is a string of any bytes. It is written as {"base64":"…"} unless it is UTF-8.
type text string

func (t text) MarshalJSON() ([]byte, error) { return appendText(nil, string(t)), nil }

func appendText(dst []byte, s string) []byte {
	if !utf8.ValidString(s) {
		dst = appendBase64(append(dst, '{'), []byte(s))
		return append(dst, '}')
	}
	dst = append(dst, '"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			dst = append(dst, '\\', byte(r))
		case r == '\n':
			dst = append(dst, `\n`...)
		case kafka.IsControl(r):
			dst = fmt.Appendf(dst, `\u%04x`, r)
		default:
			dst = utf8.AppendRune(dst, r)
		}
	}
	return append(dst, '"')
}

func appendBase64(dst, value []byte) []byte {
	dst = append(dst, `"base64":"`...)
	dst = base64.StdEncoding.AppendEncode(dst, value)
	return append(dst, '"')
}

// UnmarshalJSON also takes a whole number for its digits, as which a database gives its keys.
func (t *text) UnmarshalJSON(encoded []byte) error {
	switch {
	case encoded[0] == '"' && bytes.IndexByte(encoded, '\\') < 0:
		*t = text(encoded[1 : len(encoded)-1])
		return nil
	case encoded[0] == '"':
		return json.Unmarshal(encoded, (*string)(t))
	case isWholeNumber(encoded):
		*t = text(encoded)
		return nil
	}
	var wrapped struct{ Base64 []byte }
	if decodeStrictly(encoded, &wrapped) != nil || wrapped.Base64 == nil {
		return fmt.Errorf(`%.50s is neither a string nor {"base64":"…"}`, encoded)
	}
	*t = text(wrapped.Base64)
	return nil
}

func isWholeNumber(encoded []byte) bool { return len(bytes.Trim(encoded, "-0123456789")) == 0 }

// key is a text, or the array of its parts if it is a result of state.Key that has several.
type key string

// AppendKey appends a key as JSON.
func AppendKey(dst []byte, k string) []byte {
	if !strings.Contains(k, form.Separator) {
		return appendText(dst, k)
	}
	parts := form.SplitParts(k)
	if form.JoinParts(parts) != k {
		return appendText(dst, k)
	}
	dst = append(dst, '[')
	for _, part := range parts {
		dst = append(appendText(dst, part), ',')
	}
	dst[len(dst)-1] = ']'
	return dst
}

// maxKeyText is far above the JSON of the largest key, however its parts are written.
const maxKeyText = 32 * form.MaxKey

func (k *key) UnmarshalJSON(encoded []byte) error {
	if encoded[0] != '[' {
		return (*text)(k).UnmarshalJSON(encoded)
	}
	if len(encoded) > maxKeyText { // before each part takes memory of its own
		return fmt.Errorf("%w: a key may have %d bytes", stream.ErrRecordTooLarge, form.MaxKey)
	}
	var given []json.RawMessage
	if err := json.Unmarshal(encoded, &given); err != nil {
		return err
	}
	if len(given) == 0 {
		return errors.New("the key has no parts")
	}
	parts := make([]string, len(given))
	for i, part := range given {
		if isWholeNumber(part) {
			return fmt.Errorf("the key's part %.30s must be a string, with 19 digits if the program uses state.Number", part)
		}
		if err := (*text)(&parts[i]).UnmarshalJSON(part); err != nil {
			return err
		}
	}
	*k = key(form.JoinParts(parts))
	return nil
}

// appendValue appends the field that shows a value best, and keeps all its bytes.
func appendValue(dst, value []byte) []byte {
	isBinary := func(r rune) bool { return r < ' ' && r != '\n' && r != '\r' && r != '\t' }
	switch {
	case !utf8.Valid(value) || bytes.ContainsFunc(value, isBinary):
		return appendBase64(dst, value)
	case fitsIntoLine(value):
		return append(append(dst, `"value":`...), value...)
	}
	return appendText(append(dst, `"text":`...), string(value))
}

// maxDepth is how deeply package json lets a document nest.
const maxDepth = 10_000

// fitsIntoLine reports whether a value is JSON that is read back byte for byte as a part of a line.
func fitsIntoLine(value []byte) bool {
	if bytes.ContainsAny(value, "\r\n") || len(bytes.TrimSpace(value)) < len(value) || !json.Valid(value) {
		return false
	}
	return len(value) < 2*maxDepth || json.Valid(slices.Concat([]byte("["), value, []byte("]")))
}
