package exactjson

import (
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// encoding/json has this option only on a Decoder, and a new one for each value costs as much as the work itself.
var knownFieldsOnly = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsonv2.RejectUnknownMembers(true))

// unmarshalKnown is json.Unmarshal that refuses unknown fields. It reports whether it has succeeded.
func unmarshalKnown(data []byte, pointer any) bool {
	return jsonv2.Unmarshal(data, pointer, knownFieldsOnly) == nil
}

// UnmarshalAll is Unmarshal that also returns the result of CheckFields. If the type has all fields, it decodes only once.
func UnmarshalAll(data []byte, pointer any) (lost, err error) {
	if !mayRound(data, pointer) {
		if unmarshalKnown(data, pointer) {
			return nil, nil
		}
		reflect.ValueOf(pointer).Elem().SetZero()
	}
	if err := Unmarshal(data, pointer); err != nil {
		return nil, err
	}
	return CheckFields(data, reflect.TypeOf(pointer).Elem()), nil
}

// CheckFields returns an error if a type lacks a field of data that is not zero. If data in turn lacks a field of the type, the error says
// that the field looks renamed.
func CheckFields(data []byte, t reflect.Type) error {
	err := DecodeStrictly(data, reflect.New(t).Interface())
	if err == nil {
		return nil
	}
	var stored any
	if DecodeStrictly(data, &stored) != nil {
		return err
	}
	absent := absentFrom(stored, NamesOf(t))
	dropZeros(stored)
	pruned, marshalErr := json.Marshal(stored)
	err = cmp.Or(marshalErr, DecodeStrictly(pruned, reflect.New(t).Interface()))
	if err != nil && len(absent) > 0 && strings.Contains(err.Error(), "unknown") {
		return fmt.Errorf("%w, which looks renamed, since %s is not stored; keep the old name in the field's json tag, or if both "+
			"forms are stored, give the type an UnmarshalJSON that reads both", err, quote(absent))
	}
	return err
}

// absentFrom returns the names for which decoded JSON has no key, at any depth.
func absentFrom(value any, names Names) []string {
	keys := map[string]bool{}
	addKeys(keys, value)
	return slices.DeleteFunc(names.list(), func(name string) bool {
		return keys[strings.ToLower(name[strings.LastIndexByte(name, '.')+1:])]
	})
}

func addKeys(keys map[string]bool, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, element := range value {
			keys[strings.ToLower(key)] = true
			addKeys(keys, element)
		}
	case []any:
		for _, element := range value {
			addKeys(keys, element)
		}
	}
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
	return hideDecodedData(decoder.Decode(pointer), data, pointer)
}
