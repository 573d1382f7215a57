package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file reads the lines of kcat -J. They are JSON, except that kcat copies bytes above 0x7f into strings, also if they are no UTF-8.

// isKcatRecord reports whether a line is an object with a payload and no value.
func isKcatRecord(line []byte) bool {
	if !bytes.HasPrefix(line, []byte("{")) || !bytes.Contains(line, []byte(`"payload"`)) || !json.Valid(line) {
		return false
	}
	var hasPayload, hasValue bool
	err := eachMember(line, func(name, _ []byte) error {
		hasPayload = hasPayload || string(name) == "payload"
		hasValue = hasValue || string(name) == "value"
		return nil
	})
	return err == nil && hasPayload && !hasValue
}

// parseKcatRecord is parseJSONRecord for a line that isKcatRecord.
func parseKcatRecord(line []byte, maxBytes int) (ops.Record, error) {
	r := ops.Record{Partition: -1, Timestamp: -1}
	var seen []string
	err := eachMember(line, func(member, v []byte) (err error) {
		name := string(member)
		if slices.Contains(seen, name) {
			return errMemberTwice
		}
		seen = append(seen, name)
		switch name {
		case "key":
			r.Key, err = parseKcatBytes(v)
		case "payload":
			r.Value, err = parseKcatBytes(v)
		case "headers":
			r.Headers, err = parseHeaders(v, maxBytes, eachKcatHeader)
		case "ts":
			r.Timestamp, err = parseNumber(string(v), int64(-1))
		case "partition":
			err = setMember(&r, name, v, maxBytes)
		case "topic", "offset", "tstype", "broker", "key_schema_id", "value_schema_id":
		case "key_error", "payload_error": // the null beside it is no tombstone
			err = errors.New("kcat could not decode this record, and has left its bytes out; dump it without -s")
		default:
			err = errors.New("a record of kcat has key, payload, headers, ts and partition; --format lines stores whole lines as values")
		}
		return err
	})
	return r, err
}

// parseKcatBytes reads a string or null. Other JSON, such as decoded Avro, stands for its own text. The result may alias v.
func parseKcatBytes(v []byte) ([]byte, error) {
	switch {
	case v[0] == 'n':
		return nil, nil
	case v[0] != '"':
		return v, nil
	case utf8.Valid(v):
		return parseJSONString(v)
	}
	return unescapeBinary(string(v[1 : len(v)-1]))
}

// unescapeBinary resolves the escapes in the text of a JSON string. It keeps the bytes that encoding/json would replace.
func unescapeBinary(text string) ([]byte, error) {
	out := make([]byte, 0, len(text))
	for text != "" {
		if strings.HasPrefix(text, `\/`) { // the only escape that Go lacks
			text = text[1:]
		}
		if text[0] != '\\' {
			out = append(out, text[0])
			text = text[1:]
			continue
		}
		r, _, rest, err := strconv.UnquoteChar(text, '"')
		if err != nil {
			return nil, fmt.Errorf("kcat does not write %.6s among bytes that are not UTF-8", text)
		}
		out = utf8.AppendRune(out, r)
		text = rest
	}
	return out, nil
}

var errKcatHeaders = errors.New(`want ["name", "value", …] or {"name": "value"}, where a value may be null`)

// eachKcatHeader is eachJSONHeader for names and values in turn, in a list or an object. A name may repeat in both.
func eachKcatHeader(v []byte, fn func(ops.Header) error) error {
	if v[0] == 'n' {
		return nil
	}
	if v[0] != '[' && v[0] != '{' {
		return errKcatHeaders
	}
	var name []byte
	expectsValue := false
	for part := range jsonParts(v) {
		isNullValue := expectsValue && part[0] == 'n'
		if part[0] != '"' && !isNullValue {
			return errKcatHeaders
		}
		text, err := parseKcatBytes(part)
		if err != nil {
			return err
		}
		if !expectsValue {
			name = text
		} else if err := fn(ops.Header{Key: name, Value: text}); err != nil {
			return err
		}
		expectsValue = !expectsValue
	}
	if expectsValue {
		return errKcatHeaders
	}
	return nil
}
