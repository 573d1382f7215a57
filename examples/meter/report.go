package main

import (
	"context"
	"fmt"
	"io"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// report is a second program, which prints the meter's totals whether or not the meter runs. It needs only the declaration of the
// table. A service would keep the reader running, and call View for each request.
func report(ctx context.Context, c stream.Client, out io.Writer) error {
	reader, err := state.New(c, state.Config{Name: "meter", ReadOnly: true})
	if err != nil {
		return err
	}
	go reader.Run(ctx) // it ends with ctx or the client, and View returns its error
	return reader.View(ctx, func(v *state.View) error {
		for customer, total := range Totals.Scan(v, state.Range{}) {
			fmt.Fprintln(out, customer, total)
		}
		return nil
	})
}
