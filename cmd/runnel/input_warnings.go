package main

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file warns of input that is stored literally, but that the user probably meant in another way.

// inputNotes prints each kind of note once, since all lines of a file tend to be alike.
type inputNotes struct {
	notef func(string, ...any)
	given map[string]bool // by format
}

func newInputNotes(notef func(string, ...any)) *inputNotes {
	return &inputNotes{notef: notef, given: map[string]bool{}}
}

func (n *inputNotes) once(format string, args ...any) {
	if !n.given[format] {
		n.given[format] = true
		n.notef(format, args...)
	}
}

// consumedJSON matches a line that consume --json has printed.
var consumedJSON = regexp.MustCompile(`^\{"topic":"[^"]*","partition":\d+,"offset":`)

// fileKind recognizes an archive, a workbook or a compressed file by its first bytes, and names it. It returns "" for any other file.
func fileKind(start []byte) string {
	switch {
	case bytes.HasPrefix(start, []byte("PK\x03\x04")):
		return "a zip archive or a workbook"
	case bytes.HasPrefix(start, []byte("\xd0\xcf\x11\xe0")):
		return "a workbook"
	case bytes.HasPrefix(start, []byte("\x1f\x8b")), bytes.HasPrefix(start, []byte("\x28\xb5\x2f\xfd")):
		return "a compressed file"
	}
	return ""
}

// noteFirstLine notes an input whose first line shows that it has another format than lines.
func (n *inputNotes) noteFirstLine(line []byte) {
	switch text := bytes.TrimSpace(line); {
	case fileKind(line) != "":
		n.once("the input is %s, and is stored in pieces as if it were lines", fileKind(line))
	case consumedJSON.Match(line) && isKcatRecord(text):
		n.once("each line is stored as a value; --json reads the output of 'kcat -J' as records")
	case consumedJSON.Match(line):
		n.once("each line is stored as a value; --json reads the output of 'consume --json' as records")
	case len(text) == 1 && (text[0] == '{' || text[0] == '['):
		n.once("each line is stored as a value, also where JSON spans several; jq -c prints one object per line")
	case separatorLine.Match(line):
		n.once("each line is stored as a value; --format csv reads rows and columns")
	}
}

// noteLine notes what is odd about the record r of a line of text.
func (f *inputFormat) noteLine(notes *inputNotes, number int, line []byte, r *ops.Record) {
	if !utf8.Valid(line) {
		notes.once("line %d is not UTF-8, and its bytes are stored as they are; --encoding converts text", number)
	}
	if !f.key {
		return
	}
	key, value, _ := bytes.Cut(line, []byte(f.separator))
	if endsWithinQuotes(key, value) {
		notes.once("line %d: the key %.40q ends within quotes; --format csv reads quoted cells", number, r.Key)
	} else if isQuoted(key) || (isQuoted(value) && suggestsCSV(f.separator)) {
		notes.once("line %d: quotes are stored as part of the key or value; --format csv removes them", number)
	}
	if bytes.Count(key, []byte("{")) > bytes.Count(key, []byte("}")) && bytes.HasPrefix(key, []byte("{")) {
		notes.once("line %d: the key %.40q ends at the first %q, in the middle of JSON", number, r.Key, f.separator)
	}
}

func isQuoted(field []byte) bool {
	return len(field) >= 2 && field[0] == '"' && field[len(field)-1] == '"'
}

// opensQuote reports whether a key begins with a quote that it does not close.
func opensQuote(key []byte) bool {
	return bytes.HasPrefix(key, []byte(`"`)) && bytes.Count(key, []byte(`"`))%2 == 1
}

// endsWithinQuotes reports whether the value closes a quote that the key opens.
func endsWithinQuotes(key, value []byte) bool {
	return opensQuote(key) && bytes.Contains(value, []byte(`"`))
}

// suggestsCSV reports whether lines with this key separator are likely to be rows of CSV.
func suggestsCSV(separator string) bool { return separator == "," || separator == ";" }

// checkKey refuses a key that ends within the quotes of a cell of CSV.
func checkKey(key, value []byte, separator string) error {
	if suggestsCSV(separator) && endsWithinQuotes(key, value) {
		return fmt.Errorf("the key would be %.40q, since the separator lies within quotes; "+
			"--format csv reads quoted cells, and --raw splits here anyway", key)
	}
	return nil
}

// noteTimestamp warns of a timestamp that is implausibly far in the future. Only ISO 8601 times and dumps can have such a
// timestamp, since other numbers are refused earlier.
func (n *inputNotes) noteTimestamp(number int, r *ops.Record) {
	if r.Timestamp >= notation.MaxLikelyMillis {
		n.once("line %d: the timestamp is in the year %d", number, time.UnixMilli(r.Timestamp).UTC().Year())
	}
}

// rowWarnings notices rows of a table that are probably no data: a second row of the header, or the header of a
// second table.
type rowWarnings struct {
	rows int
	last tableRow
}

// add takes the next row below the header.
func (w *rowWarnings) add(notes *inputNotes, row tableRow, columns []string) {
	w.rows++
	switch {
	case w.rows == 2 && !w.last.hasNumber() && row.hasNumber():
		notes.once("line %d is stored, but has no number as the next row has; it may be a part of the header", w.last.line)
	case w.rows == 1 || !w.last.isApartFrom(row):
	case row.filled() == 1 && w.last.filled() > 1: // a single cell is no header of such a table
	case !row.hasNumber() && (w.last.hasNumber() || namesColumn(row, columns)):
		notes.once("line %d is stored, but may be the header of a second table, whose rows get the first one's names", row.line)
	}
	w.last = row
}

// namesColumn reports whether a cell of the row is the name of its own column.
func namesColumn(row tableRow, columns []string) bool {
	for i := range min(len(row.cells), len(columns)) {
		if strings.EqualFold(strings.TrimSpace(row.cells[i]), columns[i]) {
			return true
		}
	}
	return false
}
