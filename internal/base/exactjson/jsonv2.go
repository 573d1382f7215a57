//go:build goexperiment.jsonv2

package exactjson

import (
	"encoding/json/v2"
	"reflect"
)

// This build of encoding/json prefers MarshalJSONTo and UnmarshalJSONFrom to all other methods.
var (
	jsonMarshalerTo     = reflect.TypeFor[json.MarshalerTo]()
	jsonUnmarshalerFrom = reflect.TypeFor[json.UnmarshalerFrom]()
)

// namesTakeSymbols says whether the name in a tag may have a character such as €.
const namesTakeSymbols = true
