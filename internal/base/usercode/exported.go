package usercode

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
)

// CheckExported refuses a struct whose fields have all been lost from its JSON, data, because none is exported.
func CheckExported(value any, data []byte) error {
	if _, decidesItself := value.(json.Marshaler); decidesItself || string(data) != "{}" {
		return nil
	}
	v := reflect.ValueOf(value)
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	if v.Kind() != reflect.Struct || v.IsZero() ||
		slices.ContainsFunc(reflect.VisibleFields(v.Type()), reflect.StructField.IsExported) {
		return nil
	}
	return fmt.Errorf("%v has no exported field", v.Type())
}
