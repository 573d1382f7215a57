package main

import (
	"io"
	"unicode/utf8"
)

// utf8Watcher passes on the input that --encoding converts, and sends a note at the first line that is valid UTF-8 and not just ASCII.
// Text in a single-byte encoding hardly ever looks like that.
type utf8Watcher struct {
	r     io.Reader
	notes *inputNotes

	begun, done bool
	lines       int    // that have ended
	pending     []byte // the start of a character

	beyondASCII, invalid bool // of the current line
}

func (w *utf8Watcher) Read(b []byte) (int, error) {
	n, err := w.r.Read(b)
	for i := 0; i < n && !w.done; i++ {
		w.add(b[i])
	}
	if err == io.EOF && !w.done {
		w.endLine()
	}
	return n, err
}

func (w *utf8Watcher) add(c byte) {
	if c == '\n' {
		w.endLine()
		return
	}
	w.pending = append(w.pending, c)
	if !utf8.FullRune(w.pending) {
		return
	}
	if !w.begun { // a byte order mark, of UTF-8 or UTF-16, overrides --encoding
		w.done = string(w.pending) == byteOrderMark || c >= 0xfe
	}
	w.begun = true
	w.invalid = w.invalid || !utf8.Valid(w.pending)
	w.beyondASCII = w.beyondASCII || len(w.pending) > 1
	w.pending = w.pending[:0]
}

func (w *utf8Watcher) endLine() {
	w.lines++
	if w.beyondASCII && !w.invalid && len(w.pending) == 0 {
		w.notes.once("line %d is valid UTF-8, which --encoding corrupts; leave the flag out for such a file", w.lines)
		w.done = true
	}
	w.begun = true
	w.beyondASCII, w.invalid = false, false
	w.pending = w.pending[:0]
}
