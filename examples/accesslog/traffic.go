package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// Request is a line of the log.
type Request struct {
	Client string
	At     time.Time
	Status int
	Bytes  int64
}

// Traffic is a sum of requests. Errors counts those with a status of 400 or more.
type Traffic struct{ Requests, Errors, Bytes int64 }

func plus(a, b Traffic) Traffic {
	return Traffic{a.Requests + b.Requests, a.Errors + b.Errors, a.Bytes + b.Bytes}
}

const (
	sessionGap = 30 * time.Minute
	// anyOrder is a Grace that keeps all windows open until Drain, so that no line is late.
	anyOrder = 100 * 365 * 24 * time.Hour
)

var (
	Requests = state.Input[Request]{Topic: "requests", Time: func(r Request) time.Time { return r.At }}
	Report   = state.Table[state.Windowed[Traffic]]{Name: "report"} // by the window's name, start and key
)

// newProcessor returns a processor that is ready to run. Its state is in memory; for more sessions than fit there, set Config.Dir.
func newProcessor(c stream.Client, zone *time.Location) (*state.Processor, error) {
	p, err := state.New(c, state.Config{Name: "accesslog"})
	if err != nil {
		return nil, err
	}
	hours := state.Window[Traffic]{Name: "hour", Size: time.Hour, Location: zone, Grace: anyOrder}
	days := state.Window[Traffic]{Name: "day", Size: 24 * time.Hour, Location: zone, Grace: anyOrder}
	sessions := state.Window[Traffic]{Name: "session", Gap: sessionGap, Merge: plus, Grace: anyOrder}

	Requests.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[Request]) error {
		one := Traffic{Requests: 1, Bytes: r.Value.Bytes}
		if r.Value.Status >= 400 {
			one.Errors = 1
		}
		add := func(sum *Traffic) { *sum = plus(*sum, one) }
		hours.Add(tx, "all", r.Time, add)
		days.Add(tx, "all", r.Time, add)
		sessions.Add(tx, r.Value.Client, r.Time, add)
		return nil
	})
	for _, window := range []state.Window[Traffic]{hours, days, sessions} {
		window.Handle(p, func(ctx context.Context, tx *state.Tx, closed state.Windowed[Traffic]) error {
			Report.Put(tx, state.Key(window.Name, state.Number(closed.Start.Unix()), closed.Key), closed)
			return nil
		})
	}
	return p, nil
}

// printReport prints a line for each closed window.
func printReport(ctx context.Context, p *state.Processor, zone *time.Location, out io.Writer) error {
	var text bytes.Buffer
	err := p.View(ctx, func(v *state.View) error {
		const columns = "%-7s  %-25s  %8v  %6v  %12v"
		text.Reset() // a view may run again
		fmt.Fprintf(&text, columns+"\n", "WINDOW", "START", "REQUESTS", "ERRORS", "BYTES")
		for _, name := range []string{"hour", "day", "session"} {
			for _, w := range Report.Scan(v, state.Under(name)) {
				fmt.Fprintf(&text, columns, name, w.Start.In(zone).Format(time.RFC3339), w.Value.Requests, w.Value.Errors, w.Value.Bytes)
				if name == "session" {
					fmt.Fprintf(&text, "  %s for %v", w.Key, w.End.Sub(w.Start)-sessionGap)
				}
				fmt.Fprintln(&text)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = text.WriteTo(out)
	return err
}
