package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file gives the cells of CSV the types of JSON. All cells of a column must have the same type, since one Go type decodes them.

// cellType is a noun for messages. It is "" for null, which fits every column.
type cellType string

const (
	numberType  cellType = "a number"
	booleanType cellType = "a boolean"
	jsonType    cellType = "JSON"
	textType    cellType = "text"
)

var (
	jsonNumber = regexp.MustCompile(`^-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d+)?$`)
	// displayedNumber matches a number as a spreadsheet displays it, such as 1,50 or ($1,200.00).
	displayedNumber = regexp.MustCompile(`^[-−(]?\p{Sc}?\pZ?-?(\d+|\d{1,3}([.,'’\pZ]\d{3})+|[.,]\d+)([.,]\d+)?\pZ?[\p{Sc}%]?[-)]?$`)
	localTime       = regexp.MustCompile(`^\d{4}-\d\d-\d\d([ T][\d:.]+)?$`)
	// zonedTime matches a time with a zone as SQL writes it.
	zonedTime = regexp.MustCompile(`^(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d(?:\.\d+)?) ?(?:Z|UTC|([-+]\d\d):?(\d\d)?)$`)
	sumLabel  = regexp.MustCompile(`(?i)^((grand |sub)?totals?|sum):?$`)
)

// withoutZeroFraction turns 12.00 into 12, which an integer decodes too. It leaves 12.000, which may mean twelve thousand.
func withoutZeroFraction(number string) string {
	whole, fraction, _ := strings.Cut(number, ".")
	if strings.Trim(fraction, "0") == "" && len(fraction) != 3 {
		return whole
	}
	return number
}

func isNullCell(word string) bool {
	return word == "" || word == "NULL" || word == "null" || word == nullField
}

// typedCell returns the JSON of a cell, and its type. It returns nil for text that is too long for a value.
func typedCell(cell string) ([]byte, cellType) {
	word := strings.TrimSpace(cell)
	if isNullCell(word) {
		return []byte("null"), ""
	}
	switch word {
	case "true", "True", "TRUE", "t":
		return []byte("true"), booleanType
	case "false", "False", "FALSE", "f":
		return []byte("false"), booleanType
	}
	if jsonNumber.MatchString(word) {
		return []byte(withoutZeroFraction(word)), numberType
	}
	var compact bytes.Buffer
	if strings.ContainsAny(word[:1], `{["`) && json.Compact(&compact, []byte(word)) == nil {
		return compact.Bytes(), jsonType
	}
	if len(cell) > form.MaxValue {
		return nil, textType
	}
	return jsonString(withRFC3339(cell)), textType
}

// withRFC3339 rewrites a zonedTime so that a time.Time decodes it, and leaves any other text.
func withRFC3339(text string) string {
	parts := zonedTime.FindStringSubmatch(text)
	if parts == nil {
		return text
	}
	return fmt.Sprintf("%sT%s%s:%s", parts[1], parts[2], cmp.Or(parts[3], "+00"), cmp.Or(parts[4], "00"))
}

func jsonString(s string) []byte {
	line, _ := jsonLine(s) // a string always encodes
	return []byte(line[:len(line)-1])
}

// valueColumn is a column that goes into the values.
type valueColumn struct {
	index       int
	name        string
	encodedName []byte
	isText      bool // by --text-columns
	isNamed     bool // its type is, by --types
	isTimeNoted bool

	cellType cellType // of its first cell that is not null
	first    string   // that cell and its line, for messages
}

// encode returns the JSON of a column's cell in a line.
func (r *csvRows) encode(c *valueColumn, cell string, line int) ([]byte, error) {
	switch {
	case c.cellType == textType && len(cell) > form.MaxValue:
		return nil, errLargeRow
	case c.isText:
		return jsonString(cell), nil
	case c.isNamed:
		return r.encodeAs(namedType{c.name, c.cellType}, fieldValue{text: []byte(cell)}, line, r.table.notes)
	}
	return c.guess(cell, line, r.table.notes)
}

// guess is encode for a column whose type is not named.
func (c *valueColumn) guess(cell string, line int, notes *inputNotes) ([]byte, error) {
	encoded, found := typedCell(cell)
	if encoded == nil {
		return nil, errLargeRow
	}
	word := strings.TrimSpace(cell)
	isFirst := c.cellType == "" && found != ""
	if isFirst {
		c.cellType, c.first = found, fmt.Sprintf("%.40q in line %d", cell, line)
	}
	isCode := strings.Trim(word, "0123456789") == "" // such as 007
	switch {
	case found == textType && !isCode && displayedNumber.MatchString(word):
		return nil, fmt.Errorf("column %q has %.40q; write numbers like -1234.5, or keep them as strings with --text-columns", c.name, cell)
	case found != "" && found != c.cellType:
		return nil, fmt.Errorf("column %q has %.40q, which is %s, but %s is %s; correct the cell, or name the column in --text-columns",
			c.name, cell, found, c.first, c.cellType)
	case found == textType && isFirst:
		c.isTimeNoted = noteUndecodableTime(notes, line, c.name, withRFC3339(cell))
	case found == textType && !c.isTimeNoted && localTime.MatchString(word):
		notes.once("line %d: column %q has %s, which a time.Time does not decode, since it has no zone; --types %q converts it",
			line, c.name, word, c.name+"=time")
	case found == numberType && bytes.ContainsAny(encoded, ".eE"):
		notes.once("line %d: column %q has %.40s, which an integer does not decode", line, c.name, encoded)
	}
	return encoded, nil
}

