package exactjson

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"reflect"
)

// encoding/json prefers MarshalJSONTo and UnmarshalJSONFrom to all other methods.
var (
	jsonMarshalerTo     = reflect.TypeFor[json.MarshalerTo]()
	jsonUnmarshalerFrom = reflect.TypeFor[json.UnmarshalerFrom]()
)

// encoding/json has these options only on a Decoder or an Encoder, and a new one for each value costs as much as the work itself.
var (
	knownFieldsOnly = json.JoinOptions(jsonv1.DefaultOptionsV1(), json.RejectUnknownMembers(true))
	noHTMLEscapes   = json.JoinOptions(jsonv1.DefaultOptionsV1(), jsontext.EscapeForHTML(false))
)

// unmarshalKnown is Unmarshal of encoding/json that refuses unknown fields. It reports whether it has succeeded.
func unmarshalKnown(data []byte, pointer any) bool {
	return json.Unmarshal(data, pointer, knownFieldsOnly) == nil
}

// MarshalUnescaped is Marshal of encoding/json without the escapes for HTML.
func MarshalUnescaped(value any) ([]byte, error) { return json.Marshal(value, noHTMLEscapes) }
