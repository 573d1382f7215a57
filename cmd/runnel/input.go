package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/ops"
)

const (
	byteOrderMark = "\ufeff"
	maxLineBytes  = 64 << 20
	rawHint       = "convert it to UTF-8 lines, or keep its bytes with --raw"
)

// inputFormat says how produce reads records.
type inputFormat struct {
	lineFormat
	json bool
}

// inputRecord is the record of a line, or the error that ends the input there.
type inputRecord struct {
	ops.Record
	line int
	err  error
}

// records yields each record as soon as its line is complete. An empty line is a record only where lines are plain
// values, and then not at the end of the input, unless it is raw.
func (f *inputFormat) records(r io.Reader, notef func(string, ...any)) iter.Seq[inputRecord] {
	parse := f.parse
	if f.json {
		parse = parseJSONRecord
	}
	return func(yield func(inputRecord) bool) {
		lines := lineReader{r: bufio.NewReaderSize(r, 64<<10), raw: f.raw, notef: notef}
		for n, empty := 1, 0; ; n++ {
			line, err := lines.next()
			switch {
			case err == io.EOF:
				return
			case err != nil:
			case (f.json || f.key && !bytes.Contains(line, []byte(f.separator))) && len(bytes.TrimSpace(line)) == 0:
				continue
			case len(line) == 0 && !f.raw:
				empty++
				continue
			case n == 1 && !f.json && consumedJSON.Match(line):
				notef("each line is stored as a value; --json reads the output of 'consume --json' as records")
			}
			for ; empty > 0; empty-- {
				if rec, _ := parse([]byte{}); !yield(inputRecord{rec, n - empty, nil}) {
					return
				}
			}
			var rec ops.Record
			if err == nil {
				rec, err = parse(line)
			}
			if !yield(inputRecord{rec, n, err}) || err != nil {
				return
			}
		}
	}
}

var consumedJSON = regexp.MustCompile(`^\{"topic":"[^"]*","partition":\d+,"offset":`)

// lineReader splits text into lines. Unless it is raw, it drops byte order marks and the CR of CRLF, and converts UTF-16.
type lineReader struct {
	r            *bufio.Reader
	raw          bool
	notef        func(string, ...any)
	begun, ended bool
	utf16        binary.ByteOrder // nil: bytes
}

// next returns a line that belongs to the caller, or io.EOF.
func (l *lineReader) next() (line []byte, err error) {
	first := !l.begun && !l.raw
	if l.begun = true; first {
		err = l.detectEncoding()
	}
	for err == nil && !l.ended && !bytes.HasSuffix(line, []byte("\n")) {
		if line, err = l.readMore(line); len(line) > maxLineBytes {
			err = fmt.Errorf("the line is longer than %s", formatSize(maxLineBytes))
		}
	}
	l.ended = l.ended || err == io.EOF // a terminal can be read on after its end
	if err != nil && err != io.EOF {
		return nil, err
	} else if len(line) == 0 {
		return nil, io.EOF
	}
	if line = bytes.TrimSuffix(line, []byte("\n")); l.raw {
		return line, nil
	}
	// Files that were joined have a byte order mark in the middle.
	line = bytes.TrimPrefix(bytes.TrimSuffix(line, []byte("\r")), []byte(byteOrderMark))
	switch {
	case first && l.ended && bytes.Contains(line, []byte("\r")):
		return nil, errors.New("the input has CR but no LF between its lines; " + rawHint)
	case first && unmarkedUTF16.Match(line):
		return nil, errors.New("the input looks like UTF-16 without a byte order mark; " + rawHint)
	}
	return line, nil
}

var unmarkedUTF16 = regexp.MustCompile(`^\x00?([\t\r -~]\x00){3}`)

func (l *lineReader) detectEncoding() error {
	// Look further only where a mark can begin: a short first line must not wait for a second.
	if b, err := l.r.Peek(1); err != nil || b[0] != 0 && b[0] < 0xfe {
		return err
	}
	b, err := l.r.Peek(4)
	switch {
	case err != nil && err != io.EOF:
		return err
	case string(b) == "\xff\xfe\x00\x00", string(b) == "\x00\x00\xfe\xff":
		return errors.New("the input is UTF-32; " + rawHint)
	case bytes.HasPrefix(b, []byte("\xff\xfe")):
		l.utf16 = binary.LittleEndian
	case bytes.HasPrefix(b, []byte("\xfe\xff")):
		l.utf16 = binary.BigEndian
	default:
		return nil
	}
	l.notef("the input begins with the byte order mark of UTF-16, and is stored as UTF-8")
	return nil
}

// readMore appends a part of the current line.
func (l *lineReader) readMore(line []byte) ([]byte, error) {
	if l.utf16 == nil {
		part, err := l.r.ReadSlice('\n')
		if err == bufio.ErrBufferFull {
			err = nil
		}
		return append(line, part...), err
	}
	r, err := l.readUnit()
	if err == nil && utf16.IsSurrogate(r) {
		low, _ := l.readUnit()
		if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
			err = errHalfCharacter
		}
	}
	if err != nil {
		return line, err
	}
	return utf8.AppendRune(line, r), nil
}

var errHalfCharacter = errors.New("the input has half a UTF-16 character; " + rawHint)

func (l *lineReader) readUnit() (rune, error) {
	b, err := l.r.Peek(2)
	if len(b) == 1 && err == io.EOF {
		err = errHalfCharacter
	}
	if err != nil {
		return 0, err
	}
	r := rune(l.utf16.Uint16(b))
	_, err = l.r.Discard(2)
	return r, err
}
