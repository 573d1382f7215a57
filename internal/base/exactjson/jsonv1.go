//go:build !goexperiment.jsonv2

package exactjson

import "reflect"

// This build of encoding/json does not call MarshalJSONTo and UnmarshalJSONFrom.
var jsonMarshalerTo, jsonUnmarshalerFrom reflect.Type

// namesTakeSymbols says whether the name in a tag may have a character such as €.
const namesTakeSymbols = false
