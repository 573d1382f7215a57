package main

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

// In a line, a key or value is written as it is if that is safe and reads back the same. Otherwise it is quoted as in a shell:
// $'two\nlines'. So backslashes and quotes in ordinary text have no special meaning.
const (
	nullField = `\N`
	quoteOpen = `$'`
)

// lineFormat is the form of a record as a line of text.
type lineFormat struct {
	key       bool
	separator string
	raw       bool // no quoting and no nullField

	timestamp, partition, offset, headers bool // only printed
}

// separatorFlag adds --key-separator, which implies keys.
func (f *lineFormat) separatorFlag(c *cobra.Command) {
	f.separator = "\t"
	c.Flags().Func("key-separator", "the `text` between key and value (default a tab); implies keys", func(s string) error {
		f.key, f.separator = true, strings.ReplaceAll(s, `\t`, "\t")
		return checkSeparator(f.separator)
	})
}

// checkSeparator refuses characters that quoting itself uses.
func checkSeparator(s string) error {
	if s == "" || notation.EscapeExcept(s, "\t") != s || strings.ContainsAny(s, `$'\`+byteOrderMark) ||
		strings.ContainsFunc(s, func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }) {
		return errors.New(`want tabs, spaces or punctuation other than $, ' and \`)
	}
	return nil
}

// append appends a record's line, with its newline.
func (f *lineFormat) append(b []byte, r *ops.Record) []byte {
	if f.timestamp {
		b = fmt.Append(b, formatTime(time.UnixMilli(r.Timestamp)), f.separator)
	}
	if f.partition {
		b = fmt.Append(b, "Partition:", r.Partition, f.separator)
	}
	if f.offset {
		b = fmt.Append(b, "Offset:", r.Offset, f.separator)
	}
	if f.headers {
		b = append(appendHeaders(b, r.Headers), f.separator...)
	}
	field := appendField
	if f.raw {
		field = func(b, field []byte, _ string) []byte { return append(b, field...) }
	}
	if f.key {
		b = append(field(b, r.Key, f.separator), f.separator...)
	}
	return append(field(b, r.Value, ""), '\n')
}

func appendHeaders(b []byte, headers []ops.Header) []byte {
	if len(headers) == 0 {
		return append(b, "NO_HEADERS"...)
	}
	for _, h := range headers {
		b = append(appendField(b, h.Key, ":"), ':')
		b = append(appendField(b, h.Value, ","), ',')
	}
	return b[:len(b)-1]
}

// appendField appends a key or value, quoted if necessary. The result has none of the characters of separator, which the caller
// appends next.
func appendField(b, field []byte, separator string) []byte {
	s := string(field)
	switch {
	case field == nil:
		return append(b, nullField...)
	case suggestsCSV(separator) && opensQuote(field): // checkKey would take it for CSV
	case s != "" && s != nullField && !strings.HasPrefix(s, quoteOpen) && !strings.HasPrefix(s, byteOrderMark) &&
		!strings.ContainsAny(s, separator) && notation.EscapeExcept(s, "\t") == s:
		return append(b, s...)
	}
	return appendQuoted(b, s, separator)
}

// appendQuoted appends s as $'…', with the characters of separator escaped.
func appendQuoted(b []byte, s, separator string) []byte {
	b = append(b, quoteOpen...)
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if i := strings.IndexRune("\n\r\t\\'", r); i >= 0 {
			b = append(b, '\\', `nrt\'`[i])
		} else if r != utf8.RuneError && unicode.IsPrint(r) && !strings.ContainsRune(separator, r) {
			b = append(b, s[:n]...)
		} else {
			const digits = "0123456789abcdef"
			for _, c := range []byte(s[:n]) {
				b = append(b, '\\', 'x', digits[c>>4], digits[c&15])
			}
		}
		s = s[n:]
	}
	return append(b, '\'')
}

// parse reads a line without its end. The record may alias it.
func (f *lineFormat) parse(line []byte) (ops.Record, error) {
	r := ops.Record{Partition: -1, Timestamp: -1, Value: line}
	if f.key {
		var ok bool
		if r.Key, r.Value, ok = bytes.Cut(line, []byte(f.separator)); !ok {
			return r, fmt.Errorf("no key separator %q in %.40q; see --key-separator", f.separator, line)
		}
	}
	if f.raw {
		return r, nil
	}
	err := checkKey(r.Key, r.Value, f.separator)
	r.Key, r.Value = parseField(r.Key), parseField(r.Value)
	return r, err
}

// parseField undoes appendField. Text that is not quoted correctly stands for itself.
func parseField(field []byte) []byte {
	if string(field) == nullField {
		return nil
	}
	if !bytes.HasPrefix(field, []byte(quoteOpen)) || !utf8.Valid(field) {
		return field
	}
	out := []byte{}
	for s := string(field[len(quoteOpen):]); s != "'"; {
		r, multibyte, rest, err := strconv.UnquoteChar(s, '\'')
		if err != nil {
			return field
		}
		s = rest
		if multibyte {
			out = utf8.AppendRune(out, r)
		} else {
			out = append(out, byte(r))
		}
	}
	return out
}
