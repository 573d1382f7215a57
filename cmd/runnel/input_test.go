package main

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/ops"
	"github.com/runnelmq/runnel/internal/testkit"
)

var (
	valueInput = inputFormat{}
	keyInput   = inputFormat{lineFormat: lineFormat{key: true, separator: "\t"}}
	rawInput   = inputFormat{lineFormat: lineFormat{raw: true}}
	jsonInput  = inputFormat{json: true}
)

func readInput(f inputFormat, text string) []inputRecord {
	return slices.Collect(f.records(iotest.OneByteReader(strings.NewReader(text)), func(string, ...any) {}))
}

// inputCases give the values of an input, and the start of its error.
var inputCases = []struct {
	format            inputFormat
	text, values, err string
}{
	{valueInput, "", `[]`, ""},
	{valueInput, "\ufeff", `[]`, ""},
	{valueInput, "\ufeffa\r\n\r\n\ufeffb\r\n\r\n\n", `["a" "" "b"]`, ""},
	{valueInput, "a\rb\n \xe9\x00 \nc", `["a\rb" " \xe9\x00 " "c"]`, ""},
	{valueInput, `"a\n"` + "\n$'a\n$'a'b'", `["\"a\\n\"" "$'a" "$'a'b'"]`, ""},
	{valueInput, "\xff\xfea\x00\r\x00\n\x00\x3d\xd8\x0a\xde", `["a" "😊"]`, ""},
	{valueInput, "\xfe\xff\x00\xe9\x00\n\x00", `["é"]`, "2: the input has half"},
	{valueInput, "\xff\xfe\x3d\xd8a\x00", `[]`, "1: the input has half"},
	{valueInput, "\xff\xfe\x00\x00a\x00\x00\x00", `[]`, "1: the input is UTF-32"},
	{valueInput, "a\x00b\x00c\x00\n\x00", `[]`, "1: the input looks like UTF-16"},
	{valueInput, "a\rb\r", `[]`, "1: the input has CR"},
	{rawInput, "\xff\xfe\r\n\\N\n$''\n\n", `["\xff\xfe\r" "\\N" "$''" ""]`, ""},
	{keyInput, "k\ta\tb\n  \nk v\n", `["a\tb"]`, "3: no key separator"},
	{jsonInput, "\ufeff {\"value\": 1.50 }\r\n \r\n" + `{"value":"\ud83d\ude0a\\ud800\ufffd"}`, `["1.50" "😊\\ud800�"]`, ""},
	{jsonInput, `{"value":"\ud800"}`, `[]`, `1: "value": \ud800 is half`},
	{jsonInput, "{\"value\":\"\xe9\"}", `[]`, "1: the line is not UTF-8"},
	{jsonInput, `{"value":1}{"value":2}`, `[]`, "1: want one JSON object per line"},
	{jsonInput, `[{"value":1}]`, `[]`, "1: want one JSON object per line, not an array"},
	{jsonInput, `"a"`, `[]`, "1: want a JSON object"},
	{jsonInput, `{"key":"k"}`, `[]`, `1: "value" is missing`},
	{jsonInput, `{"value":1,"value":2}`, `[]`, `1: "value": it is given twice`},
	{jsonInput, `{"id":1,"value":2}`, `[]`, `1: "id": a record has`},
	{jsonInput, `{"value":{"base64":"!"}}`, `[]`, `1: "value": illegal base64`},
	{jsonInput, `{"value":1,"timestamp":1772334000}`, `[]`, `1: "timestamp": the number is too small`},
	{jsonInput, `{"value":1,"partition":4294967296}`, `[]`, `1: "partition": the number is too large`},
	{jsonInput, `{"value":1,"headers":[{"a":"b"}]}`, `[]`, `1: "headers": want`},
}

// Input as editors and other tools save it gives the right values, or an error with the line and the cause.
func TestInput(t *testing.T) {
	for _, c := range inputCases {
		var values [][]byte
		var err string
		for _, r := range readInput(c.format, c.text) {
			if r.err != nil {
				err = fmt.Sprint(r.line, ": ", r.err)
			} else {
				values = append(values, r.Value)
			}
		}
		if got := fmt.Sprintf("%q", values); got != c.values || !strings.HasPrefix(err, c.err) || c.err == "" && err != "" {
			t.Errorf("%q: got %s %s, want %s %s", c.text, got, err, c.values, c.err)
		}
	}
}

// No input makes a parser panic, and raw input keeps every byte.
func FuzzInput(f *testing.F) {
	for _, c := range inputCases {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, format := range []inputFormat{valueInput, keyInput, jsonInput} {
			readInput(format, text)
		}
		var all []byte
		for _, r := range readInput(rawInput, text+"\n") {
			all = rawInput.append(all, &r.Record)
		}
		testkit.Eq(t, "raw", string(all), text+"\n")
	})
}

// What consume prints is safe for a terminal, and produce reads it back to the same record.
func FuzzRoundTrip(f *testing.F) {
	for i, s := range []string{
		"", " ", `\N`, "null", "$'a'", "a\r", "a\nb", "\ufeffa", "\xff\xfe", "a:", "\x1b]0;\a", "\u009b\u202e\x7f", "'\\\t\n",
		`{"base64":""}`, "\ufffd\n",
	} {
		f.Add(s, s, "::", int64(1)<<(4*i), false)
		f.Add(s, s, "\t", int64(0), i == 1)
	}
	f.Fuzz(func(t *testing.T, key, value, separator string, ms int64, null bool) {
		check := func(format inputFormat, line string, want ops.Record) {
			if !utf8.ValidString(line) || strings.ContainsFunc(line[:len(line)-1], func(r rune) bool {
				return r != '\t' && unicode.In(r, unicode.Cc, unicode.Bidi_Control)
			}) {
				t.Errorf("%q is not safe", line)
			}
			if got := readInput(format, line); !reflect.DeepEqual(got, []inputRecord{{want, 1, nil}}) {
				t.Errorf("%q: got %#v, want %#v", line, got, want)
			}
		}
		k, v := []byte(key), []byte(value)
		if null {
			k, v = nil, nil
		}
		r := ops.Record{Partition: -1, Timestamp: -1, Value: v}
		check(valueInput, string(valueInput.append(nil, &r)), r)
		if r.Key = k; checkSeparator(separator) == nil {
			format := inputFormat{lineFormat: lineFormat{key: true, separator: separator}}
			check(format, string(format.append(nil, &r)), r)
		}
		header := ops.Header{Key: []byte(key), Value: v}
		r.Partition, r.Timestamp, r.Headers = 3, max(ms, -1), []ops.Header{header, header}
		check(jsonInput, testkit.Must(jsonLine(toJSON("t", &r)))(t), r)
	})
}
