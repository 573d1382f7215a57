package main

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file finds the delimiter and the header in the first rows of a CSV file. If the rows are ambiguous, it asks the user for a flag.

// sampleRows is the number of rows with text that are read before the first record is stored.
const sampleRows = 20

// separatorLine is the first line by which Excel is told the delimiter.
var separatorLine = regexp.MustCompile(`(?i)^"?sep=([\t!#-/:-@^|~])"?[,;\t ]*$`)

// guessDelimiter returns the delimiter that gives the longest series of rows with the same number of cells.
func guessDelimiter(sample []*csvRow, keyColumn string) (byte, error) {
	best, longest := byte(','), 0
	var rival byte // one that does as well as the best
	for _, d := range []byte(csvDelimiters) {
		switch n := len(longestSeries(sample, d)); {
		case n > longest:
			best, longest = d, n
			rival = 0
		case n == longest && n > 0:
			rival = d
		}
	}
	if rival == 0 && best == ',' && longest > 0 {
		rival = rivalOfComma(sample, keyColumn)
	}
	if rival != 0 {
		return 0, fmt.Errorf("both %q and %q may separate the cells; say which with --delimiter", best, rival)
	}
	return best, nil
}

// rivalOfComma returns another delimiter that splits most of the sample evenly, starting at a row that may be a header. It returns 0
// if there is none. Commas may have won only because titles, names and numbers contain them too.
func rivalOfComma(sample []*csvRow, keyColumn string) byte {
	for _, d := range []byte(csvDelimiters) {
		series := longestSeries(sample, d)
		if d == ',' || len(series) < 2 || 2*len(series) < len(sample) {
			continue
		}
		isKey := func(cell string) bool { return isNamed(keyColumn)(strings.Trim(cell, `" `)) }
		hasKey := slices.ContainsFunc(strings.Split(string(longestSeries(sample, ',')[0].text), ","), isKey)
		isData := slices.ContainsFunc(strings.Split(string(series[0].text), ","), isNumber)
		if !hasKey && !isData {
			return d
		}
	}
	return 0
}

// longestSeries returns the longest series of rows that a delimiter splits into the same number of cells.
func longestSeries(sample []*csvRow, delimiter byte) (longest []*csvRow) {
	start := 0
	for i, row := range sample {
		if row.outside[delimiter] != sample[start].outside[delimiter] {
			start = i
		}
		if series := sample[start : i+1]; row.outside[delimiter] > 0 && len(series) > len(longest) {
			longest = series
		}
	}
	return longest
}

// tableRow is a row that is split into cells.
type tableRow struct {
	line, last int      // of its start and its end
	cells      []string // without the empty ones at the end
	padded     bool     // it had such cells
}

func newTableRow(row *csvRow, cells []string) tableRow {
	used := usedCells(cells)
	return tableRow{row.line, row.line + bytes.Count(row.text, []byte("\n")), cells[:used], used < len(cells)}
}

// filled counts the cells that are not blank.
func (r tableRow) filled() (n int) {
	for _, cell := range r.cells {
		if strings.TrimSpace(cell) != "" {
			n++
		}
	}
	return n
}

func (r tableRow) hasNumber() bool { return slices.ContainsFunc(r.cells, isNumber) }

// isApartFrom reports whether empty rows lie between r and the next row with text.
func (r tableRow) isApartFrom(next tableRow) bool { return next.line > r.last+1 }

// splitSample splits the rows with text, and trims their cells. A row that cannot be split counts as a single cell: it may be a title.
func (t *csvTable) splitSample() (rows []tableRow) {
	for _, row := range t.sample {
		cells, err := t.rows.cells(row, csvDialect{t.dialect.delimiter, t.dialect.delimiter != '\t'})
		if err != nil {
			cells = []string{string(row.text)}
		}
		split := newTableRow(row, cells)
		split.cells = trimmed(cells)
		if len(split.cells) > 0 {
			rows = append(rows, split)
		}
	}
	return rows
}

// trimmed returns the used cells without the spaces around them.
func trimmed(cells []string) []string {
	names := slices.Clone(cells[:usedCells(cells)])
	for i := range names {
		names[i] = strings.TrimSpace(names[i])
	}
	return names
}

// usualWidth returns the number of cells that most rows use. In a tie it takes the smaller number, unless that is 1. Otherwise a row
// with too many cells could make the header look like a title.
func usualWidth(rows []tableRow) int {
	count := map[int]int{}
	for _, row := range rows {
		count[len(row.cells)]++
	}
	usual := 1
	for _, row := range rows {
		width := len(row.cells)
		if count[width] > count[usual] || (count[width] == count[usual] && (usual == 1 || (1 < width && width < usual))) {
			usual = width
		}
	}
	return usual
}

