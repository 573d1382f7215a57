//go:build linux

package processors

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// books is what the meter makes of its input.
type books struct {
	totals map[string]int64
	// lines are those of invoices, and notices the ids of jobs. late and dead are the bodies of events.
	lines, notices, late, dead []string
}

type hour struct {
	customer string
	start    time.Time
}

func (h hour) id() string { return h.customer + "@" + h.start.Format("2006-01-02T15") }

func (h hour) isClosedAt(clock time.Time) bool { return !clock.Before(h.start.Add(time.Hour + grace)) }

func shardOf(customer string, shards int) int {
	return int(stream.KeyPartitioner().Partition(&stream.Record{Key: []byte(customer)}, shards))
}

// replay goes through the input in the order of the log, which decides what is late. Each shard has one partition, and its own clock.
func replay(input []stream.Record, shards int) books {
	b := books{totals: map[string]int64{}}
	isSeen := map[string]bool{}
	sums := map[hour]int64{}
	clocks := make([]time.Time, shards)
	for _, r := range input {
		var e event
		if json.Unmarshal(r.Value, &e) != nil || e.Amount <= 0 {
			b.dead = append(b.dead, string(r.Value))
			continue
		}
		if isSeen[e.ID] {
			continue
		}
		isSeen[e.ID] = true
		b.totals[e.Customer] += e.Amount
		shard := shardOf(e.Customer, shards)
		if e.At.After(clocks[shard]) {
			clocks[shard] = e.At
		}
		h := hour{e.Customer, e.At.Truncate(time.Hour)}
		if h.isClosedAt(clocks[shard]) {
			b.late = append(b.late, string(r.Value))
			continue
		}
		sums[h] += e.Amount
	}

	for h, sum := range sums {
		p, hasPlan := planOf(h.customer)
		if hasPlan && sum > p.HourlyQuota {
			b.notices = append(b.notices, h.id())
		}
		if h.isClosedAt(clocks[shardOf(h.customer, shards)]) {
			b.lines = append(b.lines, fmt.Sprint(h.id(), line{h.customer, h.start, sum, sum * p.CentsEach}))
		}
	}
	return b
}

// readBooks returns the books in the meter's topics, without the totals.
func readBooks(t *testing.T, c stream.Client) (b books) {
	for _, r := range streamtest.ReadAll(t, c, "invoices") {
		var l line
		kit.Check(t, json.Unmarshal(r.Value, &l))
		b.lines = append(b.lines, fmt.Sprint(string(r.Key), l))
	}
	idHeader := stream.JobID("").Key
	for _, r := range streamtest.ReadAll(t, c, "notices") {
		at := slices.IndexFunc(r.Headers, func(h stream.Header) bool { return h.Key == idHeader })
		b.notices = append(b.notices, string(r.Headers[at].Value))
	}
	for _, r := range streamtest.ReadAll(t, c, "meter.late") {
		b.late = append(b.late, string(r.Value))
	}
	for _, r := range streamtest.ReadAll(t, c, "meter.dead") {
		b.dead = append(b.dead, string(r.Value))
	}
	return b
}

// handledInput leaves out what a request that had timed out has added after the last commit.
func handledInput(t *testing.T, c stream.Client) []stream.Record {
	committed := kit.Must(c.Admin().Groups(t.Context(), "meter"))(t)[0].Offsets
	return slices.DeleteFunc(streamtest.ReadAll(t, c, "events"), func(r stream.Record) bool {
		return r.Offset >= committed[stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}].Offset
	})
}

// requireSame fails unless two lists have each item equally often, and have some.
func requireSame(t *testing.T, what string, got, want []string) {
	surplus := map[string]int{}
	for _, item := range got {
		surplus[item]++
	}
	for _, item := range want {
		surplus[item]--
	}
	for item, n := range surplus {
		if n != 0 {
			t.Fatalf("%d %s, want %d; the count of %q is off by %+d", len(got), what, len(want), item, n)
		}
	}
	if len(want) == 0 {
		t.Errorf("the load has made no %s", what)
	}
}
