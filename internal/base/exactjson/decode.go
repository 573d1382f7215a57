package exactjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"strconv"
	"strings"
	"sync"
)

// DecodesItself reports whether JSON leaves the decoding of a type to a method of its pointer.
func DecodesItself(t reflect.Type) bool {
	u := use{t, true}
	return u.implements(jsonUnmarshaler) || u.implements(jsonUnmarshalerFrom)
}

var interfaceFillers sync.Map

// fillsInterface reports whether JSON can put a value into an interface when it decodes a type. Unlike contentOf, it looks behind
// marshalers, which have no part in decoding.
func fillsInterface(t reflect.Type) bool {
	return cached(&interfaceFillers, t, func(t reflect.Type) (fills bool) {
		visitTypes(t, func(t reflect.Type) (goesOn bool) {
			goesOn = !hasDecoder(t)
			fills = fills || (goesOn && t.Kind() == reflect.Interface)
			return goesOn
		})
		return fills
	})
}

// Unmarshal is json.Unmarshal into a zero value, except that an interface gets an integer beyond ±2⁵³ as an int64, and a number that is too
// large for that or for a float64 as a json.Number. Its error quotes no data, unless a decoder asks for a retry. It wraps the original.
func Unmarshal(data []byte, pointer any) error {
	if !mayRound(data, pointer) || !json.Valid(data) {
		err := json.Unmarshal(data, pointer)
		if !mayHaveOverflowed(err, pointer) {
			return hideDecodedData(err, data, pointer)
		}
		reflect.ValueOf(pointer).Elem().SetZero()
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	err := decoder.Decode(pointer)
	convertNumbers(reflect.ValueOf(pointer))
	return hideDecodedData(err, data, pointer)
}

// mayHaveOverflowed reports whether json.Unmarshal may have failed for a number in an interface, such as 1e999.
func mayHaveOverflowed(err error, pointer any) bool {
	mismatch, ok := err.(*json.UnmarshalTypeError)
	return ok && mismatch.Type == reflect.TypeFor[float64]() && fillsInterface(reflect.TypeOf(pointer))
}

// mayRound reports whether json.Unmarshal could put an integer into an interface that a float64 does not hold.
func mayRound(data []byte, pointer any) bool {
	const shortest = len("9007199254740993")
	if !fillsInterface(reflect.TypeOf(pointer)) {
		return false
	}
	digits := 0
	for _, b := range data {
		digits++
		if b < '0' || b > '9' {
			digits = 0
		}
		if digits == shortest {
			return true
		}
	}
	return false
}

// convertNumbers replaces each json.Number that a decoder has put into an interface of a value.
func convertNumbers(v reflect.Value) {
	if !v.IsValid() || !fillsInterface(v.Type()) {
		return
	}
	switch v.Kind() {
	case reflect.Interface:
		if !v.IsNil() {
			v.Set(reflect.ValueOf(convertDynamic(v.Interface())))
		}
	case reflect.Pointer:
		convertNumbers(v.Elem())
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			convertNumbers(v.Index(i))
		}
	case reflect.Map:
		for entries := v.MapRange(); entries.Next(); {
			element := settable(entries.Value())
			convertNumbers(element)
			v.SetMapIndex(entries.Key(), element)
		}
	case reflect.Struct:
		for _, f := range fieldsOf(v.Type()) {
			if value, ok := f.in(v); ok {
				convertNumbers(value)
			}
		}
	}
}

// convertDynamic is convertNumbers for the content of an interface.
func convertDynamic(value any) any {
	switch value := value.(type) {
	case json.Number:
		return convertNumber(value)
	case []any:
		for i, element := range value {
			value[i] = convertDynamic(element)
		}
	case map[string]any:
		for key, element := range value {
			value[key] = convertDynamic(element)
		}
	}
	return value
}

func convertNumber(number json.Number) any {
	const largestExact = 1 << 53
	if !strings.ContainsAny(string(number), ".eE") {
		switch integer, err := number.Int64(); {
		case errors.Is(err, strconv.ErrRange):
			return number
		case integer > largestExact || integer < -largestExact:
			return integer
		}
	}
	if float, err := number.Float64(); err == nil {
		return float
	}
	return number
}
