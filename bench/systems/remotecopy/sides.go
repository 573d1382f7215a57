// Package remotecopy does the rows of the remote copy, with Runnel and with Litestream for SQLite.
//
// Each trial starts a MinIO server on loopback. What a system has written is restored from there and compared.
package remotecopy

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

// A Side is a system with or without its copy.
type Side struct {
	system system
	copied bool
}

// The sides.
var (
	Runnel      = Side{runnel{}, true}
	RunnelAlone = Side{runnel{}, false}
	Litestream  = Side{sqlite{}, true}
	SQLiteAlone = Side{sqlite{}, false}
)

// A script is the work of a row.
type script struct {
	measure func(*trial) (harness.Sample, error)
	metered bool   // requests pass the meter, which takes CPU from this process
	others  []Side // that take part beside Runnel
}

var scripts = map[string]script{
	"remote/trickle":          {trickle, true, []Side{Litestream}},
	"remote/idle":             {idle, true, []Side{Litestream}},
	"remote/bulk":             {bulk, true, []Side{Litestream}},
	"remote/restore":          {restore, false, []Side{Litestream}},
	"remote/synced/1":         {synced, false, []Side{RunnelAlone, Litestream, SQLiteAlone}},
	"remote/synced/64":        {synced, false, []Side{RunnelAlone}},
	"remote/acknowledge":      {acknowledge, true, nil},
	"remote/pause/one":        {pause(false), false, []Side{RunnelAlone}},
	"remote/pause/all":        {pause(true), false, []Side{RunnelAlone}},
	"remote/outage":           {outage, true, []Side{RunnelAlone}},
	"remote/takeover/empty":   {takeoverRecords, false, nil},
	"remote/takeover/jobs":    {takeoverJobs, false, nil},
	"remote/takeover/records": {takeoverRecords, false, nil},
}

// Takes reports whether the side takes part in a row of the suite.
func (s Side) Takes(r catalog.Row) bool {
	return s == Runnel || slices.Contains(scripts[r.Name].others, s)
}

// Measure does a row in c.Dir, for the time d.
func (s Side) Measure(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (_ harness.Sample, err error) {
	server, err := realminio.Start(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	ctx, cancel := context.WithCancel(ctx) // it ends the processes that a failure leaves
	defer cancel()
	t := &trial{
		Side: s, ctx: ctx, row: r, dir: c.Dir, time: d, endpoint: server.Endpoint(),
		gen: dataset.NewGenerator(r.Size), sent: make([]int, max(r.Clients, r.Partitions)),
	}
	if scripts[r.Name].metered {
		t.meter = newMeter(server.Addr)
		defer t.meter.Close()
		t.endpoint = t.meter.URL
	}
	sample, err := scripts[r.Name].measure(t)
	if err != nil {
		return nil, err
	}
	for _, records := range t.sent {
		sample[harness.Verified] += float64(records)
	}
	return sample, nil
}
