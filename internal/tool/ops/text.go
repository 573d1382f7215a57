package ops

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"unicode/utf8"
)

// Text is a string of any bytes. In JSON it is a string if it is UTF-8, and {"base64": "…"} otherwise.
type Text string

type binaryText struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if !utf8.ValidString(string(t)) {
		return json.Marshal(binaryText{[]byte(t)})
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(string(t))
	return b.Bytes(), err
}

// UnmarshalJSON implements json.Unmarshaler.
func (t *Text) UnmarshalJSON(b []byte) error {
	if !bytes.HasPrefix(b, []byte("{")) {
		return json.Unmarshal(b, (*string)(t))
	}
	var v binaryText
	err := json.Unmarshal(b, &v)
	if illegal, ok := errors.AsType[base64.CorruptInputError](err); ok {
		return illegal // without the names of Go's types
	}
	if err != nil || v.Base64 == nil {
		return errors.New(`want a string or {"base64": "…"}`)
	}
	*t = Text(v.Base64)
	return nil
}
