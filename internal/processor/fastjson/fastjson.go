// Package fastjson encodes and decodes plain types as encoding/json does, and several times as fast.
//
// It uses github.com/goccy/go-json only for the types on which FuzzJSON in stream/state compares the two. Those run no code of the
// application. It declines all other types, and all input that fails, so that the caller gets each error from encoding/json.
package fastjson

import (
	"bytes"
	"reflect"

	goccy "github.com/goccy/go-json"
)

// Marshal returns the JSON of what a pointer points to, without escapes for HTML. It reports false if it declines, as it does if any text
// has changed.
func Marshal(pointer any) (encoded []byte, ok bool) {
	if !IsPlain(reflect.TypeOf(pointer).Elem()) {
		return nil, false
	}
	encoded, err := goccy.MarshalWithOption(pointer, goccy.DisableHTMLEscape())
	isAltered := bytes.Contains(encoded, []byte(`\ufffd`)) || bytes.Contains(encoded, []byte("\ufffd"))
	return encoded, err == nil && !isAltered
}

// Unmarshal decodes JSON into the zero value that a pointer points to. The value shares no memory with encoded. If it declines, it
// reports false, and leaves the value zero.
func Unmarshal(encoded []byte, pointer any) (ok bool) {
	if !IsPlain(reflect.TypeOf(pointer).Elem()) {
		return false
	}
	if goccy.Unmarshal(encoded, pointer) != nil {
		reflect.ValueOf(pointer).Elem().SetZero()
		return false
	}
	return true
}
