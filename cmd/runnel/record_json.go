package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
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
	j := jsonRecord{topic, r.Partition, r.Offset, jsonTime(r.Timestamp), jsonBytes(r.Key), jsonBytes(r.Value), nil}
	for _, h := range r.Headers {
		j.Headers = append(j.Headers, jsonHeader{ops.Text(h.Key), jsonBytes(h.Value)})
	}
	return j
}

// jsonTime returns ms since 1970 in the form of jsonRecord.Timestamp.
func jsonTime(ms int64) any {
	switch t := time.UnixMilli(ms).UTC(); {
	case t.Year() > 9999:
		return ms
	case ms >= 0:
		return formatTime(t)
	}
	return nil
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

var errMemberTwice = errors.New("it is given twice")

// parseJSONRecord reads a line of JSON. It refuses what encoding/json would silently drop or replace. It stops at
// headers that take more than maxBytes.
func parseJSONRecord(line []byte, maxBytes int) (ops.Record, error) {
	line = bytes.TrimSpace(line)
	if isKcatRecord(line) {
		return parseKcatRecord(line, maxBytes)
	}
	r := ops.Record{Partition: -1, Timestamp: -1}
	if !utf8.Valid(line) {
		return r, errors.New(`the line is not UTF-8; convert the file, or write bytes as {"base64": "…"}`)
	}
	if bytes.HasPrefix(line, []byte("[")) {
		return r, errors.New("want one JSON object per line, not an array; jq -c '.[]' converts it")
	}
	if !json.Valid(line) {
		return r, fmt.Errorf("want one JSON object per line: %w", json.Unmarshal(line, new(json.RawMessage)))
	}
	var seen []string
	var job jobFields
	err := eachMember(line, func(member, v []byte) error {
		name := string(member)
		if slices.Contains(seen, name) {
			return errMemberTwice
		}
		seen = append(seen, name)
		switch name {
		case "timestamp":
			return setTimestamp(&r, v, line)
		case "job_id", "due", "job_kind":
			return job.setMember(name, v)
		case "group":
			if consumedJSON.Match(line) { // a listing of all queues has printed it
				return nil
			}
		}
		return setMember(&r, name, v, maxBytes)
	})
	job.applyTo(&r) // last, since they replace headers
	if err == nil && !slices.Contains(seen, "value") {
		err = errors.New(`"value" is missing; a tombstone has "value": null`)
	}
	return r, err
}

// setTimestamp reads the timestamp v of a line. In consume's own output a number is in ms, however unlikely it is.
func setTimestamp(r *ops.Record, v, line []byte) error {
	text, err := parseJSONBytes(v)
	if err != nil || text == nil {
		return err
	}
	r.Timestamp, err = notation.ParseTime(string(text))
	if r.Timestamp >= notation.MaxLikelyMillis && consumedJSON.Match(line) {
		return nil
	}
	return err
}

func setMember(r *ops.Record, name string, v []byte, maxBytes int) (err error) {
	switch name {
	case "key":
		r.Key, err = parseJSONBytes(v)
	case "value":
		r.Value, err = parseJSONBytes(v)
	case "headers":
		r.Headers, err = parseHeaders(v, maxBytes, eachJSONHeader)
	case "partition":
		if string(v) != "null" {
			r.Partition, err = parseNumber(strings.TrimSuffix(strings.Trim(string(v), `"`), ".0"), int32(-1))
		}
	case "topic", "offset", "attempts", "failed_at", "reason": // printed by consume, or in a saved listing of dead letters
	case "state", "ended_at", "last_error", "suspended", "outcome", "started_at", "result": // printed by jobs
	default:
		err = errors.New("a record has key, value, headers, timestamp, partition, job_id, job_kind and due; " +
			"--format lines stores whole lines as values")
	}
	return err
}

// eachMember calls fn for the members of an object, in order. The JSON is valid, and name and v may alias it.
func eachMember(object []byte, fn func(name, v []byte) error) error {
	if object[0] != '{' {
		return fmt.Errorf("want a JSON object, not %.20s", object)
	}
	var name []byte
	for part := range jsonParts(object) {
		if name == nil {
			name = part
			continue
		}
		text, err := parseJSONString(name)
		if err == nil {
			err = fn(text, part)
		}
		if err != nil {
			return fmt.Errorf("%.40q: %w", text, err)
		}
		name = nil
	}
	return nil
}

// jsonParts yields the elements of a valid array, or in turn the names and values of a valid object. Unlike a
// json.Decoder it copies nothing, so a long line takes no more memory than its own.
func jsonParts(container []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		depth, start := 0, 1
		inString := false
		for i := 1; i < len(container); i++ {
			switch c := container[i]; {
			case inString && c == '\\':
				i++
			case c == '"':
				inString = !inString
			case inString:
			case c == '{' || c == '[':
				depth++
			case depth > 0 && (c == '}' || c == ']'):
				depth--
			case depth == 0 && (c == ',' || c == ':' || c == '}' || c == ']'):
				part := bytes.TrimSpace(container[start:i])
				start = i + 1
				if len(part) > 0 && !yield(part) {
					return
				}
			}
		}
	}
}

