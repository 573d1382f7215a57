package outbox

import (
	"encoding/hex"
	"errors"
	"math"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var sampleRecords = []stream.Record{
	{},
	{Key: []byte{}, Value: []byte{}, Timestamp: time.UnixMilli(0)},
	{Partition: math.MinInt32, Timestamp: time.UnixMilli(math.MaxInt64)},
	{Partition: 3, Key: []byte("k"), Value: []byte("value"), Timestamp: time.UnixMilli(1000),
		Headers: []stream.Header{{Key: "a"}, {Key: "", Value: []byte{}}, {Key: "a", Value: []byte{0}}}},
}

func TestRecordsSurviveTheirColumn(t *testing.T) {
	for _, want := range sampleRecords {
		column := encodeRecord(want)
		if got := kit.Must(decodeRecord(column))(t); !reflect.DeepEqual(got, want) {
			t.Errorf("got %#v, want %#v", got, want)
		}
		for length := range column {
			if _, err := decodeRecord(column[:length]); !errors.Is(err, stream.ErrInvalidRecord) {
				t.Errorf("%x: %v", column[:length], err)
			}
		}
		if _, err := decodeRecord(append(column, 0)); err == nil {
			t.Errorf("%x is read with a byte after its end", column)
		}
		column[0]++
		if _, err := decodeRecord(column); err == nil {
			t.Errorf("%x is read with an unknown version", column)
		}
	}
}

// Databases and engines hold these forms, so they must not change. docs/dev/format.md describes them.
func TestStoredForms(t *testing.T) {
	const token = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
	kit.Eq(t, "column", hex.EncodeToString(encodeRecord(sampleRecords[3])), "0106d00f026b0a76616c756506026101000002610200")

	record := list{Session: 7, Number: 2, IDs: []int64{41}, Tokens: []string{token}}.record("box")
	kit.Eq(t, "key", string(record.Key), "box/7")
	kit.Eq(t, "value", string(record.Value), `{"session":7,"list":2,"ids":[41],"tokens":["`+token+`"]}`)

	job := stream.Record{Topic: "mail", Partition: 1, Offset: 9, Timestamp: time.UnixMilli(1000)}
	keyOf := func(scope string, r stream.Record) any {
		_, args, err := New(nil, Config{}).Scope(scope).OnceStatement(&stream.Delivery{Record: r})
		kit.Check(t, err)
		return args[0]
	}
	kit.Eq(t, "job without a token", keyOf("", job), `in "" "" "" mail 1 9 1000`)
	kit.Eq(t, "job with a token", keyOf("a\x00", withToken(job, token)), `in "" "" "a\x00" mail `+token)
	kit.Eq(t, "job with a false token", keyOf("", withToken(job, "\x00")), `in "" "" "" mail 1 9 1000`)
	kit.Eq(t, "step", onceKey("q", "charge", `"" mail `+token), `in "q" "S5EI7OVTFAQWM44KI7BPMGIDOIUFNBEU" "" mail `+token)
}

func FuzzDecodeRecord(f *testing.F) {
	for _, r := range sampleRecords {
		f.Add(encodeRecord(r))
	}
	f.Fuzz(func(t *testing.T, column []byte) {
		record, err := decodeRecord(column)
		if err != nil {
			return
		}
		if again := kit.Must(decodeRecord(encodeRecord(record)))(t); !reflect.DeepEqual(again, record) {
			t.Fatalf("%#v became %#v", record, again)
		}
	})
}
