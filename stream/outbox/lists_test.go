package outbox

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const sampleList = `{"session":7,"list":2,"ids":[41],"tokens":["ABCDEFGHIJKLMNOPQRSTUVWXYZ"]}`

func TestParseListRefusesWhatNoRelayWrites(t *testing.T) {
	kit.Must(parseList([]byte(sampleList)))(t)
	for _, change := range [][2]string{{":7", ":0"}, {":2", ":0"}, {"[41]", "[41,42]"}, {"XYZ", "X,Z"}, {"}", ""}} {
		value := strings.Replace(sampleList, change[0], change[1], 1)
		if _, err := parseList([]byte(value)); err == nil {
			t.Errorf("%s is taken for a list", value)
		}
	}
}

// A list that parses can be stored again, and its tokens cannot break out of the arrays of tables.mark.
func FuzzParseList(f *testing.F) {
	f.Add([]byte(sampleList))
	f.Fuzz(func(t *testing.T, value []byte) {
		l, err := parseList(value)
		if err != nil {
			return
		}
		if strings.ContainsAny(strings.Join(l.Tokens, ""), `,"\`) {
			t.Fatalf("tokens %q", l.Tokens)
		}
		if again := kit.Must(parseList(l.record("box").Value))(t); !reflect.DeepEqual(again, l) {
			t.Fatalf("%+v became %+v", l, again)
		}
	})
}

// These are the stored forms of docs/dev/format.md.
func TestRetiredListsAreRemembered(t *testing.T) {
	h := newHoldings("box", 0)
	for _, r := range [][2]string{
		{"box", `{"retired":[[5,9]]}`}, {"box/7", sampleList}, {"box/8", strings.Replace(sampleList, ":7", ":8", 1)}, {"box2", "other"},
	} {
		kit.Check(t, h.read(stream.Record{Key: []byte(r[0]), Value: []byte(r[1])}))
	}
	kit.Eq(t, "records while the session has marks", h.retirement(map[int64]int64{7: 2}), nil)
	records := h.retirement(nil)
	kit.Eq(t, "records", records, []stream.Record{
		{Topic: listTopic, Key: []byte("box/7")}, {Topic: listTopic, Key: []byte("box"), Value: []byte(`{"retired":[[5,9],[7,2]]}`)},
	})
	for _, r := range records {
		kit.Check(t, h.read(r))
	}
	kit.Eq(t, "lists", h.last, map[int64]int64{8: 2})
	kit.Eq(t, "last lists", []int64{h.lastOf(5), h.lastOf(6), h.lastOf(7)}, []int64{9, 0, 2})
}

// Whatever the topic has, the record of retired lists can be read again and fits into a message.
func FuzzReadHoldings(f *testing.F) {
	f.Add([]byte("box"), []byte(`{"retired":[[5,9]]}`))
	f.Add([]byte("box/7"), []byte(sampleList))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		h := newHoldings("box", 0)
		_ = h.read(stream.Record{Key: key, Value: value})
		for session := range int64(maxRetired + 2) {
			h.add(list{Session: sessionLimit - session, Number: sessionLimit}, time.Time{})
		}
		for _, r := range h.retirement(nil) {
			kit.Check(t, h.read(r))
			kit.Eq(t, "it fits", len(r.Value) < minMessageBytes-1000, true)
		}
	})
}
