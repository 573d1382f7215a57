package identity

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/kafka"
)

// GoesByToken reports whether the record of an undo has a token and, outside its tokens, contains none of the ids. Such an undo finds only
// the effect of its own job. Any other may go by an id, and so reverse the work of a later job with that id.
func GoesByToken(key, value []byte, headers []kafka.Header, ids []string) bool {
	texts := [][]byte{key, value}
	for _, h := range headers {
		if !isBookkeeping(h.Key) {
			texts = append(texts, h.Value)
		}
	}
	return slices.ContainsFunc(texts, containsDigest) && !slices.ContainsFunc(texts, func(text []byte) bool {
		return slices.ContainsFunc(ids, func(id string) bool { return mentions(text, id) })
	})
}

// isBookkeeping reports whether a header is one that no handler finds an effect by. Its value may look like a token, or contain a short id.
func isBookkeeping(header string) bool {
	return (strings.HasPrefix(header, "runnel.") && header != kafka.HeaderJobID) || header == "traceparent"
}

// mentions reports whether a text contains an id outside its tokens, as it is or as JSON spells it.
func mentions(text []byte, id string) bool {
	if id == "" {
		return false
	}
	if !containsDigest([]byte(id)) { // otherwise what looks like a token may be the id
		text = withoutDigests(text)
	}
	if strings.Trim(id, digits) == "" {
		return containsNumber(text, id)
	}
	spellings := [][]byte{[]byte(id), []byte(strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(id))}
	for _, encode := range []func(any) ([]byte, error){exactjson.Encode, json.Marshal} { // without and with escapes for HTML
		quoted, _ := encode(id) // a string always has a JSON form
		spellings = append(spellings, quoted[1:len(quoted)-1])
	}
	return slices.ContainsFunc(spellings, func(spelling []byte) bool { return bytes.Contains(text, spelling) })
}

const digits = "0123456789"

// containsNumber reports whether a text has a number other than as a part of a longer one. So 17 is in 0017, but not in 1700 or in 17.5.
func containsNumber(text []byte, number string) bool {
	for from := 0; ; from++ {
		i := bytes.Index(text[from:], []byte(number))
		if i < 0 {
			return false
		}
		from += i
		before := bytes.TrimRight(text[:from], "0")
		after := bytes.TrimPrefix(text[from+len(number):], []byte("."))
		if !bytes.ContainsAny(before[max(len(before)-1, 0):], digits) && !bytes.ContainsAny(after[:min(len(after), 1)], digits) {
			return true
		}
	}
}
