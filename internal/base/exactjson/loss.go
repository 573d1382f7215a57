package exactjson

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// The errors of Loss and Change match one of these.
var (
	ErrNotKept = errors.New("JSON would not keep all of the value")
	ErrNotUTF8 = errors.New("JSON changes text that is not UTF-8; keep such bytes in a []byte")
)

// MarshalOneWay is Encode that also returns the errors of Loss. It is for a value that another program may read.
func MarshalOneWay(value any) ([]byte, error) {
	data, err := Encode(value)
	if err == nil {
		err = Loss(value, data)
	}
	if err != nil {
		return nil, err
	}
	return data, nil
}

// Loss returns what Encode has lost of a value when it made data, or nil. A dropped field is no loss if it is empty, or has the tag
// `json:"-"`. Loss looks at the value only if its type has a dropped field or an interface, or if data has a replacement character.
func Loss(value any, data []byte) error {
	walk := valueWalk{checksText: bytes.Contains(data, []byte(`\ufffd`)) || bytes.Contains(data, []byte("\ufffd"))}
	return walk.checkDynamic(value)
}

// valueWalk visits only what json.Marshal has visited, so it meets no cycle.
type valueWalk struct {
	checksText bool
	onlyOwn    bool // see OwnLoss
}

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
	case error:
		if err := w.check(reflect.ValueOf(value)); errors.Is(err, ErrNotKept) {
			return fmt.Errorf("%w: it drops fields of the error %T; keep the error's text in a string", ErrNotKept, value)
		} else if err != nil {
			return err
		}
	default:
		return w.check(reflect.ValueOf(value))
	}
	return nil
}

func (w valueWalk) check(v reflect.Value) error {
	switch {
	case !v.IsValid() || (!w.checksText && !contentOf(v.Type()).mayDropField()):
		return nil
	case v.Kind() == reflect.Interface || v.Type() == reflect.TypeFor[map[string]any]():
		return w.checkDynamic(v.Interface())
	case v.Kind() == reflect.Pointer:
		return w.check(v.Elem())
	}

	l := layoutOf(use{v.Type(), v.CanAddr()})
	switch err := w.checkDropped(v, l.dropped); {
	case err != nil:
		return err
	case l.marshaler == textAppender || l.marshaler == textMarshaler:
		return w.checkMarshaledText(v)
	case l.marshaler != nil:
		return nil
	}

	switch v.Kind() {
	case reflect.String:
		return w.checkText(v.String())
	case reflect.Struct:
		return w.checkWritten(v, l.written)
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

func (w valueWalk) checkDropped(v reflect.Value, dropped []field) error {
	for _, f := range dropped {
		if f.isSetIn(v) && (!w.onlyOwn || isOwn(f.owner)) && !f.isRestoredIn(v) {
			return fmt.Errorf("%w: %w", ErrNotKept, f.loss)
		}
	}
	return nil
}

func (f field) isSetIn(v reflect.Value) bool {
	value, ok := f.in(v)
	return ok && !isEmpty(value)
}

// isRestoredIn reports whether the struct's own decoder sets a dropped field again, as one does that compiles a stored pattern.
func (f field) isRestoredIn(v reflect.Value) bool {
	if !DecodesItself(v.Type()) || (use{v.Type(), true}).marshaler() != nil {
		return false
	}
	defer func() { _ = recover() }() // a decoder that comes from an embedded pointer meets a nil here
	data, err := json.Marshal(receiverOf(v))
	decoded := reflect.New(v.Type())
	return err == nil && json.Unmarshal(data, decoded.Interface()) == nil && f.isSetIn(decoded.Elem())
}

// isEmpty reports whether a value holds no more than a zero value does.
func isEmpty(v reflect.Value) bool {
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() == 0
	}
	return v.IsZero()
}

func (w valueWalk) checkWritten(v reflect.Value, written []field) error {
	for _, f := range written {
		value, ok := f.in(v)
		if !ok || (f.omitsZero && isOmitted(value)) {
			continue
		}
		if err := w.check(value); err != nil {
			return fmt.Errorf("in %s: %w", f.path, err)
		}
	}
	return nil
}

func (w valueWalk) checkKey(key reflect.Value) error {
	if key.Kind() == reflect.String {
		return w.checkText(key.String())
	}
	return cmp.Or(w.check(key), w.checkMarshaledText(key))
}

func (w valueWalk) checkMarshaledText(v reflect.Value) error {
	if !w.checksText {
		return nil
	}
	var text []byte // its method has just succeeded for Encode
	switch marshaler := receiverOf(v).(type) {
	case encoding.TextAppender:
		text, _ = marshaler.AppendText(nil)
	case encoding.TextMarshaler:
		text, _ = marshaler.MarshalText()
	}
	return w.checkText(string(text))
}

// checkText keeps the text out of its error, since that is logged.
func (w valueWalk) checkText(text string) error {
	if w.checksText && !utf8.ValidString(text) {
		return ErrNotUTF8
	}
	return nil
}

type zeroer interface{ IsZero() bool }

// isOmitted reports whether the option omitzero leaves a value out.
func isOmitted(v reflect.Value) bool {
	if decider, ok := receiverOf(v).(zeroer); ok {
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
	return settable(v).Addr().Interface()
}

// settable returns a copy of a value that has an address.
func settable(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	return copied
}
