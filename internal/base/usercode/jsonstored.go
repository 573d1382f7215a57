package usercode

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"time"
)

// This file finds what json.Unmarshal loses of stored JSON.

// DecodesItself reports whether JSON leaves the decoding of a type to a method of its pointer.
func DecodesItself(t reflect.Type) bool {
	return implements(t, true, reflect.TypeFor[json.Unmarshaler]()) || implements(t, true, jsonUnmarshalerFrom)
}

// HasDecoder reports whether decoding a type can call a method of the application, at any depth.
func HasDecoder(t reflect.Type) bool {
	return hasDecoder(t, map[reflect.Type]bool{reflect.TypeFor[time.Time](): true, reflect.TypeFor[json.RawMessage](): true})
}

func hasDecoder(t reflect.Type, isCleared map[reflect.Type]bool) bool {
	if isCleared[t] {
		return false
	}
	isCleared[t] = true // a type may contain itself
	if t.Kind() == reflect.Pointer {
		return hasDecoder(t.Elem(), isCleared)
	}
	if DecodesItself(t) || implements(t, true, reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return true
	}
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		return hasDecoder(t.Elem(), isCleared)
	case reflect.Map:
		return hasDecoder(t.Key(), isCleared) || hasDecoder(t.Elem(), isCleared)
	case reflect.Struct:
		return slices.ContainsFunc(jsonStructOf(t).fields, func(f jsonField) bool { return hasDecoder(f.of, isCleared) })
	}
	return false
}

// CheckFields returns an error if a type lacks a field of data that is not zero.
func CheckFields(data []byte, t reflect.Type) error {
	err := DecodeStrictly(data, reflect.New(t).Interface())
	if err == nil {
		return nil
	}
	var stored any
	if DecodeStrictly(data, &stored) != nil {
		return err
	}
	dropZeros(stored)
	pruned, marshalErr := json.Marshal(stored)
	return cmp.Or(marshalErr, DecodeStrictly(pruned, reflect.New(t).Interface()))
}

// dropZeros removes the fields of decoded JSON that are the encoding of a Go zero value, and reports whether the whole value is zero.
func dropZeros(value any) (isZero bool) {
	switch value := value.(type) {
	case map[string]any:
		maps.DeleteFunc(value, func(_ string, field any) bool { return dropZeros(field) })
		return len(value) == 0
	case []any:
		for _, element := range value {
			dropZeros(element)
		}
		return len(value) == 0
	}
	return value == nil || value == false || value == json.Number("0") || value == "" || value == "0001-01-01T00:00:00Z"
}

// DecodeStrictly refuses unknown fields. It keeps numbers as text, since they need not fit a float64.
func DecodeStrictly(data []byte, pointer any) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	decoder.UseNumber()
	return decoder.Decode(pointer)
}

// longInteger matches an integer that may not fit a float64, with the character before it. The last group is empty unless those digits
// only begin a fraction or a text.
var longInteger = regexp.MustCompile(`(?:^|[:,\[\s])-?(\d{16,})([^,\]}\s]?)`)

var errRounded = errors.New("an interface gets each number as a float64, which changes integers above 2^53")

// CheckIntegers returns an error if an integer of data changes because a type has an interface in its place.
func CheckIntegers(data []byte, t reflect.Type) error {
	// The search for interfaces ends at a Loss.
	if known := JSONTypeOf(reflect.PointerTo(t)); !known.hasInterface && known.Loss == nil {
		return nil
	}
	if !longInteger.Match(data) {
		return nil
	}
	exact, usual := reflect.New(t).Interface(), reflect.New(t).Interface()
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if cmp.Or(decoder.Decode(exact), json.Unmarshal(data, usual)) != nil || reflect.DeepEqual(exact, usual) {
		return nil
	}
	want, _ := json.Marshal(exact) // a type that does not encode gives no warning
	got, _ := json.Marshal(usual)
	kept := longIntegers(got)
	for digits := range longIntegers(want) {
		if !kept[digits] {
			return errRounded
		}
	}
	return nil
}

// longIntegers returns the digits of those integers in JSON that may not fit a float64.
func longIntegers(data []byte) map[string]bool {
	found := map[string]bool{}
	for _, match := range longInteger.FindAllSubmatch(data, -1) {
		if len(match[2]) == 0 {
			found[string(match[1])] = true
		}
	}
	return found
}
