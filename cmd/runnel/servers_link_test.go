package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// newFarServer returns a fixture whose $BROKER is 50 ms away, behind a link of so many bits a second.
func newFarServer(t *testing.T, rate int) *fixture {
	f := newServers(t, false, fillOrders)
	link := slowlink.New(f.servers.Dial, slowlink.Config{Rate: rate, RoundTrip: 50 * time.Millisecond})
	t.Cleanup(link.Close)
	f.servers.Dial = link.Dial
	return f
}

// perf runs a measurement on $BROKER, and returns its total and its notes.
func (f *fixture) perf(line string) (total ops.PerfResult, notes string) {
	f.t.Helper()
	stdout, notes, status := f.run("perf "+line+" --servers $BROKER --json --reporting-interval 0", "")
	if status != 0 {
		f.t.Fatalf("%s: %s", line, notes)
	}
	kit.Check(f.t, json.Unmarshal([]byte(stdout), &total))
	return total, notes
}

func TestPerfNamesTheSettingForADistantBroker(t *testing.T) {
	atTestTime(t, func(t *testing.T) {
		f := newFarServer(t, 0)
		const produce = "produce --topic t --record-size 1000 --num-records "
		small, notes := f.perf(produce + "500")
		kit.Contains(t, notes, "a round trip takes 50ms", "limited to 5", "at most 1.6 MiB/s", "--batch-size 1000000")
		large, notes := f.perf(produce + "3000 --batch-size 1000000")
		kit.Eq(t, "notes with large batches", notes, "")
		if large.RecordsPerSecond < 3*small.RecordsPerSecond {
			t.Errorf("the advice raises the rate only from %.0f to %.0f", small.RecordsPerSecond, large.RecordsPerSecond)
		}
		_, notes = f.perf(produce + "50 --throughput 100")
		kit.Eq(t, "notes at a low pace", notes, "")
		_, notes = f.perf(produce + "50 --property max.in.flight.requests.per.connection=1")
		kit.Contains(t, notes, "limited to 1", "at most 320 KiB/s", "--batch-size 1000000")
	})
}

// Each command has more to send than the link carries within a producer's DeliveryTimeout.
func TestCommandsGetThroughASlowLink(t *testing.T) {
	kit.Slow(t)
	for _, rate := range []int{128 * slowlink.Kbit, slowlink.Mbit} {
		t.Run(fmt.Sprint(rate), func(t *testing.T) {
			if rate == slowlink.Mbit {
				kit.LongOnly(t, "sends 100 MB")
			}
			atTestTime(t, func(t *testing.T) {
				const seconds, size = 200, 10_000
				records := rate / 8 * seconds / size
				f := newFarServer(t, rate)
				for i, flags := range []string{"", "--batch-size 1000000", "--transactional-id x"} {
					total, _ := f.perf(fmt.Sprintf("produce --topic t%d --record-size %d --num-records %d %s", i, size, records, flags))
					kit.Eq(t, "records", total.Records, int64(records))
				}

				start := time.Now()
				stdout, stderr, _ := f.run("produce --servers $BROKER --topic orders", strings.Repeat(strings.Repeat("x", size)+"\n", records))
				kit.Eq(t, "output", stderr+stdout, humanize.Comma(int64(records))+" records produced to orders\n")
				if share := seconds / time.Since(start).Seconds(); share < 0.8 {
					t.Errorf("produce fills %.2f of the link", share)
				}
			})
		})
	}
}

// A stored batch of 1 MB takes over a minute, which is longer than the default of --timeout.
func TestPerfWaitsForALargeBatch(t *testing.T) {
	atTestTime(t, func(t *testing.T) {
		f := newFarServer(t, 128*slowlink.Kbit)
		p := kit.Must(f.engine.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
		kit.Check(t, f.engine.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: 1}))
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte(strings.Repeat("A", 1e6))}))(t)

		total, _ := f.perf("consume --topic t")
		kit.Eq(t, "records", total.Records, 1)
		_, notes := f.perf("consume --topic t --timeout 10000")
		kit.Contains(t, notes, "no record came for 10s")
		f.perf("produce --topic t --num-records 1") // it reads the newest records first
	})
}
