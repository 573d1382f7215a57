package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file takes a record's key and timestamp from the fields of its value, which is a JSON object.

// takesFields reports whether a flag names a field.
func (f *inputFormat) takesFields() bool { return f.keyField != "" || f.times.field != "" }

// takeFields sets the key and the timestamp of the record of a line. A tombstone has no fields, and stays as it is.
func (f *inputFormat) takeFields(notes *inputNotes, line int, r *ops.Record) error {
	isTombstone := r.Value == nil && r.Key != nil
	if !f.takesFields() || isTombstone {
		return nil
	}
	object := bytes.TrimSpace(r.Value)
	if err := checkObject(object); err != nil {
		return err
	}
	if f.keyField != "" {
		key, err := readField(object, f.keyField)
		if err != nil {
			return err
		}
		r.Key = key.text
	}
	if f.times.field == "" {
		return nil
	}
	at, err := readField(object, f.times.field)
	if err != nil {
		return err
	}
	r.Timestamp, err = f.times.read(notes, line, at)
	return err
}

// checkObject refuses a value that is not a JSON object, and says how to read what it seems to be.
func checkObject(value []byte) error {
	const want = "want one JSON object per line to take fields from"
	switch {
	case fileKind(value) != "":
		return fmt.Errorf("%s, but the input is %s", want, fileKind(value))
	case bytes.HasPrefix(value, []byte("[")):
		return errors.New(want + ", not an array; jq -c '.[]' converts it")
	case !bytes.HasPrefix(value, []byte("{")):
		return fmt.Errorf("%s, not %.40q; --format csv reads rows and columns", want, value)
	case len(value) == 1:
		return errors.New(want + "; jq -c . joins an object's lines")
	case !json.Valid(value):
		return fmt.Errorf("%s: %w", want, json.Unmarshal(value, new(json.RawMessage)))
	}
	return nil
}

// fieldValue is the content of a field or a cell.
type fieldValue struct {
	text        []byte // a number as it is written, or a string without its quoting; nil for null and ""
	isMongoDate bool   // so a number is in milliseconds
}

// readField returns the value at a path in a valid object. The result may alias the object.
func readField(object []byte, path string) (fieldValue, error) {
	v, err := findField(object, path)
	if err != nil {
		return fieldValue{}, err
	}
	v, isMongoDate := unwrap(v, "$date")
	v, _ = unwrap(v, "$oid", "$uuid", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal")
	if v[0] == '{' || v[0] == '[' {
		return fieldValue{}, fmt.Errorf("the field %q is %.60s; want a string or a number, and write a nested field as a.b", path, v)
	}
	text, err := parseJSONBytes(v)
	if len(text) == 0 {
		text = nil
	}
	return fieldValue{text, isMongoDate}, err
}

// findField returns the JSON at a path in a valid object. The result aliases the object.
func findField(object []byte, path string) ([]byte, error) {
	found := valuesAtPath(object, path)
	switch {
	case len(found) == 0:
		return nil, fmt.Errorf("there is no field %q in %.100s", path, object)
	case len(found) > 1:
		return nil, fmt.Errorf("the field %q is given twice", path)
	}
	return found[0], nil
}

// valuesAtPath is valuesAt for a path from a flag. jq begins that with a dot, and JSONPath with a dollar and a dot.
func valuesAtPath(object []byte, path string) [][]byte {
	return valuesAt(object, strings.TrimPrefix(strings.TrimPrefix(path, "$."), "."))
}

// valuesAt returns all values that a path can mean in valid JSON. A dot leads into an object, or is part of a name, as in flattened data.
func valuesAt(container []byte, path string) (found [][]byte) {
	if container[0] != '{' {
		return nil
	}
	// The only error is a name with half a character, at which the search ends.
	_ = eachMember(container, func(name, v []byte) error {
		switch rest, isOnPath := strings.CutPrefix(path, string(name)); {
		case isOnPath && rest == "":
			found = append(found, v)
		case isOnPath && rest[0] == '.':
			found = append(found, valuesAt(v, rest[1:])...)
		}
		return nil
	})
	return found
}

// unwrap returns what is inside one of the given types of MongoDB's Extended JSON, such as {"$oid": "…"}, or else v itself.
func unwrap(v []byte, types ...string) (inner []byte, isWrapped bool) {
	for _, name := range types {
		if found := valuesAt(v, name); len(found) == 1 {
			return found[0], true
		}
	}
	return v, false
}
