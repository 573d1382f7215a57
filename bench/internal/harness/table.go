package harness

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// A Table is printed as Markdown whose columns are aligned for a terminal.
type Table struct {
	Title string
	Head  []string
	rows  [][]string
}

// Add appends a row. It has a cell for each column of the head.
func (t *Table) Add(cells ...string) { t.rows = append(t.rows, cells) }

// String leaves out the columns that are empty in every row. A table without rows gives "".
func (t *Table) String() string {
	if len(t.rows) == 0 {
		return ""
	}
	all := append([][]string{t.Head}, t.rows...)
	lines := make([]string, len(all))
	var rule strings.Builder
	for column := range t.Head {
		if t.isEmpty(column) {
			continue
		}
		width := 0
		for _, row := range all {
			width = max(width, utf8.RuneCountInString(row[column]))
		}
		for i, row := range all {
			lines[i] += fmt.Sprintf("| %-*s ", width, row[column])
		}
		rule.WriteString("|" + strings.Repeat("-", width+2))
	}
	lines = slices.Insert(lines, 1, rule.String())
	return fmt.Sprintf("## %s\n\n%s|\n\n", t.Title, strings.Join(lines, "|\n"))
}

// Compact is like String, but has no title and no padding, so that a new figure changes only its own line of a page.
func (t *Table) Compact() string {
	var b strings.Builder
	for i, row := range append([][]string{t.Head}, t.rows...) {
		columns := 0
		for column, cell := range row {
			if !t.isEmpty(column) {
				b.WriteString("| " + cell + " ")
				columns++
			}
		}
		b.WriteString("|\n")
		if i == 0 {
			b.WriteString(strings.Repeat("|---", columns) + "|\n")
		}
	}
	return b.String()
}

func (t *Table) isEmpty(column int) bool {
	return !slices.ContainsFunc(t.rows, func(row []string) bool { return row[column] != "" })
}

// ColumnTitles returns the heads of Columns.
func ColumnTitles() []string {
	var titles []string
	for _, column := range Columns {
		titles = append(titles, column.Title)
	}
	return titles
}

// Cells returns the sample's figure for each of Columns.
func (s Sample) Cells() []string {
	var cells []string
	for _, column := range Columns {
		cells = append(cells, s.Show(column.Metric))
	}
	return cells
}
