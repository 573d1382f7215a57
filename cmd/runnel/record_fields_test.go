package main

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// Each format gives its keys and times, and an import stops where the topic would lose them.
func TestProduceFields(t *testing.T) { ownedTranscripts(t, "produce.fields", fillOrders) }

// fieldCases give the key and the timestamp of a line, or a part of its error. The time is in the field t.
var fieldCases = []struct{ keyField, line, want string }{
	{"id", `{"idle":1, "id" : 12345678901234567890.10, "t":"1772334000"}`, "12345678901234567890.10 1772334000000"},
	{"$.a.b", `{"b":1,"a":{"t":2,"\u0062":"K\u00f6ln"},"t":1772334000}`, "Köln 1772334000000"},
	{".a.b.c", `{"a":1,"a.b":{"c":true},"t":1772334000}`, "true 1772334000000"},
	{"id", `{"id":"","t":1772334000}`, `\N 1772334000000`},
	{"_id", `{"_id":{"$oid":"65f1"},"t":{"$date":"2026-03-01T03:00:00Z"}}`, "65f1 1772334000000"},
	{"_id", `{"_id":{"$numberLong":"7"},"t":{"$date":{"$numberLong":"1772334001"}}}`, "7 1772334001."},
	{"a.b", `{"a":{"b":1},"a.b":2}`, `"a.b" is given twice`},
	{"id", `{"ID":1}`, `no field "id"`},
	{"id", `{"id":1}`, `no field "t"`},
	{"id", `{"id":1,"t":null}`, "empty or null"},
	{"id", `{"id":[1]}`, "want a string or a number"},
	{"id", `{"id":"\ud800"}`, "half a character"},
	{"id", `{"id":1,`, "unexpected end"},
	{"id", `[{"id":1}]`, "not an array"},
	{"id", `id,t`, "--format csv"},
	{"id", `\N`, "want one JSON object"},
}

// A field is found by its path, a key keeps its digits, and a line that leaves doubt is refused.
func TestFields(t *testing.T) {
	for _, c := range fieldCases {
		r := readInput(inputFormat{keyField: c.keyField, times: timeOptions{field: "t"}}, c.line)[0]
		if r.err != nil {
			kit.Contains(t, r.err.Error(), c.want)
			continue
		}
		kit.Contains(t, fmt.Sprintf("%s %d.", appendField(nil, r.Key, ""), r.Timestamp), c.want)
		kit.Eq(t, "value", string(r.Value), c.line)
	}
}

// No input or path causes a panic, and no value passes without its time.
func FuzzFields(f *testing.F) {
	for _, c := range fieldCases {
		f.Add(c.keyField, c.line)
	}
	f.Fuzz(func(t *testing.T, keyField, text string) {
		for _, syntax := range []inputSyntax{linesSyntax, jsonSyntax, csvSyntax} {
			for _, r := range readInput(inputFormat{syntax: syntax, keyField: keyField, times: timeOptions{field: "t"}}, text) {
				kit.Eq(t, "lacks its time", r.err == nil && r.Value != nil && r.Timestamp < 0, false)
			}
		}
	})
}
