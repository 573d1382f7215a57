package usercode

import (
	"bytes"
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// ErrNotUTF8 means that JSON has replaced bytes of a string or of a map's key.
var ErrNotUTF8 = errors.New("JSON changes text that is not UTF-8")

// CheckValue returns what json.Marshal has lost of a value of this type when it made data. That is Loss, the Loss of a type in one of
// the value's interfaces, or ErrNotUTF8. It looks at the value only if that has interfaces, or if data has a replacement character.
func (t *JSONType) CheckValue(value any, data []byte) error {
	if t.Loss != nil {
		return t.Loss
	}
	walk := valueWalk{checksText: bytes.Contains(data, []byte(`\ufffd`)) || bytes.Contains(data, []byte("\ufffd"))}
	if !walk.checksText && !t.hasInterface {
		return nil
	}
	return walk.check(reflect.ValueOf(value))
}

// valueWalk visits only what json.Marshal has visited, so it meets no cycle.
type valueWalk struct{ checksText bool }

// checkDynamic checks the content of an interface. What json.Unmarshal puts there needs no reflection.
func (w valueWalk) checkDynamic(value any) error {
	switch value := value.(type) {
	case nil, bool, int, int64, float64:
	case string:
		return w.checkText(value)
	case []any:
		for _, element := range value {
			if err := w.checkDynamic(element); err != nil {
				return err
			}
		}
	case map[string]any:
		for key, element := range value {
			if err := cmp.Or(w.checkDynamic(element), w.checkText(key)); err != nil {
				return err
			}
		}
	default:
		if loss := JSONTypeOf(reflect.TypeOf(value)).Loss; loss != nil {
			return loss
		}
		return w.check(reflect.ValueOf(value))
	}
	return nil
}

func (w valueWalk) check(v reflect.Value) error {
	if !v.IsValid() || !w.mayFindLoss(v.Type()) {
		return nil
	}
	if v.Kind() == reflect.Interface || v.Type() == reflect.TypeFor[map[string]any]() {
		return w.checkDynamic(v.Interface())
	}
	if implements(v.Type(), v.CanAddr(), jsonMarshalerTo) {
		return nil
	}
	switch marshalerOf(v.Type(), v.CanAddr()) {
	case jsonMarshaler:
		return nil
	case textMarshaler:
		return w.checkMarshaledText(v)
	}

	switch v.Kind() {
	case reflect.String:
		return w.checkText(v.String())
	case reflect.Pointer:
		return w.check(v.Elem())
	case reflect.Struct:
		return w.checkFields(v)
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			if err := w.check(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		for entries := v.MapRange(); entries.Next(); {
			if err := cmp.Or(w.check(entries.Value()), w.checkKey(entries.Key())); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w valueWalk) mayFindLoss(t reflect.Type) bool {
	if w.checksText {
		return true
	}
	// A type can have a Loss that it lacks behind a pointer, and the search for interfaces has ended there.
	known := JSONTypeOf(t)
	return known.hasInterface || known.Loss != nil
}

func (w valueWalk) checkFields(v reflect.Value) error {
	for _, f := range jsonStructOf(v.Type()).fields {
		field, err := v.FieldByIndexErr(f.index) // it fails behind an embedded pointer that is nil
		if err != nil || (f.omitsZero && isZero(field)) {
			continue
		}
		if err := w.check(field); err != nil {
			return fmt.Errorf("in %s: %w", f.path, err)
		}
	}
	return nil
}

func (w valueWalk) checkKey(key reflect.Value) error {
	if key.Kind() == reflect.String {
		return w.checkText(key.String())
	}
	return w.checkMarshaledText(key)
}

func (w valueWalk) checkMarshaledText(v reflect.Value) error {
	marshaler, ok := receiverOf(v).(encoding.TextMarshaler)
	if !ok || !w.checksText {
		return nil
	}
	text, _ := marshaler.MarshalText() // it has just succeeded for json.Marshal
	return w.checkText(string(text))
}

// checkText keeps the text out of its error, since that is logged.
func (w valueWalk) checkText(text string) error {
	if w.checksText && !utf8.ValidString(text) {
		return ErrNotUTF8
	}
	return nil
}

// isZero reports whether the option omitzero leaves a value out.
func isZero(v reflect.Value) bool {
	if decider, ok := receiverOf(v).(interface{ IsZero() bool }); ok {
		return decider.IsZero()
	}
	return v.IsZero()
}

// receiverOf returns a pointer with all methods of a value, or nil if they cannot be called.
func receiverOf(v reflect.Value) any {
	v = reflect.Indirect(v)
	if !v.IsValid() || !v.CanInterface() {
		return nil
	}
	if v.CanAddr() {
		return v.Addr().Interface()
	}
	copied := reflect.New(v.Type())
	copied.Elem().Set(v)
	return copied.Interface()
}
