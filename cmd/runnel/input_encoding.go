package main

import (
	"bufio"
	"bytes"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// otherUnicode names what text with zero bytes usually is.
const otherUnicode = "UTF-32, or UTF-16 without a byte order mark"

// decoded returns the input as UTF-8 if it has a byte order mark or --encoding is set. Other input keeps its bytes, as does all input
// with --raw alone.
func (f *inputFormat) decoded(r io.Reader) *bufio.Reader {
	const size = 64 << 10
	var fallback transform.Transformer = transform.Nop
	switch {
	case f.encoding != nil:
		fallback = f.encoding.NewDecoder()
	case f.raw:
		return bufio.NewReaderSize(r, size)
	}
	decoder := &promptDecoder{Transformer: unicode.BOMOverride(fallback)}
	return bufio.NewReaderSize(transform.NewReader(bufio.NewReaderSize(r, size), decoder), size)
}

// promptDecoder keeps a short first line from waiting for a second, as on a terminal. BOMOverride waits for three bytes, unless it is
// told that the input has ended.
type promptDecoder struct {
	transform.Transformer
	hasBegun bool
}

func (d *promptDecoder) Transform(dst, src []byte, atEOF bool) (nDst, nSrc int, err error) {
	isShortLine := !d.hasBegun && len(src) < len(byteOrderMark) && bytes.Contains(src, []byte("\n"))
	nDst, nSrc, err = d.Transformer.Transform(dst, src, atEOF || isShortLine)
	d.hasBegun = d.hasBegun || nSrc > 0
	return nDst, nSrc, err
}
