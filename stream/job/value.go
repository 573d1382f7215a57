package job

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

func encode(value any) ([]byte, error) {
	data, err := marshal(value)
	if err != nil {
		return nil, fmt.Errorf("%w: the value has no JSON form: %w", stream.ErrInvalidRecord, err)
	}
	return data, nil
}

// marshal is json.Marshal, but refuses a struct whose fields would all be lost because none is exported.
func marshal(value any) ([]byte, error) {
	data, err := json.Marshal(value)
	if _, decidesItself := value.(json.Marshaler); err != nil || decidesItself || string(data) != "{}" {
		return data, err
	}
	v := reflect.ValueOf(value)
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	if v.Kind() != reflect.Struct || v.IsZero() ||
		slices.ContainsFunc(reflect.VisibleFields(v.Type()), reflect.StructField.IsExported) {
		return data, nil
	}
	return nil, fmt.Errorf("%v has no exported field", v.Type())
}

// fieldRule says which fields of a type a stored value must have.
type fieldRule bool

const (
	allFields  fieldRule = true  // for a step, which the same code has written
	someFields fieldRule = false // for a value from other code, which may leave fields out
)

// decode is json.Unmarshal for a value that must fit T. Unmarshal alone turns any object into any struct, and null into
// anything. So the value is encoded again, and has to come out in the same shape.
func decode[T any](data []byte, rule fieldRule) (T, error) {
	var value T
	err := json.Unmarshal(data, &value)
	if err == nil {
		err = checkShape(data, &value, rule)
	}
	if err != nil {
		var zero T
		return zero, fmt.Errorf("%w: the stored value does not fit %v: %w", ErrWrongType, reflect.TypeFor[T](), err)
	}
	return value, nil
}

// decodeOrNone is decode for a result or a signal, which may be empty or of no interest.
func decodeOrNone[T any](data []byte) (T, error) {
	var zero T
	if reflect.TypeFor[T]() == reflect.TypeFor[struct{}]() {
		return zero, nil
	}
	if len(data) > 0 {
		return decode[T](data, someFields)
	}
	switch reflect.TypeFor[T]().Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface:
		return zero, nil
	}
	return zero, fmt.Errorf("%w: there is no value for %v", ErrWrongType, reflect.TypeFor[T]())
}

func checkShape[T any](data []byte, value *T, rule fieldRule) error {
	if _, decidesItself := any(value).(json.Unmarshaler); decidesItself {
		return nil
	}
	again, err := json.Marshal(value)
	if err != nil || bytes.Equal(data, again) {
		return err
	}
	var stored, decoded any
	if err := cmp.Or(decodeStrictly(data, new(T)), decodeStrictly(data, &stored), decodeStrictly(again, &decoded)); err != nil {
		return err
	}
	if stored == nil && decoded != nil {
		return errors.New("it is null")
	}
	return compareShapes("", stored, decoded, rule)
}

// decodeStrictly refuses unknown fields. It keeps numbers as text, since they need not fit a float64.
func decodeStrictly(data []byte, value any) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	decoder.UseNumber()
	return decoder.Decode(value)
}

// compareShapes finds new fields, and arrays of another length. It leaves scalars alone, since a type may normalize them.
func compareShapes(path string, stored, decoded any, rule fieldRule) error {
	switch stored := stored.(type) {
	case nil:
		if decoded != nil && rule == allFields {
			return fmt.Errorf("%.200q is null", path)
		}
	case []any:
		decoded, isArray := decoded.([]any)
		if isArray && len(stored) != len(decoded) {
			return fmt.Errorf("the array %.200q has %d elements, and that of the type has %d", path, len(stored), len(decoded))
		}
		for i := range decoded {
			if err := compareShapes(path+"[]", stored[i], decoded[i], rule); err != nil {
				return err
			}
		}
	case map[string]any:
		decoded, _ := decoded.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(decoded)) {
			field, isStored := stored[name]
			if !isStored && rule == allFields {
				return fmt.Errorf("the field %.200q is new; tag it omitzero if old jobs can do without it", path+"."+name)
			}
			if err := compareShapes(path+"."+name, field, decoded[name], rule); err != nil {
				return err
			}
		}
	}
	return nil
}
