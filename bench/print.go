package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// printJSON writes a result as one line.
func printJSON(w io.Writer, r *result) error { return json.NewEncoder(w).Encode(r) }

// printTable writes a line for each result, and below what the limits are.
func printTable(w io.Writer, results []*result) error {
	if len(results) == 0 {
		return nil
	}
	table := harness.Table{
		Title: "Runnel",
		Head:  slices.Concat([]string{"Work", "Durability"}, harness.ColumnTitles(), []string{"Spread", "Ratio", "Key"}),
	}
	limits := harness.Table{
		Title: "Limits",
		Head:  slices.Concat([]string{"Key"}, harness.ColumnTitles(), []string{"Spread", "Ratio", "The limit's work"}),
	}
	notes := ""
	for _, r := range results {
		table.Add(slices.Concat([]string{r.Description, r.Acks}, r.cells(r.Ratio), []string{r.Name})...)
		for _, limit := range r.Limits {
			limits.Add(slices.Concat([]string{r.Name}, limit.cells(r.ratio(limit)), []string{limit.Label})...)
		}
		if r.Label != runnelLabel {
			notes += fmt.Sprintf("- %s: %s.\n", r.Name, r.Label)
		}
		if r.RatioTo != "" {
			notes += fmt.Sprintf("- %s has %.2f times the rate of %s.\n", r.Name, r.RateRatio, r.RatioTo)
		}
	}
	_, err := fmt.Fprintf(w, "%v%v%s"+legend, &table, &limits, notes, len(results[0].Seconds), results[0].Environment)
	return err
}

const legend = `- Figures are medians of %d rounds in which the sides took turns. Spread is the slowest round by the fastest.
- Ratio is Runnel's rate by the limit's; for a delay, the limit's p50 by Runnel's.
- A rebalance, a commit and a transaction count as a record. Verified records were read back and compared in full.
` + harness.CountsLegend + `- %v
`

// cells returns the figures of a side, its spread and a ratio.
func (f figures) cells(ratio float64) []string {
	return append(f.All.Cells(), fmt.Sprintf("%.2f", f.Spread), fmt.Sprintf("%.2f", ratio))
}
