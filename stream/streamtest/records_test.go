package streamtest_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Produce spreads values evenly, ProduceRecords follows keys and partitions, and ReadAll returns committed records.
func TestProduceAndReadAll(t *testing.T) {
	inBothTimes(t, func(f *fixture) {
		c := remoteClient{f.eng}
		streamtest.CreateTopic(f, c, "wide", 3)
		streamtest.Produce(f, c, "wide", "a", "b", "c", "")
		f.holds("wide", "a", "", "b", "c")
		keyed := stream.Record{Key: []byte("k"), Headers: []stream.Header{{Key: "h"}}}
		got := streamtest.ProduceRecords(f, c, "wide", keyed, stream.Record{Partition: 1})
		kit.Eq(f, "by key", got[0].Partition, stream.KeyPartitioner().Partition(&keyed, 3))
		kit.Eq(f, "by number", got[1].Partition, 1)

		many := slices.Repeat([]stream.Record{keyed}, 501)
		streamtest.ProduceRecords(f, c, "new", many...)
		f.ok(f.begin("new", "aborted").Abort(f.ctx))
		f.begin("new", "open")
		streamtest.RequireRecords(f, streamtest.ReadAll(f, c, "new"), many...)
	})
}

// A diff is short, and shows each difference with its place.
func TestDiffs(t *testing.T) {
	var got []stream.Record
	for i := range 100 {
		got = append(got, stream.Record{Topic: "t", Offset: int64(i), Value: []byte(strconv.Itoa(i))})
	}
	failsWith(t, `got 10 records, want 10 (- missing, + unexpected):
+ "0"  (t-0, offset 0)
  "1"  (t-0, offset 1)
  "2"  (t-0, offset 2)
  ... 4 equal records
  "7"  (t-0, offset 7)
  "8"  (t-0, offset 8)
- "x"
  "9"  (t-0, offset 9)`, func(t testing.TB) {
		streamtest.RequireValues(t, got[:10], strings.Split("12345678x9", "")...)
	})
	long, empty := strings.Repeat("x", 500), []stream.Record{{}}
	for want, fn := range map[string]func(t testing.TB){
		"offset 39)\n  ... and more": func(t testing.TB) { streamtest.RequireValues(t, got) },
		"- \"\"\n+ nil":              func(t testing.TB) { streamtest.RequireValues(t, empty, "") },
		`- "1"`:                      func(t testing.TB) { streamtest.RequireValuesInAnyOrder(t, got[:2], "1", "0", "1") },
		`- "": nil`:                  func(t testing.TB) { streamtest.RequireRecords(t, empty, stream.Record{Key: []byte{}}) },
		`- nil ["h": nil]`: func(t testing.TB) {
			streamtest.RequireRecords(t, empty, stream.Record{Headers: []stream.Header{{Key: "h"}}})
		},
		"xAx": func(t testing.TB) {
			streamtest.RequireValues(t, []stream.Record{{Value: []byte(long + "A" + long)}}, long+"B"+long)
		},
	} {
		failsWith(t, want, fn)
	}
}
