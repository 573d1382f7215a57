package client

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// The bounds of a sparing logger. Producers choose the kinds, so their number is bounded too.
const (
	sparingLines  = 10
	sparingPeriod = time.Minute
	sparingKinds  = 1024
)

// SparingLogger returns a logger for lines that can come with each job. It passes on ten a minute with the same message and the
// same attribute "kind". The tenth says so, and the next one that is passed on counts those that were left out.
func SparingLogger(logger *slog.Logger) *slog.Logger {
	return slog.New(sparingHandler{logger.Handler(), &lineCounts{counts: map[lineKey]lineCount{}}})
}

type sparingHandler struct {
	slog.Handler
	lines *lineCounts
}

type lineCounts struct {
	mu     sync.Mutex
	counts map[lineKey]lineCount
}

type lineKey struct{ message, kind string }

type lineCount struct {
	since         time.Time // the beginning of its period
	lines, missed int
}

func (h sparingHandler) Handle(ctx context.Context, r slog.Record) error {
	key := lineKey{message: r.Message}
	for a := range r.Attrs {
		if a.Key == "kind" {
			key.kind = a.Value.String()
		}
	}

	count := h.lines.add(key)
	if count.lines > sparingLines {
		return nil
	}
	r = r.Clone()
	if count.missed > 0 {
		r.AddAttrs(slog.Int("omitted", count.missed))
	}
	if count.lines == sparingLines {
		r.AddAttrs(slog.String("note", "further lines like this are omitted for up to a minute"))
	}
	return h.Handler.Handle(ctx, r)
}

// add counts a line. The result has the lines of the period, and those of the last period that were left out and not yet reported.
func (l *lineCounts) add(key lineKey) (result lineCount) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isKnown := l.counts[key]; !isKnown && len(l.counts) >= sparingKinds {
		key.kind = ""
	}
	count := l.counts[key]
	if time.Since(count.since) >= sparingPeriod {
		result.missed = max(count.lines-sparingLines, 0)
		count = lineCount{since: time.Now()}
	}
	count.lines++
	l.counts[key] = count
	result.lines = count.lines
	return result
}

func (h sparingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return sparingHandler{h.Handler.WithAttrs(attrs), h.lines}
}

func (h sparingHandler) WithGroup(name string) slog.Handler {
	return sparingHandler{h.Handler.WithGroup(name), h.lines}
}
