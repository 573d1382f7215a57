package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// This file turns the rows of a database into the lines of keys and values that an import into one table takes.

// numberSuffix follows the name of a field whose part of the key is a state.Number.
const numberSuffix = ":number"

// rowOptions are the flags of state import that describe rows.
type rowOptions struct {
	format      inputFormat // linesSyntax: the input's first character decides
	keyFields   []string    // none: the rows have the fields key and value, as state scan prints them
	valueField  string      // "": the whole row
	textColumns []string
	types       []namedType
}

var (
	// rowCSVFlags are the flags of rowOptions that only CSV has.
	rowCSVFlags = []string{"text-columns", "delimiter", "header-line", "columns"}
	// rowFlags are all of them.
	rowFlags = slices.Concat([]string{"format", "encoding", "key-field", "value-field", "types"}, rowCSVFlags, timeReaderFlags)
)

func (o *rowOptions) addFlags(c *cobra.Command) {
	choiceFlag(c, &o.format.syntax, "format", map[string]inputSyntax{"json": jsonSyntax, "csv": csvSyntax},
		"the `format` of the rows: csv or json (default: detected)")
	namesFlag(c, &o.keyFields, "key-field", "the `names` of the columns or JSON fields that make up the key")
	nameFlag(c, &o.valueField, "value-field", "the `name` of the column or JSON field that is the value (default: the whole row)")
	namesFlag(c, &o.textColumns, "text-columns", "CSV: the `names` of columns that are strings, whatever they look like")
	c.Flags().Func("types", "the `types` of columns or JSON fields, like at=time,active=boolean; also text, number and json", o.addTypes)
	o.format.times.addReaderFlags(c, "the times of --types")
	o.format.csv.addLayoutFlags(c)
	encodingFlag(c, &o.format.encoding)
}

// keyedRow is a row as the table will have it.
type keyedRow struct {
	line  int // in the input
	key   string
	value []byte
}

// convert writes a line for each row of r. The line has the number that its row has in r, so that the errors of the import name that.
func (o *rowOptions) convert(w io.Writer, r io.Reader, table string, notef func(string, ...any)) error {
	notes := newInputNotes(notef)
	lines := &lineReader{r: o.format.decoded(r), limit: lineLimit{bytes: maxLineBytes}}
	start, err := lines.r.Peek(lines.r.Size())
	switch {
	case err != nil && err != io.EOF:
		return err
	case o.isCSV(start):
		rows := newCSVRows(*o, lines, notes)
		if err := writeRows(w, table, rows.next); err != nil {
			return err
		}
		rows.noteTypes()
		return nil
	case len(o.keyFields) == 0:
		return copyPlainLines(w, lines.r)
	}
	rows := &jsonRows{rowOptions: o, lines: lines, notes: notes, isFound: map[string]bool{}}
	if err := writeRows(w, table, rows.next); err != nil {
		return err
	}
	return rows.checkTypesFound()
}

// copyPlainLines copies JSON that has keys and values already. It looks at the first row only to suggest the flag for other rows.
func copyPlainLines(w io.Writer, input *bufio.Reader) error {
	start, _ := input.Peek(input.Buffered())
	first, _, _ := bytes.Cut(start, []byte("\n"))
	if first = bytes.TrimSpace(first); checkObject(first) == nil && valuesAt(first, "key") == nil && valuesAt(first, "runnel_export") == nil {
		return errors.New(`line 1: there is no field "key"; name the key's field with --key-field`)
	}
	_, err := io.Copy(w, input)
	return err
}

// isCSV goes by --format, or else by the start of the input, in any encoding.
func (o *rowOptions) isCSV(start []byte) bool {
	if o.format.syntax != linesSyntax {
		return o.format.syntax == csvSyntax
	}
	isPrintable := func(c byte) bool { return ' ' < c && c <= '~' }
	first := slices.IndexFunc(start, isPrintable)
	return first < 0 || (start[first] != '{' && start[first] != '[')
}

var errLargeRow = fmt.Errorf("%w: a key may have %d bytes, and a value %d", stream.ErrRecordTooLarge, form.MaxKey, form.MaxValue)

// writeRows writes the rows that next returns, until its error is io.EOF.
func writeRows(w io.Writer, table string, next func() (keyedRow, error)) error {
	entry := look.Entry{Kind: form.KindTable, Name: table, Due: form.Never}
	var text []byte
	for written := 0; ; {
		row, err := next()
		if notText, ok := errors.AsType[encodingError](err); ok {
			err = fmt.Errorf("%s; convert it to UTF-8 lines", string(notText))
		}
		switch {
		case err == io.EOF && written == 0:
			return errors.New("the input has no rows")
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("line %d: %w", row.line, err)
		case len(row.key) > form.MaxKey || len(row.value) > form.MaxValue: // before the line, which can be six times as long
			return fmt.Errorf("line %d: %w", row.line, errLargeRow)
		}
		text = append(text[:0], strings.Repeat("\n", row.line-written-1)...)
		entry.Key, entry.Value = row.key, row.value
		text = append(export.AppendEntry(text, entry), '\n')
		if _, err := w.Write(text); err != nil {
			return err
		}
		written = row.line
	}
}

// joinKey returns the key of a row. field returns the text of the field that has this name, which is the ith of the key.
func (o *rowOptions) joinKey(field func(i int, name string) (string, error)) (string, error) {
	parts := make([]string, len(o.keyFields))
	for i, name := range o.keyFields {
		name, isNumber := strings.CutSuffix(name, numberSuffix)
		part, err := field(i, name)
		if err != nil {
			return "", err
		}
		if part == "" {
			return "", fmt.Errorf("%q is empty, so the row has no key", name)
		}
		if isNumber {
			n, err := strconv.ParseInt(withoutZeroFraction(strings.TrimSpace(part)), 10, 64)
			if err != nil {
				return "", fmt.Errorf("%q is %.40q, which is not a whole number", name, part)
			}
			part = state.Number(n)
		}
		parts[i] = part
	}
	if len(parts) == 1 {
		return parts[0], nil
	}
	return state.Key(parts...), nil
}

// jsonRows reads a row from each line of JSON.
type jsonRows struct {
	*rowOptions
	lines  *lineReader
	notes  *inputNotes
	number int // of the last line read

	isFound       map[string]bool // the names of --types that a row has had
	hasNotedTimes bool
}

func (j *jsonRows) next() (keyedRow, error) {
	for {
		line, err := j.lines.next()
		j.number++
		if err != nil {
			return keyedRow{line: j.number}, err
		}
		if object := bytes.TrimSpace(line); len(object) > 0 {
			key, value, err := j.split(object)
			return keyedRow{j.number, key, value}, err
		}
	}
}

func (j *jsonRows) split(object []byte) (key string, value []byte, err error) {
	if err := checkObject(object); err != nil {
		return "", nil, err
	}
	if !utf8.Valid(object) {
		return "", nil, errors.New("the row is not UTF-8; name its encoding, as in --encoding windows-1252")
	}
	key, err = j.joinKey(func(_ int, name string) (string, error) {
		field, err := readField(object, name)
		return string(field.text), err
	})
	if err == nil {
		value, err = j.withTypes(object)
	}
	if err == nil && j.valueField != "" {
		value, err = findField(value, j.valueField)
	}
	if err != nil {
		return "", nil, err
	}
	var compact bytes.Buffer
	if err := json.Compact(&compact, value); err != nil {
		return "", nil, err
	}
	j.noteTimes(compact.Bytes())
	return key, compact.Bytes(), nil
}
