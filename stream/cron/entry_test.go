package cron

import (
	"encoding/hex"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var sampleJob = Job{
	Schedule: "@daily", Location: time.FixedZone("", -3600), Topic: "t", Value: []byte("v"),
	Headers: []stream.Header{{Key: "h", Value: []byte{}}}, SkipIfOpen: true, MaxLateness: 5,
}

// The bytes are stored, so a version must not change them.
func TestStoredEntry(t *testing.T) {
	kit.Eq(t, "value", hex.EncodeToString(encodeEntry(3, 2, encodeJob(sampleJob))),
		"01"+"0000000000000003"+"0000000000000002"+"01"+"05"+"07406461696c79"+"0a5554432d30313a3030"+"0274"+"00"+"0276"+"026801")
}

func TestInvalidEntries(t *testing.T) {
	definition := encodeJob(sampleJob)
	valid := encodeEntry(3, 2, definition)
	for name, value := range map[string][]byte{
		"a newer version":    append([]byte{2}, valid[1:]...),
		"an unknown flag":    encodeEntry(3, 2, "\x02"+definition[1:]),
		"half a header":      valid[:len(valid)-1],
		"half a field":       valid[:entryHeaderBytes+5],
		"no definition":      valid[:entryHeaderBytes],
		"last after done":    encodeEntry(2, 3, definition),
		"after the last day": encodeEntry(lastInstant+1, 0, definition),
	} {
		e := newTable(nil, "").newEntry(stream.Record{Value: value}, nil)
		kit.Eq(t, name, e.err, errUnreadable)
	}
}

func TestZoneNames(t *testing.T) {
	for name, offset := range map[string]int{"UTC": 0, "UTC+05:30": 19800, "UTC-01:00": -3600, "UTC+00:53:28": 3208} {
		kit.Eq(t, "name", zoneName(time.FixedZone("any", offset)), name)
		_, loaded := time.Now().In(kit.Must(loadZone(name))(t)).Zone()
		kit.Eq(t, name, loaded, offset)
	}
}

// Any record gives a job with a tick, or an error.
func FuzzStoredJobs(f *testing.F) {
	f.Add(encodeEntry(3, 2, encodeJob(sampleJob)))
	f.Add([]byte("0 3 * * * (Europe/Berlin) to jobs-0"))
	f.Fuzz(func(t *testing.T, value []byte) {
		table := newTable(nil, "")
		table.apply(stream.Record{Value: append([]byte{}, value...)})
		for _, status := range []Status{table.entries[""].status(""), statusOfMark("", string(value), table.zones, time.Now())} {
			if status.Next.IsZero() == (status.Err == nil) {
				t.Fatalf("the status is %+v", status)
			}
		}
	})
}
