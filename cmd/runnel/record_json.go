package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/ops"
)

// jsonRecord is a record as a line of JSON. Bytes are null, or as ops.Text has them.
type jsonRecord struct {
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	Offset    int64        `json:"offset"`
	Timestamp any          `json:"timestamp"` // RFC 3339; ms after the year 9999; null if there is none
	Key       any          `json:"key"`
	Value     any          `json:"value"`
	Headers   []jsonHeader `json:"headers,omitempty"`
}

type jsonHeader struct {
	Key   any `json:"key"`
	Value any `json:"value"`
}

func toJSON(topic string, r *ops.Record) jsonRecord {
	j := jsonRecord{topic, r.Partition, r.Offset, nil, jsonBytes(r.Key), jsonBytes(r.Value), nil}
	if t := time.UnixMilli(r.Timestamp).UTC(); t.Year() > 9999 {
		j.Timestamp = r.Timestamp
	} else if r.Timestamp >= 0 {
		j.Timestamp = formatTime(t)
	}
	for _, h := range r.Headers {
		j.Headers = append(j.Headers, jsonHeader{ops.Text(h.Key), jsonBytes(h.Value)})
	}
	return j
}

func jsonBytes(b []byte) any {
	switch {
	case b == nil:
		return nil
	case utf8.Valid(b):
		return string(b) // faster than ops.Text
	}
	return ops.Text(b)
}

// parseJSONRecord reads a line of JSON. It refuses what encoding/json would silently drop or replace.
func parseJSONRecord(line []byte) (ops.Record, error) {
	r := ops.Record{Partition: -1, Timestamp: -1}
	if !utf8.Valid(line) {
		return r, errors.New(`the line is not UTF-8; convert the file, or write bytes as {"base64": "…"}`)
	}
	if line = bytes.TrimSpace(line); bytes.HasPrefix(line, []byte("[")) {
		return r, errors.New("want one JSON object per line, not an array; jq -c '.[]' converts it")
	}
	if !json.Valid(line) {
		return r, fmt.Errorf("want one JSON object per line: %w", json.Unmarshal(line, new(any)))
	}
	var seen []string
	err := eachMember(line, func(name string, v []byte) error {
		if slices.Contains(seen, name) {
			return errors.New("it is given twice")
		}
		seen = append(seen, name)
		return setMember(&r, name, v)
	})
	if err == nil && !slices.Contains(seen, "value") {
		err = errors.New(`"value" is missing; a tombstone has "value": null`)
	}
	return r, err
}

func setMember(r *ops.Record, name string, v []byte) (err error) {
	null := string(v) == "null"
	switch name {
	case "key":
		r.Key, err = parseJSONBytes(v)
	case "value":
		r.Value, err = parseJSONBytes(v)
	case "headers":
		r.Headers, err = parseJSONHeaders(v)
	case "partition":
		if !null {
			r.Partition, err = parseNumber(strings.TrimSuffix(strings.Trim(string(v), `"`), ".0"), int32(-1))
		}
	case "timestamp":
		if v, err = parseJSONBytes(v); err == nil && !null {
			r.Timestamp, err = parseTime(string(v))
		}
	case "topic", "offset", "attempts", "failed_at", "reason": // printed by consume and dead-letters
	default:
		err = errors.New("a record has key, value, headers, timestamp and partition; " +
			"--format lines stores whole lines as values")
	}
	return err
}

// eachMember calls fn for the members of an object, in order. The JSON is valid.
func eachMember(object []byte, fn func(name string, v []byte) error) error {
	if object[0] != '{' {
		return fmt.Errorf("want a JSON object, not %.20s", object)
	}
	d := json.NewDecoder(bytes.NewReader(object))
	for _, _ = d.Token(); d.More(); {
		token, _ := d.Token()
		name, _ := token.(string)
		var v json.RawMessage
		err := d.Decode(&v)
		if err == nil {
			err = fn(name, v)
		}
		if err != nil {
			return fmt.Errorf("%.40q: %w", name, err)
		}
	}
	return nil
}

// jsonEscapes matches the escapes of a JSON string. Its group is a surrogate without its other half.
var jsonEscapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)

// parseJSONBytes undoes jsonBytes. Any other JSON value stands for its own text.
func parseJSONBytes(v []byte) ([]byte, error) {
	switch v[0] {
	case 'n':
		return nil, nil
	case '"':
		if bytes.IndexByte(v, '\\') < 0 {
			return v[1 : len(v)-1], nil
		}
		var s string
		err := json.Unmarshal(v, &s)
		if strings.ContainsRune(s, utf8.RuneError) {
			for _, m := range jsonEscapes.FindAllSubmatch(v, -1) {
				if m[1] != nil {
					return nil, fmt.Errorf(`%s is half a character; write bytes as {"base64": "…"}`, m[1])
				}
			}
		}
		return []byte(s), err
	case '{':
		var members map[string]json.RawMessage
		if json.Unmarshal(v, &members) == nil && len(members) == 1 && members["base64"] != nil {
			var t ops.Text
			err := t.UnmarshalJSON(v)
			return []byte(t), err
		}
	}
	return v, nil
}

// parseJSONHeaders reads a list of keys and values, or an object.
func parseJSONHeaders(v []byte) (headers []ops.Header, err error) {
	if v[0] == '{' {
		err = eachMember(v, func(name string, v []byte) error {
			value, err := parseJSONBytes(v)
			headers = append(headers, ops.Header{Key: []byte(name), Value: value})
			return err
		})
		return headers, err
	}
	invalid := errors.New(`want [{"key": …, "value": …}] or {"name": "value"}`)
	var items []map[string]json.RawMessage
	if json.Unmarshal(v, &items) != nil {
		return nil, invalid
	}
	for _, item := range items {
		if len(item) != 2 || item["key"] == nil || item["value"] == nil || item["key"][0] == 'n' {
			return nil, invalid
		}
		key, keyErr := parseJSONBytes(item["key"])
		value, err := parseJSONBytes(item["value"])
		if err = errors.Join(keyErr, err); err != nil {
			return nil, err
		}
		headers = append(headers, ops.Header{Key: key, Value: value})
	}
	return headers, nil
}
