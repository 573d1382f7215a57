package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/runnelmq/runnel/internal/tool/notation"
)

// flushDelay is the longest time that a line stays in the buffer.
const flushDelay = 20 * time.Millisecond

// output prints results to standard output, and notes, errors and progress to standard error. All methods but Write
// escape their text. It is safe for concurrent use, and implements ops.Observer.
type output struct {
	json     bool     // --json
	terminal bool     // standard output is one
	pipe     *os.File // standard output, if it is a pipe
	stderr   io.Writer
	rowDelay time.Duration // how long a table collects rows
	onError  func()        // called when standard output fails

	mu       sync.Mutex
	stdout   *bufio.Writer // keeps its first error
	flusher  *time.Timer   // nil unless a flush is due
	pending  *table        // has rows that are not printed yet
	rowTimer *time.Timer   // prints pending
	progress progressLine
}

func newOutput(stdout, stderr io.Writer, onError func()) *output {
	o := &output{stdout: bufio.NewWriterSize(stdout, 64<<10), stderr: stderr, rowDelay: time.Second / 2, onError: onError}
	o.terminal = terminalWidth(stdout) > 0
	o.progress = progressLine{w: stderr, width: terminalWidth(stderr), began: time.Now()}
	if f, ok := stdout.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
			o.pipe, o.progress.width = f, 0 // its reader may be printing to the same terminal
		}
	}
	return o
}

// watchPipe fails the output when the reader of its pipe has gone. Otherwise only the next write would show that.
func (o *output) watchPipe() {
	if o.pipe != nil && awaitNoReader(o.pipe) {
		_, _ = o.Write([]byte("\n"))
	}
}

// terminalWidth returns the columns of a terminal, and 0 for any other reader or writer.
func terminalWidth(file any) int {
	f, ok := file.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return 0
	}
	if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
		return width
	}
	return 80
}

// result prints v with --json, and otherwise one line of text.
func (o *output) result(v any, format string, args ...any) error {
	if !o.json {
		return o.textf(format, args...)
	}
	line, err := jsonLine(v)
	if err == nil {
		_, err = io.WriteString(o, line)
	}
	return err
}

// textf prints one line of text, and nothing with --json.
func (o *output) textf(format string, args ...any) error {
	if o.json {
		return nil
	}
	_, err := io.WriteString(o, notation.Escape(fmt.Sprintf(format, args...))+"\n")
	return err
}

func jsonLine(v any) (string, error) {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return notation.EscapeJSON(strings.TrimSuffix(b.String(), "\n")) + "\n", err
}

// Write prints bytes as they are.
func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.printPending()
	return o.write(b)
}

// write buffers b for standard output, and schedules a flush. The caller holds mu.
func (o *output) write(b []byte) (int, error) {
	if o.terminal {
		o.progress.clear()
	}
	if o.flusher == nil {
		o.flusher = time.AfterFunc(flushDelay, func() {
			o.mu.Lock()
			defer o.mu.Unlock()
			_ = o.flush()
		})
	}
	return o.stdout.Write(b)
}

// flush writes the buffer to standard output, and calls onError if that fails. The caller holds mu.
func (o *output) flush() error {
	if o.flusher != nil {
		o.flusher.Stop()
		o.flusher = nil
	}
	err := o.stdout.Flush()
	if err != nil {
		o.onError()
	}
	return err
}

// Notef prints a remark to standard error.
func (o *output) Notef(format string, args ...any) { o.message("note", fmt.Sprintf(format, args...)) }

// message prints a note or an error, after all results so far.
func (o *output) message(kind, text string) {
	line := kind + ": " + notation.EscapeExcept(strings.TrimSpace(text), "\n\t") + "\n"
	if o.json {
		line, _ = jsonLine(map[string]string{kind: text})
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	_ = o.drain()
	_, _ = io.WriteString(o.stderr, line)
}

// close prints what is buffered, and returns the first error of standard output.
func (o *output) close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.drain()
}

func (o *output) drain() error {
	o.progress.clear()
	o.printPending()
	return o.flush()
}
