package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/bench/peers/store"
)

// A kind is the workload of a row.
type kind string

const (
	kindCalls   kind = "calls"   // callers wait for each record
	kindBulk    kind = "bulk"    // producers do not wait
	kindScan    kind = "scan"    // read a log in order
	kindRandom  kind = "random"  // read single records
	kindTransit kind = "transit" // from a producer to a waiting consumer
	kindReopen  kind = "reopen"  // open after kill -9
	kindFanOut  kind = "fanout"  // consumers that each read everything
	kindGroup   kind = "group"   // consumers that share the partitions
	kindJobs    kind = "jobs"    // from enqueue to accept
	kindIdle    kind = "idle"    // from enqueue to an idle worker
	kindEmbed   kind = "embed"   // build and start a minimal program
	kindFill    kind = "fill"    // not a row: write the log of kindScan and kindRandom
)

// A row is a workload with its sizes.
type row struct {
	Name       string `json:"name"`
	Work       string `json:"work"`
	Kind       kind   `json:"kind"`
	Synced     bool   `json:"synced"`
	Borrow     bool   `json:"borrow,omitempty"`
	Size       int    `json:"value_bytes"`
	Partitions int    `json:"partitions"`
	Clients    int    `json:"clients"`           // callers, producers, consumers or workers
	Records    int    `json:"records,omitempty"` // of a log that is written first

	short   bool // part of -short
	extra   bool // runs only if -run is given
	once    bool // one round, because it takes long to prepare
	stretch int  // multiplies the time, so that there are enough calls for a tail
}

// allRows returns the rows in the order of the output. Synced rows come first, because that is Runnel's default.
func allRows(o *options) []row {
	reopen := func(name string, size byteSize) row {
		return row{
			Name: name, Work: fmt.Sprintf("open %v after kill -9, 1 KiB", size), Kind: kindReopen,
			Size: 1 << 10, Records: int(size / (1<<10 + store.KeySize)), short: name == "P11",
		}
	}
	rows := []row{
		{Name: "P5/1", Work: "1 caller", Kind: kindCalls, Synced: true, short: true, stretch: 3},
		{Name: "P5/16", Work: "16 callers", Kind: kindCalls, Synced: true, Clients: 16},
		{Name: "P5/64", Work: "64 callers", Kind: kindCalls, Synced: true, Clients: 64, short: true},
		{Name: "P5/4KiB", Work: "1 caller, 4 KiB", Kind: kindCalls, Synced: true, Size: 4 << 10},
		{Name: "P6", Work: "produce in bulk", Kind: kindBulk, Synced: true, short: true},
		{Name: "jobs/1", Work: "enqueue to accept, 1 worker", Kind: kindJobs, Synced: true},
		{Name: "jobs/16", Work: "enqueue to accept, 16 workers", Kind: kindJobs, Synced: true, Clients: 16},
		{Name: "jobs/64", Work: "enqueue to accept, 64 workers", Kind: kindJobs, Synced: true, Clients: 64},
		{Name: "jobs/idle", Work: "enqueue to an idle worker, p50", Kind: kindIdle, Synced: true, stretch: 2},
		{Name: "P1", Work: "produce in bulk", Kind: kindBulk, short: true},
		{Name: "P2", Work: "4 producers, a partition each", Kind: kindBulk, Clients: 4, Partitions: 4},
		{Name: "P3", Work: "produce in bulk, 1 KiB", Kind: kindBulk, Size: 1 << 10},
		{Name: "P4", Work: "1 caller", Kind: kindCalls, short: true},
		{Name: "P7", Work: "consume, owned bytes", Kind: kindScan, Records: o.records, short: true},
		{Name: "P8", Work: "consume, borrowed bytes", Kind: kindScan, Borrow: true, Records: o.records, short: true},
		{Name: "P9", Work: "end to end at up to 50 k/s, p50", Kind: kindTransit, short: true},
		{Name: "P10", Work: "random read", Kind: kindRandom, Records: o.records, short: true},
		reopen("P11", o.log),
	}
	bySize := func(prefix string, sizes ...int) {
		for _, n := range sizes {
			size := formatBytes(float64(n))
			rows = append(rows, row{
				Name: prefix + strings.ReplaceAll(size, " ", ""), Work: "produce in bulk, " + size,
				Kind: kindBulk, Size: n,
			})
		}
	}
	byPartitions := func(prefix string, counts ...int) {
		for _, n := range counts {
			rows = append(rows, row{
				Name: fmt.Sprint(prefix, n), Work: "produce to " + plural(n, "partition") + " in turn", Kind: kindBulk,
				Partitions: n, once: n > 1000,
			})
		}
	}
	byClients := func(r row, noun string, counts ...int) {
		for _, n := range counts {
			r := r
			r.Name, r.Work, r.Clients = fmt.Sprint(r.Name, n), fmt.Sprintf(r.Work, plural(n, noun)), n
			rows = append(rows, r)
		}
	}
	bySize("size/", 10, 100<<10)
	byPartitions("partitions/", 10, 100)
	byClients(row{Name: "growth/consumers/", Work: "%s of the same partition", Kind: kindFanOut},
		"consumer", 1, 100, 1000)
	byClients(row{
		Name: "growth/group/", Work: "%s, 1000 partitions", Kind: kindGroup, Partitions: 1000, once: true, extra: true,
	}, "member", 1, 100, 1000)
	bySize("growth/size/", 10, 100, 1<<10, 10<<10, 100<<10, 1<<20, 10<<20)
	rows = append(rows, reopen("growth/log/small", o.log), reopen("growth/log/large", o.largeLog))
	// The last timed rows: deleting so many files keeps a disk busy for a while.
	byPartitions("growth/partitions/", 1, 100, 10_000)
	rows = append(rows, row{Name: "embed", Work: "size of a minimal program", Kind: kindEmbed, once: true})
	for i := range rows {
		r := &rows[i]
		r.Size, r.Partitions, r.Clients = cmp.Or(r.Size, 100), max(r.Partitions, 1), max(r.Clients, 1)
	}
	return rows
}

func (r row) growth() bool { return strings.HasPrefix(r.Name, "growth/") }
func (r row) reads() bool  { return r.Kind == kindScan || r.Kind == kindRandom }

// takes reports whether a system takes part in the row.
func (r row) takes(s system) bool {
	if r.growth() {
		return s.role == roleSubject
	}
	if r.Kind == kindJobs || r.Kind == kindIdle {
		return s.queue != nil || s.role == roleLimit && s.only(r)
	}
	return s.open != nil && (s.only == nil || s.only(r))
}

func (r row) durability() string {
	switch {
	case r.reads() || r.Kind == kindEmbed:
		return ""
	case r.Synced:
		return "synced"
	}
	return "written"
}

// headline returns the figure by which systems are ranked.
func (r row) headline() metric {
	switch r.Kind {
	case kindTransit, kindIdle:
		return p50
	case kindReopen:
		return openTime
	case kindEmbed:
		return binaryBytes
	case kindRandom:
		return perRecord
	}
	if r.growth() {
		return perRecord
	}
	return rate
}
