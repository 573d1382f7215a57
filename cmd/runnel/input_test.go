package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

var (
	valueInput = inputFormat{}
	keyInput   = inputFormat{key: true, separator: "\t"}
	rawInput   = inputFormat{raw: true}
	jsonInput  = inputFormat{syntax: jsonSyntax}
	commaInput = inputFormat{key: true, separator: ","}
	idInput    = inputFormat{id: true, key: true, separator: ","}
	csvInput   = inputFormat{syntax: csvSyntax}
)

func readInput(f inputFormat, text string) []inputRecord {
	f.maxRecordBytes = maxLineBytes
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
	{valueInput, "\xfe\xff\x00\xe9\x00\n\x00", `["é" "�"]`, ""},
	{valueInput, "PK\x03\x04\x14\x00", `[]`, "1: the input has a zero byte, and looks like a zip archive"},
	{valueInput, "\x00\x00\xfe\xff\x00\x00\x00a", `[]`, "1: the input has a zero byte, and looks like UTF-32"},
	{valueInput, "\xff\xfe\x00\x00a\x00\x00\x00", `[]`, "1: the input has a zero byte, and looks like UTF-32"},
	{valueInput, "a\x00b\x00c\x00\n\x00", `[]`, "1: the input has a zero byte, and looks like UTF-32, or UTF-16 without"},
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
	{jsonInput, `{"value":1,"timestamp":1772593200000000}`, `[]`, `1: "timestamp": the number is too large: it means the year 58141`},
	{jsonInput, `{"value":1,"timestamp":"1772593200000000000"}`, `[]`, `1: "timestamp": the number is too large`},
	{jsonInput, `{"value":1,"timestamp":202603010300}`, `[]`, `1: "timestamp": the number means the year 1976`},
	{jsonInput, `{"value":1,"timestamp":20260301030000}`, `[]`, `1: "timestamp": the number is too large`},
	{jsonInput, `{ "headers" : null , "value" : {"base64":"YQ==","b":[":,}\""]} }`, `["{\"base64\":\"YQ==\",\"b\":[\":,}\\\"\"]}"]`, ""},
	{jsonInput, `{"topic":"t","partition":0,"offset":0,"key":"","payload":"a\r"}`, `["a\r"]`, ""},
	{jsonInput, "{\"headers\":null,\"payload\":\"\xff\\u0000\\/\\u00e9\"}", `["\xff\x00/é"]`, ""},
	{jsonInput, `{"payload":{"base64": "YQ=="},"value_schema_id":7}`, `["{\"base64\": \"YQ==\"}"]`, ""},
	{jsonInput, `{"key":"payload","value":{"payload":1}}`, `["{\"payload\":1}"]`, ""},
	{jsonInput, `{"payload":null,"payload_error":"no schema"}`, `[]`, `1: "payload_error": kcat could not decode`},
	{jsonInput, `{"value":1,"payload":2}`, `[]`, `1: "payload": a record has`},
	{jsonInput, `{"payload":1,"payload":2}`, `[]`, `1: "payload": it is given twice`},
	{jsonInput, `{"schema":{},"payload":2}`, `[]`, `1: "schema": a record of kcat has`},
	{jsonInput, `{"payload":"","ts":"today"}`, `[]`, `1: "ts": want`},
	{jsonInput, `{"payload":"","headers":["a","b","c"]}`, `[]`, `1: "headers": want`},
	{jsonInput, `{"payload":"","headers":[null,"b"]}`, `[]`, `1: "headers": want`},
	{jsonInput, `{"payload":"","headers":{"a":["b"]}}`, `[]`, `1: "headers": want`},
	{jsonInput, "{\"payload\":\"\xff\\ud800\"}", `[]`, `1: "payload": kcat does not write \ud800`},
	{commaInput, `a,1` + "\n" + `"Smith, Ann","2 apples"`, `["1"]`, `2: the key would be "\"Smith"`},
	{keyInput, "\"5 disk\tsays \"hi\"", `["says \"hi\""]`, ""},
	{commaInput, `"5,disk`, `["disk"]`, ""},
	{inputFormat{encoding: charmap.Windows1252}, "K\xf6ln \x80", `["Köln €"]`, ""},
	{inputFormat{encoding: charmap.Windows1252}, "\ufeffKöln", `["Köln"]`, ""},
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

// A typed line is stored at once, even if it is shorter than a byte order mark.
func TestShortFirstLineDoesNotWait(t *testing.T) {
	for _, f := range []inputFormat{valueInput, {encoding: charmap.Windows1252}} {
		f.maxRecordBytes = maxLineBytes
		second := strings.NewReader("b\n")
		next, stop := iter.Pull(f.records(io.MultiReader(strings.NewReader("a\n"), second), t.Logf))
		record, _ := next()
		stop()
		kit.Eq(t, "the value", string(record.Value), "a")
		kit.Eq(t, "unread bytes of the second line", second.Len(), 2)
	}
}

// notesOf returns the notes about an input, one on each line.
func notesOf(f inputFormat, text string) (notes string) {
	f.maxRecordBytes = broker.DefaultMaxMessageBytes
	notef := func(format string, args ...any) { notes += fmt.Sprintf(format+"\n", args...) }
	for range f.records(strings.NewReader(text), notef) {
	}
	return notes
}

// Input that is stored, but was probably meant otherwise, gets one note. Other input gets none.
func TestInputNotes(t *testing.T) {
	colonInput := inputFormat{key: true, separator: ":"}
	keyed := inputFormat{syntax: csvSyntax, csv: csvOptions{keyColumn: "a"}}
	for _, c := range []struct {
		format     inputFormat
		text, note string
	}{
		{commaInput, "\"Smith\",2\n\"Jones\",3", "line 1: quotes are stored"},
		{commaInput, "a,1\nb,\"x, y\"", "line 2: quotes are stored"},
		{keyInput, "k\t\"a JSON string\"", ""},
		{colonInput, `{"id":1}:{"a":2}`, `line 1: the key "{\"id\"" ends`},
		{colonInput, `k:{"a":2}`, ""},
		{valueInput, "{\n \"a\": 1\n}", "each line is stored as a value, also where JSON"},
		{valueInput, "sep=;\na;b", "each line is stored as a value; --format csv"},
		{rawInput, "PK\x03\x04", "the input is a zip archive"},
		{valueInput, "a\nK\xf6ln\nM\xfcnchen", "line 2 is not UTF-8"},
		{jsonInput, `{"topic":"t","partition":0,"offset":0,"timestamp":1772593200000000,"value":1}`, "line 1: the timestamp is in the year 58141"},
		{csvInput, "Ann,apples\nBob,pears", `line 1 names the columns ["Ann" "apples"]`},
		{keyed, "a,b\nx,1\ny,2", ""},
		{keyed, "Report\na,b\nx,1", "line 2 names the columns"},
		{keyed, "a,b\n,(kg)\nx,1\ny,2", "line 2 is stored, but has no number"},
		{keyed, "a,b\nx,1\nTotal,1\n", ""},
		{keyed, "a,b\nx,1\n\ufeffa,b\ny,2\na,b", "line 3 repeats the header"},
		{keyed, "a,name\n1,x\n\n\na,city\n2,Rome", "line 5 is stored, but may be the header of a second table"},
		{keyed, "a,name\n1,x\n\nzip,city\n2,Rome", "line 4 is stored, but may be the header of a second table"},
		{keyed, "a,b,c\nx,y,z\n,,\nSource: CRM,,\nPage one,,", ""},
		{keyed, "a,b,c\n1,y,z\nSource: CRM,,", ""},
		{keyed, "a,b,c\n1,\"y\ny\",z\nx,,\n2,y,z\n\n3,y,z\n\n4,,", ""},
		{keyInput, "\"5 disk\tsays \"hi\"", `line 1: the key "\"5 disk" ends within quotes`},
	} {
		got := notesOf(c.format, c.text)
		if !strings.HasPrefix(got, c.note) || strings.Count(got, "\n") != min(1, len(c.note)) {
			t.Errorf("%q: got the notes %q, want %q", c.text, got, c.note)
		}
	}
}

// endless repeats a text, and counts the bytes that are read.
type endless struct {
	text string
	read int
}

func (e *endless) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = e.text[(e.read+i)%len(e.text)]
	}
	e.read += len(b)
	return len(b), nil
}

