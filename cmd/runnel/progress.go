package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

const (
	progressDelay    = 500 * time.Millisecond // shorter commands show no progress
	progressInterval = 100 * time.Millisecond
)

// progressLine is the last line of a terminal. It uses only carriage returns, which every terminal knows.
type progressLine struct {
	w            io.Writer
	width        int // 0: w is not a terminal
	shown        int // columns in use
	began, drawn time.Time
}

// Progress shows how far the command is, if standard error is a terminal.
func (o *output) Progress(p ops.Progress) {
	l := &o.progress
	if l.width == 0 {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if time.Since(l.began) < progressDelay || time.Since(l.drawn) < progressInterval {
		return
	}
	_ = o.flush()
	figure := humanize.Comma
	if p.Bytes {
		figure = formatSize
	}
	text := notation.Escape(p.What) + ": " + figure(p.Done)
	if p.Total > 0 {
		text += fmt.Sprintf(" of %s (%d%%)", figure(p.Total), min(100, 100*p.Done/p.Total))
	}
	line := []rune(text)
	line = line[max(0, len(line)-l.width+1):] // the figures are at the end
	fmt.Fprintf(l.w, "\r%-*s", l.shown, string(line))
	l.shown, l.drawn = len(line), time.Now()
}

func (l *progressLine) clear() {
	if l.shown > 0 {
		fmt.Fprintf(l.w, "\r%s\r", strings.Repeat(" ", l.shown))
		l.shown = 0
	}
}
