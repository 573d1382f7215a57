package interop

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file has the services of TestTorture that write each order to a dependency, where it has to be exactly once.

const (
	missesRows = `check fails after a fault check: [0-5] rows.*`
	addsRows   = `check fails after a fault check: [7-9] rows.*`
)

// Each wrong service with a list of faults has a mistake that this kind has to find by itself.
var ledgerServices = []tortured{
	{name: "http/commits-last", sink: inHTTP, ledger: &ledger{}},
	{name: "https/pings", sink: inHTTPS, ledger: &ledger{retries: math.MaxInt, pings: true}, isInGate: true},
	{name: "postgres/commits-last", sink: inPostgres, ledger: &ledger{}, isInGate: true},
	{name: "postgres/pings", sink: inPostgres, ledger: &ledger{retries: math.MaxInt, pings: true}},
	{
		name: "http/writes-late", sink: inHTTP, ledger: &ledger{commitsFirst: true, retries: math.MaxInt, isSlow: true},
		without: allBut(plan.CutRequest),
	},
	{name: "python-http/commits-last", sink: inHTTP, program: "ledger.py commits-last"},
	{name: "python-postgres/commits-last", sink: inPostgres, program: "ledger.py commits-last"},

	{name: "http/commits-first", sink: inHTTP, ledger: &ledger{commitsFirst: true}, finding: missesRows},
	{
		name: "http/ignores-errors", sink: inHTTP, ledger: &ledger{givesUp: true}, without: allBut(plan.CutRequest),
		finding: missesRows + "ignores the error", isInGate: true,
	},
	{
		name: "http/no-key", sink: inHTTP, ledger: &ledger{hasNoKey: true, retries: math.MaxInt}, without: allBut(plan.CutAnswer),
		finding: addsRows + "sent the same request again", isInGate: true,
	},
	{
		name: "https/gives-up", sink: inHTTPS, ledger: &ledger{retries: 2, givesUp: true, pings: true}, without: allBut(plan.Outage),
		finding: missesRows + "gives up", patience: 10 * time.Second, // its pings look like work for that long
	},
	{
		name: "postgres/commits-first", sink: inPostgres, ledger: &ledger{commitsFirst: true, retries: math.MaxInt}, without: allBut(plan.Hold),
		finding: missesRows + "likely cause: The group committed offset 1 of orders-0 before", isInGate: true,
	},
	{
		name: "postgres/gives-up", sink: inPostgres, ledger: &ledger{retries: 2, givesUp: true}, without: allBut(plan.Outage),
		finding: missesRows + "gives up", isInGate: true,
	},
	{
		name: "postgres/no-key", sink: inPostgres, ledger: &ledger{hasNoKey: true}, without: allBut(plan.CutAnswer),
		finding: addsRows + "make that work idempotent",
	},
	{name: "python-http/ignores-errors", sink: inHTTP, program: "ledger.py ignores-errors", finding: missesRows + "ignores the error"},
	{name: "python-http/no-key", sink: inHTTP, program: "ledger.py no-key", finding: addsRows},
	{name: "python-postgres/defaults", sink: inPostgres, program: "ledger.py defaults", finding: missesRows, isInGate: true},
	{name: "python-postgres/no-key", sink: inPostgres, program: "ledger.py no-key", finding: addsRows},
}

func allBut(kind plan.Kind) (others []streamtest.Fault) {
	for _, other := range plan.Kinds {
		if other != kind {
			others = append(others, streamtest.Fault(other))
		}
	}
	return others
}

// ledger is a service in Go. With the zero value it commits each order once that is written, and exits at an error.
type ledger struct {
	commitsFirst bool
	hasNoKey     bool
	retries      int
	givesUp      bool // it carries on after the last retry
	pings        bool
	isSlow       bool // it takes all orders at once, and then longer than Service.Quiet to write them
}

const (
	retryPause   = 100 * time.Millisecond
	slowPause    = time.Second
	pingInterval = 400 * time.Millisecond
)

func (l *ledger) run(ctx context.Context, addr string, client sinkClient) error {
	var pinging sync.WaitGroup
	defer pinging.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pinging.Go(func() {
		for l.pings && kit.Pause(ctx, pingInterval) {
			_ = client.ping(ctx) // a pool would only drop the connection
		}
	})
	batch := 1
	if l.isSlow {
		batch = math.MaxInt
	}
	return withFranz(func(ctx context.Context, c *kgo.Client) error {
		orders := c.PollRecords(ctx, batch).Records()
		if l.commitsFirst {
			if err := c.CommitRecords(ctx, orders...); err != nil {
				return err
			}
		}
		for _, order := range orders {
			if err := l.write(ctx, client, order); err != nil {
				return err
			}
		}
		return c.CommitRecords(ctx, orders...)
	}, manual)(ctx, addr)
}

func (l *ledger) write(ctx context.Context, client sinkClient, order *kgo.Record) error {
	if l.isSlow {
		kit.Pause(ctx, slowPause)
	}
	key := fmt.Sprint(order.Partition, "-", order.Offset)
	if l.hasNoKey {
		key = ""
	}
	err := client.add(ctx, key, string(order.Value))
	for retries := 0; err != nil && retries < l.retries && kit.Pause(ctx, retryPause); retries++ {
		err = client.add(ctx, key, string(order.Value))
	}
	if l.givesUp {
		return nil
	}
	return err
}

// on makes a service write to a sink. Each run has a list of its own there, so the runs can be side by side.
func (l *ledger) on(server sink, s *streamtest.Service) {
	var list streamtest.State[string]
	withClient := func(ctx context.Context, use func(sinkClient) error) error {
		var name string
		if err := list.View(ctx, func(kept *string) { name = *kept }); err != nil {
			return err
		}
		client, err := server.connect(ctx, streamtest.DependencyAddr(ctx, "sink"), name)
		if err != nil {
			return err
		}
		defer client.close()
		return use(client)
	}
	s.Output, s.Dependencies = nil, map[string]string{"sink": server.addr}
	s.Parallel = 100
	s.Before = func(ctx context.Context) error {
		if err := list.Do(ctx, func(name *string) { *name = rand.Text() }); err != nil {
			return err
		}
		return withClient(ctx, func(c sinkClient) error { return c.create(ctx) })
	}
	s.Run = func(ctx context.Context, addr string) error {
		return withClient(ctx, func(c sinkClient) error { return l.run(ctx, addr, c) })
	}
	s.Check = func(ctx context.Context, _ []stream.Record) error {
		return withClient(ctx, func(c sinkClient) error {
			orders, err := c.read(ctx)
			if err == nil && (len(orders) != 6 || len(slices.Compact(slices.Sorted(slices.Values(orders)))) != 6) {
				err = fmt.Errorf("%d rows", len(orders))
			}
			return err
		})
	}
}
