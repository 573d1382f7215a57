package main

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"iter"

	"golang.org/x/text/encoding/charmap"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

const (
	byteOrderMark = "\ufeff"
	maxLineBytes  = 64 << 20
)

// encodingError says why the input is not lines of text.
type encodingError string

func (e encodingError) Error() string {
	return string(e) + "; convert it to UTF-8 lines, or keep its bytes with --raw"
}

// inputSyntax is the value of --format.
type inputSyntax int

const (
	linesSyntax inputSyntax = iota
	jsonSyntax
	csvSyntax
)

// inputFormat says how produce reads records.
type inputFormat struct {
	syntax inputSyntax
	lineFormat
	id       bool // a line begins with a job's id and the separator
	csv      csvOptions
	encoding *charmap.Charmap // nil: UTF-8, or what a byte order mark says
	keyField string           // "": none
	times    timeOptions

	maxRecordBytes int // the topic's max.message.bytes
}

// lineLimit is the length from which a line or a row is refused, without reading the rest of it.
type lineLimit struct {
	bytes          int
	maxRecordBytes int
}

// lineLimit returns the length of the longest line that can hold a record which the topic takes.
func (f *inputFormat) lineLimit() lineLimit {
	var growth int // how much longer than a record its text can be
	switch {
	case f.syntax == jsonSyntax:
		growth = 12 // {"key":"","value":null}, is a header of two bytes
	case f.syntax == csvSyntax, f.raw:
		growth = 1 // a quote doubles in CSV, but in the value's JSON too
	default:
		growth = 4 // \xff
	}
	const slack = 64 << 10 // for names, spaces and empty cells
	return lineLimit{int(min(int64(growth)*int64(f.maxRecordBytes)+slack, maxLineBytes)), f.maxRecordBytes}
}

// exceeded returns the error for a line or a row that is too long.
func (l lineLimit) exceeded(what string) error {
	if l.bytes == maxLineBytes {
		return fmt.Errorf("the %s is longer than %s", what, formatSize(maxLineBytes))
	}
	return fmt.Errorf("the %s is longer than %s, too long for the topic's max.message.bytes of %d",
		what, formatSize(int64(l.bytes)), l.maxRecordBytes)
}

// inputRecord is the record of a line, or the error that ends the input there.
type inputRecord struct {
	ops.Record
	line int
	err  error
}

// records yields each record as soon as its line is complete, and ends after the first error.
func (f *inputFormat) records(r io.Reader, notef func(string, ...any)) iter.Seq[inputRecord] {
	return func(yield func(inputRecord) bool) {
		notes := newInputNotes(notef)
		lines := &lineReader{r: f.decoded(r), raw: f.raw, limit: f.lineLimit()}
		next := (&lineRecords{format: f, lines: lines, notes: notes}).next
		if f.syntax == csvSyntax {
			next = newCSVTable(f, lines, notes).next
		}
		for {
			record := next()
			if record.err == io.EOF || !yield(record) || record.err != nil {
				return
			}
		}
	}
}

// lineRecords reads a record from each line. An empty line is a record only if lines are plain values. Even then, empty lines at the
// end of the input are dropped, unless the format is raw.
type lineRecords struct {
	format *inputFormat
	lines  *lineReader
	notes  *inputNotes

	number int          // of the last line read
	empty  int          // empty lines before it that are not returned yet
	held   *inputRecord // its record, which is returned after them
}

// next returns the next record, or an error, which is io.EOF at the end.
func (l *lineRecords) next() inputRecord {
	if l.held == nil {
		l.held = new(l.nextWithText())
	}
	if l.empty > 0 && l.held.err != io.EOF {
		line := l.number - l.empty
		l.empty--
		return inputRecord{Partition: -1, Timestamp: -1, Value: []byte{}, line: line}
	}
	record := *l.held
	l.held = nil
	return record
}

