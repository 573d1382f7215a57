package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// csvOptions are the flags of --format csv.
type csvOptions struct {
	keyColumn  string   // "": records have no key
	idColumn   string   // "": records have no id
	delimiter  byte     // 0: by a sep= line, or by the first rows
	headerLine *int32   // nil: the first row that is no title
	given      []string // the names of the columns of an input without a header
}

// csvFlags are the names of the flags in csvOptions.
var csvFlags = []string{"key-column", "id-column", "delimiter", "header-line", "columns"}

func (o *csvOptions) addFlags(c *cobra.Command) {
	nameFlag(c, &o.keyColumn, "key-column", "CSV: the `name` of the column that is also the key")
	nameFlag(c, &o.idColumn, "id-column", "CSV: the `name` of the column that is also the job's id")
	o.addLayoutFlags(c)
}

// addLayoutFlags adds the flags that say where the cells and the header are.
func (o *csvOptions) addLayoutFlags(c *cobra.Command) {
	c.Flags().Func("delimiter", "CSV: the `character` between cells (default: detected)", func(s string) error {
		s = strings.ReplaceAll(s, `\t`, "\t")
		if len(s) != 1 || !separatorLine.MatchString("sep="+s) {
			return errors.New(`want one punctuation character, or \t`)
		}
		o.delimiter = s[0]
		return nil
	})
	numberFlag(c, &o.headerLine, "header-line", 1, "CSV: the `number` of the line with the columns' names (default: detected)")
	namesFlag(c, &o.given, "columns", "CSV: the `names` of the columns, if the input has no header")
	c.MarkFlagsMutuallyExclusive("header-line", "columns")
}

// csvTable reads the rows of a CSV file as records. Each value is a JSON object with a string for each column.
type csvTable struct {
	csvOptions
	times timeOptions
	rows  rowReader
	notes *inputNotes

	sample   []*csvRow // read ahead
	afterRow *csvRow   // with afterErr, what has ended the sample early
	afterErr error

	dialect            csvDialect
	columns            []string // nil until the header is read
	key, id, timestamp int      // indexes in columns; -1: none

	warnings rowWarnings
}

func newCSVTable(f *inputFormat, lines *lineReader, notes *inputNotes) *csvTable {
	t := &csvTable{csvOptions: f.csv, times: f.times, rows: rowReader{lines: lines, delimiters: csvDelimiters}, notes: notes}
	t.keyColumn = cmp.Or(t.keyColumn, f.keyField)
	if t.delimiter != 0 {
		t.rows.delimiters = string(t.delimiter)
	}
	return t
}

// namedColumn returns the name of a column that the flags say the header has, or "".
func (t *csvTable) namedColumn() string { return cmp.Or(t.keyColumn, t.idColumn, t.times.field) }

// next returns the record of the next row that is not empty, or an error, which is io.EOF at the end.
func (t *csvTable) next() inputRecord {
	cells, line, err := t.nextCells()
	if err != nil {
		return inputRecord{line: line, err: err}
	}
	record, err := t.record(cells)
	if err == nil && t.timestamp >= 0 {
		record.Timestamp, err = t.times.read(t.notes, line, fieldValue{text: []byte(cells[t.timestamp])})
	}
	return inputRecord{record, line, err}
}

// nextCells is like next, but returns the row's cells. There is one for each column, and any further ones are blank.
func (t *csvTable) nextCells() (cells []string, line int, err error) {
	if t.columns == nil {
		if line, err := t.readHeader(); err != nil {
			return nil, line, err
		}
	}
	for {
		row, err := t.nextRow()
		if err == nil {
			cells, err = t.rows.cells(row, t.dialect)
		}
		switch {
		case err != nil:
			return nil, row.line, err
		case usedCells(cells) == 0:
		case t.isHeader(cells):
			t.notes.once("line %d repeats the header, as where files were joined; such lines are left out", row.line)
		default:
			t.warnings.add(t.notes, newTableRow(row, cells), t.columns)
			return cells, row.line, t.checkWidth(cells)
		}
	}
}

func (t *csvTable) nextRow() (*csvRow, error) {
	if len(t.sample) > 0 {
		row := t.sample[0]
		t.sample = t.sample[1:]
		return row, nil
	}
	if t.afterErr != nil {
		return t.afterRow, t.afterErr
	}
	return t.rows.next()
}

// readSample reads the first rows with text, from --header-line on. It takes a sep= line for the delimiter.
func (t *csvTable) readSample() {
	for first := true; len(t.sample) < sampleRows; {
		row, err := t.rows.next()
		if err != nil {
			t.afterRow, t.afterErr = row, err
			return
		}
		if len(bytes.Trim(row.text, csvDelimiters+" ")) == 0 {
			continue
		}
		given := separatorLine.FindSubmatch(row.text)
		switch {
		case first && given != nil:
			t.delimiter = cmp.Or(t.delimiter, given[1][0])
			t.rows.delimiters = string(t.delimiter)
		case t.headerLine == nil || row.line >= int(*t.headerLine):
			t.sample = append(t.sample, row)
		}
		first = false
	}
}

var errNoHeaderThere = errors.New("no row begins in this line, so it cannot be the header")