// numberCell matches numbers and dates, in any country's spelling.
var numberCell = regexp.MustCompile(`^[-+]?\d[\d.,:/ TZ-]*$`)

func isNumber(cell string) bool { return numberCell.MatchString(strings.TrimSpace(cell)) }

// isNamed returns a test for the cells that spell a column's name, in any case. No cell has the empty name.
func isNamed(name string) func(cell string) bool {
	name = strings.TrimSpace(name)
	return func(cell string) bool { return name != "" && strings.EqualFold(strings.TrimSpace(cell), name) }
}

// guessHeader returns the line of the header among rows. rows must not be empty.
func guessHeader(rows []tableRow, keyColumn string) (line int, err error) {
	usual := usualWidth(rows)
	at := 0
	for at+1 < len(rows) && isTitle(rows[at], rows[at+1], usual) {
		at++
	}

	// The key column's exact name marks the header in any row. The name in another case only confirms the first row below the titles,
	// and then a later row with numbers is data.
	isConfirmed := slices.ContainsFunc(rows[at].cells, isNamed(keyColumn))
	for i, row := range rows {
		isData := isConfirmed && i > at && row.hasNumber()
		if keyColumn != "" && 2*len(row.cells) > usual && slices.Contains(row.cells, keyColumn) && !isData {
			return row.line, nil
		}
	}
	if isConfirmed {
		return rows[at].line, nil
	}

	header := rows[at]
	numbers := slices.DeleteFunc(slices.Clone(header.cells), func(c string) bool { return !isNumber(c) })
	switch {
	case len(numbers) == len(header.cells), len(numbers) > 0 && at > 0:
		err = fmt.Errorf("the row has the value %.40q, so it may not be the header", numbers[0])
	case at+1 < len(rows) && len(rows[at+1].cells) > len(header.cells):
		err = errors.New("the row has fewer cells than the next, so it may not be the header")
	case at > 0 && mayHeadOneColumn(rows[at-1], rows[at:]):
		return rows[at-1].line, fmt.Errorf("the row may be a title, or the header of a single column; "+
			"give --header-line %d, or a --delimiter that no cell has", header.line)
	default:
		err = checkNotTitle(rows[at:])
	}
	if err == nil {
		return header.line, nil
	}
	return header.line, fmt.Errorf("%w; say where it is with --header-line, or give --columns", err)
}

// isTitle reports whether a row above the table is a title, and not the header. That is so if the row is too short, or if an empty row
// separates it from a row with more cells.
func isTitle(row, next tableRow, usualWidth int) bool {
	return 2*len(row.cells) <= usualWidth || (row.isApartFrom(next) && row.filled() < next.filled())
}

// checkNotTitle fails if the first of rows could be a title, with the header in the second row.
func checkNotTitle(rows []tableRow) error {
	if len(rows) < 2 || rows[1].hasNumber() {
		return nil
	}
	doubleSpaced := len(rows) > 2 && rows[1].isApartFrom(rows[2])
	switch {
	case rows[0].filled() < rows[1].filled():
		return errors.New("the row has more empty cells than the next, so it may be a title")
	case rows[0].isApartFrom(rows[1]) && !doubleSpaced:
		return errors.New("an empty row follows, so this one may be a title")
	}
	return nil
}

// mayHeadOneColumn reports whether what seems a title may be the header of a single column, whose cells have a
// delimiter in them without quotes.
func mayHeadOneColumn(title tableRow, below []tableRow) bool {
	alone := len(title.cells) == 1 && !title.padded
	return alone && !title.isApartFrom(below[0]) && !slices.ContainsFunc(below, tableRow.hasNumber)
}

// columnNames returns the names in a header. A column without one, such as an index, is named by its number.
func columnNames(header []string) ([]string, error) {
	names := trimmed(header)
	if len(names) == 0 {
		return nil, errors.New("the header is empty")
	}
	seen := map[string]bool{}
	for i := range names {
		if names[i] == "" {
			names[i] = fmt.Sprint("column", i+1)
		}
		if seen[names[i]] {
			return nil, fmt.Errorf("two columns are named %.40q", names[i])
		}
		seen[names[i]] = true
	}
	return names, nil
}

// isSpaced reports whether a header is typed with a space after each delimiter.
func isSpaced(header *csvRow, delimiter byte) bool {
	delimiters := int(header.outside[delimiter])
	return delimiter != '\t' && delimiters > 0 && bytes.Count(header.text, []byte{delimiter, ' '}) >= delimiters
}