// csvRows reads the rows of a CSV file.
type csvRows struct {
	rowOptions
	table *csvTable
	// isScan says that no flag names the key, so the columns key and value are read as state scan prints them.
	isScan bool

	keys   []int // indexes of columns; nil until the header is read
	values []valueColumn
}

func newCSVRows(o rowOptions, lines *lineReader, notes *inputNotes) *csvRows {
	r := &csvRows{rowOptions: o, isScan: len(o.keyFields) == 0}
	if r.isScan {
		r.keyFields, r.valueField = []string{"key"}, "value"
	} else {
		r.format.keyField = strings.TrimSuffix(r.keyFields[0], numberSuffix) // it helps to find the header
	}
	r.table = newCSVTable(&r.format, lines, notes)
	return r
}

func (r *csvRows) next() (row keyedRow, err error) {
	if r.keys == nil {
		if row.line, err = r.readHeader(); err != nil {
			return row, err
		}
	}
	var cells []string
	if cells, row.line, err = r.table.nextCells(); err != nil {
		return row, err
	}
	if row.key, err = r.key(cells, row.line); err != nil {
		return row, err
	}
	row.value, err = r.value(cells, row.line)
	return row, err
}

func (r *csvRows) readHeader() (line int, err error) {
	if line, err = r.table.readHeader(); err != nil {
		return line, err
	}
	err = r.findColumns()
	if err != nil && r.isScan {
		err = fmt.Errorf("%w; name the key's column with --key-field", err)
	}
	return line, err
}

func (r *csvRows) findColumns() error {
	for _, name := range r.keyFields {
		i, err := r.table.findColumn(strings.TrimSuffix(name, numberSuffix))
		if err != nil {
			return err
		}
		r.keys = append(r.keys, i)
	}
	for i, name := range r.table.columns {
		if len(name) > form.MaxValue {
			return errLargeRow
		}
		r.values = append(r.values, valueColumn{index: i, name: name, encodedName: jsonString(name)})
	}
	for _, named := range r.types {
		i, err := r.table.findColumn(named.name)
		if err != nil {
			return err
		}
		r.values[i].isNamed, r.values[i].cellType = true, named.cellType
	}
	for _, name := range r.textColumns {
		i, err := r.table.findColumn(name)
		if err != nil {
			return err
		}
		r.values[i].isText, r.values[i].cellType = true, textType
	}
	i, err := r.table.findColumn(r.valueField)
	if i >= 0 {
		r.values = r.values[i : i+1]
	}
	return err
}

func (r *csvRows) key(cells []string, line int) (string, error) {
	key, err := r.joinKey(func(i int, _ string) (string, error) {
		cell := cells[r.keys[i]]
		if cell == nullField {
			return "", nil
		}
		if strings.TrimSpace(cell) != cell {
			r.table.notes.once("line %d: the spaces around %.40q are part of the key", line, cell)
		}
		if sumLabel.MatchString(cell) {
			r.table.notes.once("line %d is imported with the key %q, but may be the sum of the other rows", line, cell)
		}
		return cell, nil
	})
	if err == nil && r.isScan {
		return parseStateKey(key)
	}
	return key, err
}

func (r *csvRows) value(cells []string, line int) ([]byte, error) {
	if r.isScan && r.hasDueTime(cells) {
		return nil, errors.New("the row would lose its due time; import the output of 'runnel state scan --json' instead")
	}
	if r.valueField != "" {
		return r.singleValue(cells[r.values[0].index], line)
	}
	var object []byte
	before := byte('{')
	for i := range r.values {
		column := &r.values[i]
		encoded, err := r.encode(column, cells[column.index], line)
		if err != nil {
			return nil, err
		}
		if len(object)+len(encoded) > form.MaxValue {
			return nil, errLargeRow
		}
		object = fmt.Appendf(object, "%c%s:%s", before, column.encodedName, encoded)
		before = ','
	}
	return append(object, '}'), nil
}

func (r *csvRows) hasDueTime(cells []string) bool {
	due := slices.Index(r.table.columns, "due")
	return due >= 0 && cells[due] != ""
}

func (r *csvRows) singleValue(cell string, line int) ([]byte, error) {
	if r.isScan {
		return parseStateValue(cell)
	}
	encoded, err := r.encode(&r.values[0], cell, line)
	if string(encoded) == "null" {
		r.table.notes.once("line %d has no value, so its key gets null, which Go decodes as zero", line)
	}
	return encoded, err
}

// noteTypes says what the columns were taken for, so that the user can compare that with the program's type.
func (r *csvRows) noteTypes() {
	var types []string
	for _, column := range r.values {
		if column.cellType != "" {
			types = append(types, fmt.Sprintf("%.40q is %s", column.name, column.cellType))
		}
	}
	if len(types) > 0 {
		r.table.notes.once("in the values, %s", strings.Join(types, ", "))
	}
}
