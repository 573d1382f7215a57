package main

import (
	"bytes"
	"cmp"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// tableRows is how many rows a table collects to measure its columns.
const tableRows = 200

// table prints results in columns. A table without rows prints nothing.
type table struct {
	o      *output
	rows   [][]string // not printed yet; at first the header
	widths []int
}

func (o *output) table(header ...string) *table {
	return &table{o: o, rows: [][]string{header}, widths: make([]int, len(header))}
}

// row prints v with --json, and otherwise a cell for each column. An empty cell or a nil *int64 shows as "-".
func (t *table) row(v any, cells ...any) error {
	o := t.o
	if o.json {
		return o.result(v, "")
	}
	row := make([]string, len(cells))
	for i, c := range cells {
		text, isString := c.(string)
		if n, ok := c.(*int64); ok {
			text = optional(n, func(n int64) string { return fmt.Sprint(n) })
		} else if !isString {
			text = fmt.Sprint(c)
		}
		row[i] = text
	}
	return t.textRow(row)
}

// textRow is row for cells that are text already, and ignores --json. It keeps the slice.
func (t *table) textRow(row []string) error {
	for i, text := range row {
		row[i] = cmp.Or(notation.Escape(text), "-")
	}
	o := t.o
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pending != t || len(t.rows) >= tableRows {
		o.printPending()
		o.rowTimer = time.AfterFunc(o.rowDelay, func() {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.printPending()
		})
	}
	o.pending, t.rows = t, append(t.rows, row)
	_, err := o.stdout.Write(nil)
	return err
}

// printPending prints the collected rows. mu is held.
func (o *output) printPending() {
	t := o.pending
	if t == nil {
		return
	}
	for _, row := range t.rows {
		for i, cell := range row {
			t.widths[i] = max(t.widths[i], utf8.RuneCountInString(cell))
		}
	}
	var b bytes.Buffer
	for _, row := range t.rows {
		last := len(row) - 1
		for i, cell := range row[:last] {
			fmt.Fprintf(&b, "%-*s  ", t.widths[i], cell)
		}
		b.WriteString(row[last] + "\n")
	}
	_, _ = o.write(b.Bytes())
	o.rowTimer.Stop()
	o.pending, t.rows = nil, nil
}

// optional formats a figure that may be unknown.
func optional(n *int64, format func(int64) string) string {
	if n == nil {
		return ""
	}
	return format(*n)
}

func formatSize(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }

// formatTime returns a time in UTC, to the millisecond.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// formatMillis is formatTime for ms since 1970.
func formatMillis(ms int64) string { return formatTime(time.UnixMilli(ms)) }
