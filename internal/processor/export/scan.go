package export

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxLine is above the line of the largest key and value, even if each of their bytes is escaped.
const maxLine = 8 << 20

var errLongLine = fmt.Errorf("it has more than %d bytes", maxLine)

// scanner splits a file into its objects, however an editor or a shell has saved it.
type scanner struct {
	input *watchedReader
	lines *bufio.Scanner
	count int // of the lines that have been read
}

// watchedReader keeps the error of a read, which would otherwise look like a file that is cut.
type watchedReader struct {
	io.Reader
	err error
}

func (w *watchedReader) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	if err != nil && err != io.EOF {
		w.err = err
	}
	return n, err
}

func newScanner(r io.Reader) *scanner {
	input := &watchedReader{Reader: r}
	s := &scanner{input: input, lines: bufio.NewScanner(transform.NewReader(input, unicode.BOMOverride(transform.Nop)))}
	s.lines.Buffer(make([]byte, 64<<10), maxLine)
	s.lines.Split(splitLines)
	return s
}

// splitLines is a bufio.SplitFunc for lines that end in LF, CR LF or CR.
func splitLines(data []byte, isLast bool) (advance int, line []byte, _ error) {
	line, _, hasLF := bytes.Cut(data, []byte("\n"))
	if cr := bytes.IndexByte(line, '\r'); cr >= 0 && cr < len(line)-1 {
		return cr + 1, line[:cr], nil
	}
	switch {
	case hasLF:
		return len(line) + 1, line, nil
	case isLast && len(data) > 0:
		return len(data), data, nil
	}
	return 0, nil, nil
}

// next returns the next object, which is valid until the next call, and the number of its first line. Errors: io.EOF.
func (s *scanner) next() (object []byte, number int, err error) {
	for len(object) == 0 {
		if object, err = s.nextLine(); err != nil {
			return nil, s.count + 1, err
		}
		object = bytes.Trim(object, " \t\r\x1a\ufeff") // the last two come from joining files on Windows
	}
	number = s.count
	if string(object) == "{" {
		object, err = s.restOfIndented()
	}
	return object, number, err
}

func (s *scanner) nextLine() ([]byte, error) {
	if s.lines.Scan() {
		s.count++
		return s.lines.Bytes(), nil
	}
	if errors.Is(s.lines.Err(), bufio.ErrTooLong) {
		return nil, errLongLine
	}
	return nil, cmp.Or(s.lines.Err(), io.EOF)
}

// restOfIndented reads an object that has one field on each line, as jq writes it without -c, and returns it as one line.
func (s *scanner) restOfIndented() ([]byte, error) {
	object := []byte("{")
	for len(object) <= maxLine {
		line, err := s.nextLine()
		if err == io.EOF {
			return nil, io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, err
		}
		object = append(object, '\n')
		object = append(object, bytes.TrimSpace(line)...)
		if bytes.HasPrefix(line, []byte("}")) {
			var compact bytes.Buffer
			err := json.Compact(&compact, object)
			return compact.Bytes(), err
		}
	}
	return nil, errLongLine
}
