package main

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A column of CSV and a field of JSON get the same value.
func TestImportWithTypes(t *testing.T) {
	kit.Slow(t)
	f := newFixture(t, socket, nil)
	const line = "state import $DIR p --table t --key-field id --replace --force --types v="
	for _, c := range []struct{ typeAndFlags, text, want string }{
		{"time", "2026-03-13T04:00:00.000+0100", `"2026-03-13T04:00:00+01:00"`},
		{"time", "2026-03-13T04:00:00.5+01:00", `"2026-03-13T04:00:00.5+01:00"`},
		{"time --timezone Europe/Berlin", "2026-03-13 04:00:00.123456", `"2026-03-13T04:00:00.123456+01:00"`},
		{"time --timezone Europe/Paris", "1961-04-12", `"1961-04-12T00:00:00+01:00"`},
		{"time --timestamp-format ms", "-275270400000", `"1961-04-12T00:00:00Z"`},
		{"time --timestamp-format dmy", "01/02/1955", `"1955-02-01T00:00:00Z"`},
		{"time", "1772334000123456", `"2026-03-01T03:00:00.123456Z"`},
		{"time", "0000-00-00 00:00:00", "null"},
		{"boolean", "1", "true"}, {"boolean", "No", "false"}, {"boolean", "", "null"},
		{"number", "007", "7"}, {"number", "-.5", "-0.5"}, {"number", "+12.00", "12"},
		{"text", "12", `"12"`}, {"text", `\N`, "null"}, {"json", "[1]", "[1]"},
	} {
		field := strconv.Quote(c.text)
		if json.Valid([]byte(c.text)) {
			field = c.text
		}
		for _, rows := range []string{"id,v\nk," + c.text + "\n", `{"id":"k", "v": ` + field + "}\n"} {
			f.feed(line+c.typeAndFlags, rows)
			kit.Contains(t, f.feed("state export $DIR p", ""), `{"id":"k","v":`+c.want+"}")
		}
	}

	for _, c := range []struct{ flags, rows, want string }{
		{"boolean", "id,v\nk,2\n", `line 2: "v" is "2", which is not a boolean`},
		{"number", `{"id":"k","v":"1,50"}`, `line 1: "v" is "1,50", which is not a number`},
		{"time", "id,v\nk,01/02/2026\n", "--timestamp-format dmy"},
		{"time", "id,v\nk,-275270400\n", "unit is unclear"},
		{"time --timestamp-format s", "id,v\nk,-1e30\n", "no such date"},
		{"time", `{"id":"k"}`, `no row has a field "v"`},
		{"time", "id,w\nk,1\n", `there is no column "v"`},
		{"date", "", "want NAME=TYPE"},
	} {
		kit.Contains(t, f.record(line+c.flags, c.rows), c.want, "exit status 2")
	}
}

// Without a type, a time that would stop the processor stays as it is, with a note.
func TestImportNotesATime(t *testing.T) {
	f := newFixture(t, socket, nil)
	const at = "2026-03-13T04:00:00.000+0100"
	const line = "state import $DIR p --table t --key-field id --replace --force"
	for _, rows := range []string{"id,at,born\nk," + at + ",1961-04-12\n", `{"id":"k","at":"` + at + `","born":"1961-04-12"}`} {
		kit.Contains(t, f.record(line, rows), `--types "at=time"`, `--types "born=time"`)
		kit.Contains(t, f.feed("state export $DIR p", ""), at)
	}
	kit.Contains(t, f.record(line+" --types born=time --timestamp-format mdy", "id,born\nk,04/12/68\n"), "is read as a date in 2068")
}

// A row that is too large is refused before it takes much more memory than its own.
func TestImportOfALargeRow(t *testing.T) {
	kit.Slow(t)
	kit.CountsCosts(t)
	size := kit.Size(2_000_000, 8_000_000)
	f := newFixture(t, socket, nil)
	for name, c := range map[string]struct{ flags, rows string }{
		"text":         {"--key-field id", "id,v\nk," + strings.Repeat("\x01", size)},
		"JSON in CSV":  {"--key-field id", `id,v` + "\nk,\"[" + strings.Repeat("0,", size/2) + `0]"`},
		"a key":        {"--key-field id --value-field v", "id,v\n" + strings.Repeat("\x01", size) + ",1"},
		"a header":     {"--key-field id", "id," + strings.Repeat("\x01", size)},
		"a scan":       {"", "key,value\nk," + strings.Repeat("\x01", size)},
		"JSON":         {"--key-field id", `{"id":"k",` + strings.Repeat(`"a":0,`, size/6) + `"z":0}`},
		"a plain line": {"", `{"key":"k","value":[` + strings.Repeat("0,", size/2) + "0]}"},
		"its fields":   {"", `{"key":"k",` + strings.Repeat(`"a":0,`, size/6) + `"value":0}`},
		"its key":      {"", `{"value":0,"key":[` + strings.Repeat(`"",`, size/3) + `""]}`},
	} {
		var status int
		allocated := kit.Allocated(func() { _, _, status = f.run("state import $DIR p --table t "+c.flags, c.rows) })
		kit.Eq(t, name+": status", status, exitError)
		if allocated > uint64(25*size) {
			t.Errorf("%s: %d MB were allocated", name, allocated/1e6)
		}
	}
}

func FuzzEncodeNumber(f *testing.F) {
	for _, word := range []string{"007", "-.5", "+12.00", "1e5", "0e1", "+-1", ".", "-", "1,5"} {
		f.Add(word)
	}
	f.Fuzz(func(t *testing.T, word string) {
		encoded := encodeNumber(word + "0")
		if encoded == nil {
			return
		}
		kit.Eq(t, "is JSON", json.Valid(encoded), true)
		want, _ := strconv.ParseFloat(word+"0", 64)
		got, _ := strconv.ParseFloat(string(encoded), 64)
		kit.Eq(t, fmt.Sprintf("the value of %s", encoded), got, want)
	})
}
