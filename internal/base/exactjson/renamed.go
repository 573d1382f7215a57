package exactjson

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
)

// CheckRenamed returns an error that names both fields if an object of data has a field that is not zero and that its type lacks, and
// lacks a field that its type always writes. No value of the type encodes like that, and a mere addition or removal of fields does not
// lead to it. data must have been written from a Go value.
func CheckRenamed(data []byte, t reflect.Type) error {
	var stored any
	if DecodeStrictly(data, &stored) != nil {
		return nil // decoding it has failed too
	}
	return checkRenamed(stored, t)
}

func checkRenamed(stored any, t reflect.Type) error {
	if hasDecoder(t) {
		return nil
	}
	var elements []any
	object, _ := stored.(map[string]any)
	switch t.Kind() {
	case reflect.Struct:
		return checkObject(object, t)
	case reflect.Pointer:
		elements = []any{stored}
	case reflect.Slice, reflect.Array:
		elements, _ = stored.([]any)
	case reflect.Map:
		for _, key := range slices.Sorted(maps.Keys(object)) {
			elements = append(elements, object[key])
		}
	}
	for _, element := range elements {
		if element == nil { // or a type that points to itself would never end
			continue
		}
		if err := checkRenamed(element, t.Elem()); err != nil {
			return err
		}
	}
	return nil
}

func checkObject(object map[string]any, t reflect.Type) error {
	fields := fieldsOf(t)
	isStored := make([]bool, len(fields))
	var unknown, absent []string
	for _, name := range slices.Sorted(maps.Keys(object)) {
		i := indexOfName(fields, name)
		if i < 0 {
			if !plainLayoutOf(t).hasFallback && !dropZeros(object[name]) {
				unknown = append(unknown, name)
			}
			continue
		}
		isStored[i] = true
		if err := checkRenamed(object[name], fields[i].of); err != nil {
			return err
		}
	}
	for i, f := range fields {
		if !isStored[i] && !f.omitsZero && !f.omitsEmpty && !f.isBehindPointer {
			absent = append(absent, f.name)
		}
	}
	if writesFields := (use{t, true}).marshaler() == nil; !writesFields || len(unknown) == 0 || len(absent) == 0 {
		return nil
	}
	return fmt.Errorf("%s is stored and %s is not, but %v has only the latter", quote(unknown), quote(absent), t)
}