// A line or a row that cannot fit into the topic is refused while it is read, and one that is merely crowded takes no
// more than a multiple of its size.
func TestInputTooLong(t *testing.T) {
	const maxRecordBytes = 100_000
	for _, c := range []struct {
		format            inputFormat
		start, text, last string // the text repeats without end, unless last is set
		err               string
	}{
		{valueInput, "", "x", "", "too long for the topic's max.message.bytes"},
		{valueInput, "\xff\xfe", "x\x00", "", "too long for the topic's max.message.bytes"},
		{jsonInput, `{"headers":[`, `{"key":"","value":""},`, "", "too long for the topic's max.message.bytes"},
		{csvInput, "a,b\n", "x,", "", "too long for the topic's max.message.bytes"},
		{csvInput, "a,b\n1,\"", "x\n", "", "a quote is not closed"},
		{jsonInput, `{"value":1,"headers":{`, `"":0,`, `"":0}}`, "the headers alone exceed"},
		{jsonInput, `{"value":1,"headers":[`, `{},`, `{}]}`, `"headers": want`},
		{jsonInput, `{"payload":"","headers":[`, `"","",`, `"",""]}`, "the headers alone exceed"},
		{csvInput, "a,b\n", ",", "x", "more than 65536 cells"},
	} {
		c.format.maxRecordBytes = maxRecordBytes
		limit := c.format.lineLimit().bytes
		filler := &endless{text: c.text}
		length := 100 * limit
		if c.last != "" {
			length = (limit - 100) / len(c.text) * len(c.text)
		}
		input := io.MultiReader(strings.NewReader(c.start), io.LimitReader(filler, int64(length)), strings.NewReader(c.last))
		var err error
		memory := kit.Allocated(func() {
			for r := range c.format.records(input, func(string, ...any) {}) {
				err = r.err
			}
		})
		if !strings.Contains(fmt.Sprint(err), c.err) || filler.read > 2*limit+128<<10 || memory > 16*uint64(limit) {
			t.Errorf("%q: %v after %d bytes, with %d allocated; the limit is %d", c.start+c.text, err, filler.read, memory, limit)
		}
	}
}

