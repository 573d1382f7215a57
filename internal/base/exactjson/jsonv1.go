//go:build !goexperiment.jsonv2

package exactjson

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// This build of encoding/json does not call MarshalJSONTo and UnmarshalJSONFrom.
var jsonMarshalerTo, jsonUnmarshalerFrom reflect.Type

// namesTakeSymbols says whether the name in a tag may have a character such as €.
const namesTakeSymbols = false

// unmarshalKnown is json.Unmarshal that refuses unknown fields. It reports whether it has succeeded.
func unmarshalKnown(data []byte, pointer any) bool {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(pointer) == nil && decoder.InputOffset() == int64(len(data))
}

// MarshalUnescaped is json.Marshal without the escapes for HTML.
func MarshalUnescaped(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), nil
}