// nextWithText returns the record of the next line that is not empty, and counts the empty values before it.
func (l *lineRecords) nextWithText() inputRecord {
	f := l.format
	for {
		line, err := l.lines.next()
		l.number++
		needsText := f.syntax == jsonSyntax || f.takesFields() || ((f.key || f.id) && !bytes.Contains(line, []byte(f.separator)))
		switch {
		case err != nil:
			return inputRecord{line: l.number, err: err}
		case needsText && len(bytes.TrimSpace(line)) == 0:
		case len(line) == 0 && !f.raw:
			l.empty++
		default:
			record, err := l.parse(line)
			if err == nil {
				err = f.takeFields(l.notes, l.number, &record)
			}
			return inputRecord{record, l.number, err}
		}
	}
}

func (l *lineRecords) parse(line []byte) (ops.Record, error) {
	f := l.format
	if f.syntax == jsonSyntax {
		record, err := parseJSONRecord(line, f.maxRecordBytes)
		if err == nil {
			l.notes.noteTimestamp(l.number, &record)
		}
		return record, err
	}
	if l.number == 1 && !f.takesFields() {
		l.notes.noteFirstLine(line)
	}
	id, line, err := f.cutID(line)
	if err != nil {
		return ops.Record{}, err
	}
	record, err := f.parse(line)
	if err != nil {
		return record, err
	}
	if !f.raw {
		f.noteLine(l.notes, l.number, line, &record)
	}
	err = setJobID(&record, id)
	return record, err
}

// cutID splits off the id, if lines have one.
func (f *inputFormat) cutID(line []byte) (id, rest []byte, err error) {
	if !f.id {
		return nil, line, nil
	}
	id, rest, found := bytes.Cut(line, []byte(f.separator))
	switch {
	case !found:
		return nil, nil, fmt.Errorf("no separator %q after the id in %.40q", f.separator, line)
	case f.raw:
		return id, rest, nil
	}
	return parseField(id), rest, checkKey(id, rest, f.separator)
}

// lineReader splits text into lines. Unless it is raw, it drops byte order marks and the CR of CRLF.
type lineReader struct {
	r            *bufio.Reader
	raw          bool
	limit        lineLimit
	begun, ended bool
}

// next returns a line that belongs to the caller, or io.EOF.
func (l *lineReader) next() (line []byte, err error) {
	first := !l.begun
	for err == nil && !bytes.HasSuffix(line, []byte("\n")) {
		line, err = l.readMore(line)
		if len(line) > l.limit.bytes {
			err = l.limit.exceeded("line")
		}
	}
	if err != nil && err != io.EOF {
		return nil, err
	} else if len(line) == 0 {
		return nil, io.EOF
	}
	line = bytes.TrimSuffix(line, []byte("\n"))
	if l.raw {
		return line, nil
	}
	// Files that were joined have a byte order mark in the middle.
	line = bytes.TrimPrefix(bytes.TrimSuffix(line, []byte("\r")), []byte(byteOrderMark))
	switch {
	case first && bytes.Contains(line, []byte{0}):
		return nil, encodingError("the input has a zero byte, and looks like " + cmp.Or(fileKind(line), otherUnicode))
	case first && l.ended && bytes.Contains(line, []byte("\r")):
		return nil, encodingError("the input has CR but no LF between its lines")
	}
	return line, nil
}

// readMore appends the next part of the current line to line. It may append bytes even when it returns io.EOF.
func (l *lineReader) readMore(line []byte) ([]byte, error) {
	if l.ended {
		return line, io.EOF // a terminal can be read on after its end
	}
	part, err := l.r.ReadSlice('\n')
	if err == bufio.ErrBufferFull {
		err = nil
	}
	l.begun, l.ended = true, err == io.EOF
	return append(reserve(line, len(part)), part...), err
}

// reserve makes room for n more bytes. It doubles the capacity, since append grows a large slice by only a quarter, and would copy a
// long line many times.
func reserve(b []byte, n int) []byte {
	if len(b)+n <= cap(b) {
		return b
	}
	return append(make([]byte, 0, max(len(b)+n, 2*len(b))), b...)
}