// Headers that exceed the topic's limit are refused before any of them takes memory.
func TestInputTooManyHeaders(t *testing.T) {
	const headers = 100_000
	for _, line := range [][]byte{
		[]byte(`{"value":"a","headers":{` + strings.Repeat(`"":0,`, headers) + `"":0}}`),
		[]byte(`{"value":"a","headers":[` + strings.Repeat(`{"key":"","value":0},`, headers) + `{"key":"","value":0}]}`),
	} {
		var err error
		memory := kit.Allocated(func() { _, err = parseJSONRecord(line, 3*headers) })
		if !strings.Contains(fmt.Sprint(err), "the headers alone exceed") || memory > uint64(len(line)) {
			t.Errorf("%.40s: %v, with %d bytes allocated for a line of %d", line, err, memory, len(line))
		}
	}
}

// The parts of any valid array or object are those that encoding/json finds.
func FuzzJSONParts(f *testing.F) {
	for _, s := range []string{`[]`, `{ }`, `[1, [2,{"a":"]"}] ,"\\",",\""]`, `{"a" : {"b":[]}, ":":null}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		text = bytes.TrimSpace(text)
		if !json.Valid(text) || text[0] != '[' && text[0] != '{' {
			return
		}
		decoder := json.NewDecoder(bytes.NewReader(text))
		kit.Must(decoder.Token())(t)
		parts := slices.Collect(jsonParts(text))
		for ; decoder.More(); parts = parts[1:] {
			if text[0] == '{' {
				var name string
				kit.Check(t, json.Unmarshal(parts[0], &name))
				kit.Eq(t, "name", json.Token(name), kit.Must(decoder.Token())(t))
				parts = parts[1:]
			}
			var value json.RawMessage
			kit.Check(t, decoder.Decode(&value))
			kit.Eq(t, "value", string(parts[0]), string(value))
		}
		kit.Eq(t, "parts left", len(parts), 0)
	})
}

// No input makes a parser panic, and raw input keeps every byte.
func FuzzInput(f *testing.F) {
	for _, c := range inputCases {
		f.Add(c.text)
	}
	f.Add(`{"job_id":"a","due":"2026-03-01","value":"b","headers":{"runnel.id":"c"}}`)
	f.Fuzz(func(t *testing.T, text string) {
		for _, format := range []inputFormat{valueInput, keyInput, jsonInput, commaInput, idInput} {
			readInput(format, text)
		}
		var all []byte
		for _, r := range readInput(rawInput, text+"\n") {
			all = rawInput.append(all, &r.Record)
		}
		kit.Eq(t, "raw", string(all), text+"\n")
	})
}

// What consume prints is safe for a terminal, and produce reads it back to the same record.
func FuzzRoundTrip(f *testing.F) {
	for i, s := range []string{
		"", " ", `\N`, "null", "$'a'", "a\r", "a\nb", "\ufeffa", "\xff\xfe", "a:", "\x1b]0;\a", "\u009b\u202e\x7f", "'\\\t\n",
		`{"base64":""}`, "\ufffd\n", `"a`, `"a"`,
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
		r.Key = k
		if checkSeparator(separator) == nil {
			format := inputFormat{key: true, separator: separator}
			check(format, string(format.append(nil, &r)), r)
		}
		header := ops.Header{Key: []byte(key), Value: v}
		r.Partition, r.Timestamp, r.Headers = 3, max(ms, -1), []ops.Header{header, header}
		check(jsonInput, kit.Must(jsonLine(toJSON("t", &r)))(t), r)
	})
}