// readHeader finds the dialect and the columns. With an error it returns the line that the error is about.
func (t *csvTable) readHeader() (line int, err error) {
	t.readSample()
	if len(t.sample) == 0 && t.afterErr == io.EOF && t.headerLine != nil && *t.headerLine > 1 {
		return int(*t.headerLine), errNoHeaderThere
	}
	if len(t.sample) == 0 {
		return t.afterRow.line, t.afterErr
	}
	line = t.sample[0].line
	if start := bytes.TrimSpace(t.sample[0].text); t.headerLine == nil && bytes.HasPrefix(start, []byte(`{"`)) {
		return line, errors.New("the input is JSON, not CSV; see --format")
	}
	t.dialect.delimiter = t.delimiter
	if t.delimiter == 0 {
		t.dialect.delimiter, err = guessDelimiter(t.sample, t.namedColumn())
		if err != nil {
			return line, err
		}
	}
	t.rows.delimiters = string(t.dialect.delimiter)
	if t.given != nil {
		return line, t.setColumns(t.given)
	}
	if line, err = t.findHeader(); err != nil {
		return line, err
	}
	at := slices.IndexFunc(t.sample, func(row *csvRow) bool { return row.line == line })
	if at < 0 {
		return line, errNoHeaderThere
	}
	header := t.sample[at]
	t.sample = t.sample[at+1:]
	t.dialect.spaced = isSpaced(header, t.dialect.delimiter)
	cells, err := t.rows.cells(header, t.dialect)
	if err != nil {
		return line, err
	}
	if err := t.setColumns(cells); err != nil {
		return line, err
	}
	if at > 0 {
		t.notes.once("line %d names the columns %s; what is above it is left out as a title", line, t.columnList())
	} else if t.headerLine == nil && t.namedColumn() == "" { // nothing confirms that the input has a header
		t.notes.once("line %d names the columns %s", line, t.columnList())
	}
	return line, nil
}

// findHeader returns the line of the header.
func (t *csvTable) findHeader() (line int, err error) {
	if t.headerLine != nil {
		return int(*t.headerLine), nil
	}
	rows := t.splitSample()
	if len(rows) == 0 {
		return t.sample[0].line, nil
	}
	return guessHeader(rows, t.namedColumn())
}

func (t *csvTable) setColumns(header []string) (err error) {
	if t.columns, err = columnNames(header); err != nil {
		return err
	}
	if t.key, err = t.findColumn(t.keyColumn); err != nil {
		return err
	}
	if t.timestamp, err = t.findColumn(t.times.field); err != nil {
		return err
	}
	t.id, err = t.findColumn(t.idColumn)
	return err
}

// findColumn returns the index of the column that a flag names, or -1 if name is empty. An exact match takes precedence over a match
// that differs in case.
func (t *csvTable) findColumn(name string) (int, error) {
	if i := slices.Index(t.columns, name); i >= 0 || name == "" {
		return i, nil
	}
	i := slices.IndexFunc(t.columns, isNamed(name))
	switch {
	case i < 0:
		return i, fmt.Errorf("there is no column %q among %s", name, t.columnList())
	case slices.ContainsFunc(t.columns[i+1:], isNamed(name)):
		return i, fmt.Errorf("%q may mean several columns among %s; write it as the header does", name, t.columnList())
	}
	return i, nil
}

// columnList names the first columns for a message.
func (t *csvTable) columnList() string {
	const most = 8
	list := fmt.Sprintf("%.40q", t.columns[:min(most, len(t.columns))])
	if len(t.columns) > most {
		list += fmt.Sprintf(" and %d more", len(t.columns)-most)
	}
	return list
}

// isHeader reports whether a row repeats the header. It is always false for a table with a single column, where the column's name may
// be a value.
func (t *csvTable) isHeader(cells []string) bool {
	same := func(cell, name string) bool { return strings.TrimSpace(cell) == name }
	return len(t.columns) > 1 && slices.EqualFunc(cells[:usedCells(cells)], t.columns, same)
}

// checkWidth refuses a row with too many or too few cells.
func (t *csvTable) checkWidth(cells []string) error {
	if used := usedCells(cells); used > len(t.columns) {
		return fmt.Errorf("the row has %d cells, and the header only %d; a cell with %q in it needs quotes",
			used, len(t.columns), t.dialect.delimiter)
	}
	if len(cells) < len(t.columns) {
		return fmt.Errorf("the row has %s, and the header %d; an empty cell needs its %q too",
			english.Plural(len(cells), "cell", ""), len(t.columns), t.dialect.delimiter)
	}
	return nil
}

// record converts the cells of a row. An empty cell is no key, and no id.
func (t *csvTable) record(cells []string) (ops.Record, error) {
	r := ops.Record{Partition: -1, Timestamp: -1}
	var value bytes.Buffer
	encoder := json.NewEncoder(&value)
	encoder.SetEscapeHTML(false)
	write := func(before byte, s string) {
		value.WriteByte(before)
		_ = encoder.Encode(s)           // a string and a buffer cannot fail
		value.Truncate(value.Len() - 1) // the encoder's newline
	}
	before := byte('{')
	for i, name := range t.columns {
		write(before, name)
		write(':', cells[i])
		before = ','
	}
	value.WriteByte('}')
	r.Value = value.Bytes()
	if t.key >= 0 && cells[t.key] != "" {
		r.Key = []byte(cells[t.key])
	}
	if t.id < 0 {
		return r, nil
	}
	err := setJobID(&r, []byte(cells[t.id]))
	return r, err
}
