package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// This file converts the columns and fields whose types the user has named with --types.

const timeType cellType = "a time"

var typesByName = map[string]cellType{"text": textType, "number": numberType, "boolean": booleanType, "time": timeType, "json": jsonType}

// namedType is an element of --types.
type namedType struct {
	name string
	cellType
}

// addTypes parses a list such as at=time,active=boolean.
func (o *rowOptions) addTypes(list string) error {
	for element := range strings.SplitSeq(list, ",") {
		i := strings.LastIndexByte(element, '=')
		named := namedType{element[:max(i, 0)], typesByName[strings.ToLower(element[i+1:])]}
		if named.name == "" || named.cellType == "" {
			return errors.New("want NAME=TYPE, where TYPE is text, number, boolean, time or json")
		}
		if slices.ContainsFunc(o.types, func(other namedType) bool { return other.name == named.name }) {
			return fmt.Errorf("%q is named twice", named.name)
		}
		o.types = append(o.types, named)
	}
	return nil
}

// longNumber matches a text that has a whole year, or is a count of days or seconds.
var longNumber = regexp.MustCompile(`\d{4}`)

// encodeAs returns the JSON of a cell or a field that has a named type.
func (o *rowOptions) encodeAs(named namedType, v fieldValue, line int, notes *inputNotes) ([]byte, error) {
	word := strings.TrimSpace(string(v.text))
	isZeroDate := named.cellType == timeType && strings.HasPrefix(word, "0000-00-00") // it is MySQL's
	switch {
	case named.cellType == textType && word != nullField:
		return jsonString(string(v.text)), nil
	case isNullCell(word) || isZeroDate:
		return []byte("null"), nil
	case named.cellType == timeType && decodesAsTime(word): // it keeps its zone
		return jsonString(word), nil
	case named.cellType == timeType:
		times := o.format.times
		times.reader.AllowsEarly = true
		t, err := times.readField(notes, line, named.name, v)
		if year := t.Time().Year(); year > time.Now().Year() && !longNumber.MatchString(word) {
			notes.once("line %d: %q is read as a date in %d, since a year of two digits is from 1969 to 2068", line, word, year)
		}
		return jsonString(t.Time().Format(time.RFC3339Nano)), err
	}
	if encoded := encodeWord(named.cellType, word); encoded != nil {
		return encoded, nil
	}
	return nil, fmt.Errorf("%q is %.40q, which is not %s", named.name, word, named.cellType)
}

// encodeWord returns the JSON of a number, a boolean or JSON, or nil if the word is not of that type.
func encodeWord(t cellType, word string) []byte {
	var compact bytes.Buffer
	switch {
	case t == booleanType && isOneOf(word, "1", "-1", "true", "t", "yes", "y", "on"):
		return []byte("true")
	case t == booleanType && isOneOf(word, "0", "false", "f", "no", "n", "off"):
		return []byte("false")
	case t == numberType:
		return encodeNumber(word)
	case t == jsonType && json.Compact(&compact, []byte(word)) == nil:
		return compact.Bytes()
	}
	return nil
}

// encodeNumber also takes +5, 007 and .5, which JSON does not. It returns nil for any other word.
func encodeNumber(word string) []byte {
	sign := ""
	if word[0] == '-' {
		sign = "-"
	}
	digits := strings.TrimPrefix(word, cmp.Or(sign, "+"))
	if !strings.ContainsAny(digits, "0123456789") || !strings.ContainsAny(digits[:1], ".0123456789") {
		return nil
	}
	digits = strings.TrimLeft(digits, "0")
	if digits == "" || digits[0] < '1' || digits[0] > '9' {
		digits = "0" + digits
	}
	if !jsonNumber.MatchString(digits) {
		return nil
	}
	return []byte(sign + withoutZeroFraction(digits))
}

func isOneOf(word string, spellings ...string) bool {
	return slices.ContainsFunc(spellings, func(spelling string) bool { return strings.EqualFold(word, spelling) })
}

func decodesAsTime(text string) bool { return new(time.Time).UnmarshalText([]byte(text)) == nil }

// noteUndecodableTime notes the first text of a column if it is a date that a time.Time does not decode.
func noteUndecodableTime(notes *inputNotes, line int, name, text string) (isNoted bool) {
	if _, err := strconv.ParseFloat(text, 64); err == nil || decodesAsTime(text) {
		return false
	}
	_, err := notation.TimeReader{AllowsEarly: true}.Read(text)
	isDate := err == nil || errors.Is(err, notation.ErrUnclearOrder) || errors.Is(err, notation.ErrUnclearZone)
	if isDate {
		notes.notef("line %d: %.40q has %q, which a time.Time does not decode; --types %.50q converts it", line, name, text, name+"=time")
	}
	return isDate
}

// withTypes returns a row of JSON in which the fields with named types are converted. A row may lack such a field.
func (j *jsonRows) withTypes(object []byte) ([]byte, error) {
	for _, named := range j.types {
		if len(valuesAtPath(object, named.name)) == 0 {
			continue
		}
		j.isFound[named.name] = true
		old, err := findField(object, named.name)
		if err != nil {
			return nil, err
		}
		if old[0] == 'n' || (named.cellType == jsonType && old[0] != '"') {
			continue
		}
		v, err := readField(object, named.name)
		if err != nil {
			return nil, err
		}
		encoded, err := j.encodeAs(named, v, j.number, j.notes)
		if err != nil {
			return nil, err
		}
		start := cap(object) - cap(old) // old is a part of object
		object = slices.Concat(object[:start], encoded, object[start+len(old):])
	}
	return object, nil
}

// checkTypesFound returns an error if no row has had a field that --types names.
func (j *jsonRows) checkTypesFound() error {
	for _, named := range j.types {
		if !j.isFound[named.name] {
			return fmt.Errorf("--types: no row has a field %q", named.name)
		}
	}
	return nil
}

// noteTimes looks for times among the fields of the first value.
func (j *jsonRows) noteTimes(value []byte) {
	if j.hasNotedTimes {
		return
	}
	j.hasNotedTimes = true
	_ = eachMember(value, func(name, v []byte) error { // a value that is no object has no fields
		if v[0] != '"' {
			return nil
		}
		if text, err := parseJSONString(v); err == nil {
			noteUndecodableTime(j.notes, j.number, string(name), string(text))
		}
		return nil
	})
}