// parseJSONBytes undoes jsonBytes. Any other JSON value stands for its own text. The result may alias v.
func parseJSONBytes(v []byte) ([]byte, error) {
	switch {
	case v[0] == 'n':
		return nil, nil
	case v[0] == '"':
		return parseJSONString(v)
	case v[0] == '{' && isBase64Object(v):
		var t ops.Text
		err := t.UnmarshalJSON(v)
		return []byte(t), err
	}
	return v, nil
}

// isBase64Object reports whether base64 is the only member of an object.
func isBase64Object(object []byte) bool {
	parts := 0
	for part := range jsonParts(object) {
		parts++
		if parts > 2 || (parts == 1 && string(part) != `"base64"`) {
			return false
		}
	}
	return parts == 2
}

// parseJSONString returns the bytes of a valid string. They may alias it.
func parseJSONString(v []byte) ([]byte, error) {
	if bytes.IndexByte(v, '\\') < 0 {
		return v[1 : len(v)-1], nil
	}
	var s string
	err := json.Unmarshal(v, &s)
	if strings.ContainsRune(s, utf8.RuneError) {
		if half := loneSurrogate(v); half != nil {
			return nil, fmt.Errorf(`%s is half a character; write bytes as {"base64": "…"}`, half)
		}
	}
	return []byte(s), err
}

// jsonEscape matches an escape of a JSON string. Its group is a surrogate without its other half.
var jsonEscape = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)

// loneSurrogate returns the first escape in a string that is half a character, or nil.
func loneSurrogate(v []byte) []byte {
	for {
		at := jsonEscape.FindSubmatchIndex(v)
		if at == nil {
			return nil
		}
		if at[2] >= 0 {
			return v[at[2]:at[3]]
		}
		v = v[at[1]:]
	}
}

var errJSONHeaders = errors.New(`want [{"key": …, "value": …}] or {"name": "value"}`)

// parseHeaders returns the headers that each finds in v. It fails if they take more than maxBytes in a record.
// It measures them before it keeps any, since a header takes many times its size in memory.
func parseHeaders(v []byte, maxBytes int, each func([]byte, func(ops.Header) error) error) ([]ops.Header, error) {
	count, size := 0, 0
	err := each(v, func(h ops.Header) error {
		const lengths = 2 // of key and value, at least a byte each
		count++
		size += lengths + len(h.Key) + len(h.Value)
		if size > maxBytes {
			return fmt.Errorf("%w: the headers alone exceed the topic's max.message.bytes of %d",
				stream.ErrRecordTooLarge, maxBytes)
		}
		return nil
	})
	if err != nil || count == 0 {
		return nil, err
	}
	headers := make([]ops.Header, 0, count)
	err = each(v, func(h ops.Header) error {
		headers = append(headers, h)
		return nil
	})
	return headers, err
}

// eachJSONHeader calls fn for the headers in v, a list of keys and values or an object. They may alias v.
func eachJSONHeader(v []byte, fn func(ops.Header) error) error {
	switch v[0] {
	case 'n':
		return nil
	case '{':
		return eachMember(v, func(name, v []byte) error {
			value, err := parseJSONBytes(v)
			if err != nil {
				return err
			}
			return fn(ops.Header{Key: name, Value: value})
		})
	case '[':
		for item := range jsonParts(v) {
			h, err := parseJSONHeader(item)
			if err == nil {
				err = fn(h)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	return errJSONHeaders
}

// parseJSONHeader reads an object with a key and a value.
func parseJSONHeader(item []byte) (h ops.Header, err error) {
	var key, value []byte
	err = eachMember(item, func(name, v []byte) error {
		switch {
		case string(name) == "key" && key == nil:
			key = v
		case string(name) == "value" && value == nil:
			value = v
		default:
			return errJSONHeaders
		}
		return nil
	})
	if err != nil || key == nil || value == nil || key[0] == 'n' {
		return h, errJSONHeaders
	}
	if h.Key, err = parseJSONBytes(key); err != nil {
		return h, err
	}
	h.Value, err = parseJSONBytes(value)
	return h, err
}
