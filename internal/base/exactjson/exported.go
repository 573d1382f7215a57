package exactjson

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
)

// CheckExported returns an error if value is a struct that has lost all its contents in data, its JSON, because it has no
// exported field.
func CheckExported(value any, data []byte) error {
	if _, decidesItself := value.(json.Marshaler); decidesItself || string(data) != "{}" {
		return nil
	}
	if (use{of: reflect.TypeOf(value)}).implements(jsonMarshalerTo) {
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
