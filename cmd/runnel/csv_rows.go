package main

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

const (
	// csvDelimiters are the delimiters that are recognized without a flag or a sep= line.
	csvDelimiters = ",;\t|"
	// maxColumns is four times what a spreadsheet has. It bounds the memory of a row of empty cells.
	maxColumns = 1 << 16
)

// csvRow is the text of a row without its line end. With quotes it may span several lines.
type csvRow struct {
	text   []byte
	line   int  // of its start
	quoted bool // a cell begins with a quote
	// outside counts each ASCII character outside quotes, so that the number of cells is known for any delimiter.
	outside [utf8.RuneSelf]int32
}

// rowReader splits text into rows. encoding/csv cannot do that here: it reads a row of any length, needs the delimiter
// before the first row, and does not end a row at a CR alone, as spreadsheets on a Mac do.
type rowReader struct {
	lines      *lineReader
	delimiters string // after which a quote begins a cell
	chunk      []byte // the memory of unread
	unread     []byte
	line       int // ends of lines so far
	previous   byte

	parserInput bufio.Reader // reused, since csv.NewReader would allocate one for each row
}

// next returns the next row, which may be empty, or io.EOF. With an error the row has its line number.
func (r *rowReader) next() (*csvRow, error) {
	row := &csvRow{line: r.line + 1}
	inQuotes, mayOpen := false, true
	for {
		c, err := r.readByte()
		switch {
		case err == io.EOF && inQuotes:
			return row, errors.New("a quote is not closed")
		case err == io.EOF && len(row.text) > 0:
			return row, row.checkText()
		case err != nil:
			return row, err
		case len(row.text) >= r.lines.limit.bytes && inQuotes:
			return row, fmt.Errorf("a quote is not closed, or %w", r.lines.limit.exceeded("row"))
		case len(row.text) >= r.lines.limit.bytes:
			return row, r.lines.limit.exceeded("row")
		}
		restOfCRLF := c == '\n' && r.previous == '\r'
		r.previous = c
		endsLine := c == '\r' || c == '\n'
		if endsLine && !restOfCRLF {
			r.line++
		}
		switch {
		case inQuotes:
			inQuotes = c != '"' // a doubled quote opens again at once
		case restOfCRLF:
			continue
		case endsLine:
			return row, row.checkText()
		case c == '"' && mayOpen:
			inQuotes, row.quoted = true, true
		default:
			mayOpen = strings.IndexByte(r.delimiters, c) >= 0 || (c == ' ' && mayOpen)
			if c < utf8.RuneSelf {
				row.outside[c]++
			}
		}
		row.text = append(reserve(row.text, 1), c)
		if string(row.text) == byteOrderMark { // files that were joined have one in the middle too
			row.text, mayOpen = row.text[:0], true
		}
	}
}

func (r *rowReader) readByte() (byte, error) {
	for len(r.unread) == 0 {
		var err error
		r.chunk, err = r.lines.readMore(r.chunk[:0])
		r.unread = r.chunk
		if err != nil && (err != io.EOF || len(r.unread) == 0) {
			return 0, err
		}
	}
	c := r.unread[0]
	r.unread = r.unread[1:]
	return c, nil
}

// checkText refuses bytes that a JSON string cannot hold, and those that show a file of another kind.
func (row *csvRow) checkText() error {
	switch kind := fileKind(row.text); {
	case row.line == 1 && kind != "":
		return fmt.Errorf("the input is %s, not CSV", kind)
	case bytes.IndexByte(row.text, 0) >= 0:
		return errors.New("the row has a zero byte, and looks like " + otherUnicode + "; convert the file to UTF-8")
	case !utf8.Valid(row.text):
		return errors.New("the row is not UTF-8; name its encoding, as in --encoding windows-1252")
	}
	return nil
}

// csvDialect says how a row splits into cells.
type csvDialect struct {
	delimiter byte
	spaced    bool // spaces follow each delimiter, and belong to no cell
}

// cells splits a row.
func (r *rowReader) cells(row *csvRow, d csvDialect) ([]string, error) {
	if row.outside[d.delimiter] >= maxColumns {
		return nil, fmt.Errorf("the row has more than %d cells", maxColumns)
	}
	r.parserInput.Reset(bytes.NewReader(row.text))
	parser := csv.NewReader(&r.parserInput)
	parser.Comma = rune(d.delimiter)
	parser.TrimLeadingSpace = d.spaced
	parser.LazyQuotes = !row.quoted // then a quote can only be text, as in 5" disk
	cells, err := parser.Read()
	if err == io.EOF {
		return nil, nil
	}
	if syntax, ok := errors.AsType[*csv.ParseError](err); ok {
		return nil, fmt.Errorf("%w, near %.20q; a cell with quotes is written \"5\"\" disk\"",
			syntax.Err, nearError(row.text, syntax))
	}
	return cells, err
}

// nearError returns the text from shortly before a syntax error on.
func nearError(text []byte, at *csv.ParseError) []byte {
	for range at.Line - 1 {
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	return text[min(max(0, at.Column-10), len(text)):]
}

// usedCells returns the number of cells up to the last that is not blank. Spreadsheets pad all rows to one width.
func usedCells(cells []string) int {
	n := len(cells)
	for n > 0 && strings.TrimSpace(cells[n-1]) == "" {
		n--
	}
	return n
}
