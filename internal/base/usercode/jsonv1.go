//go:build !goexperiment.jsonv2

package usercode

import "reflect"

// This build of encoding/json does not call MarshalJSONTo and UnmarshalJSONFrom.
var jsonMarshalerTo, jsonUnmarshalerFrom reflect.Type
