package client

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// LoggerOrDefault returns the logger to use for the one that a program has given. Every such logger passes through here, since the result
// keeps keys and values out of the log; see discreetHandler.
//
// In place of nil it passes warnings and errors to slog.Default, so that a program hears of what goes wrong, and of nothing else. That
// logger is rate-limited, since the program has not asked for its lines.
func LoggerOrDefault(logger *slog.Logger) *slog.Logger {
	if logger == nil {
		logger = RateLimitedLogger(slog.New(warningsHandler{slog.Default().Handler()}))
	}
	return slog.New(discreetHandler{logger.Handler()})
}

type warningsHandler struct{ slog.Handler }

func (h warningsHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && h.Handler.Enabled(ctx, level)
}

func (h warningsHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return warningsHandler{h.Handler.WithAttrs(attrs)}
}

func (h warningsHandler) WithGroup(name string) slog.Handler {
	return warningsHandler{h.Handler.WithGroup(name)}
}

// The limits of a RateLimitedLogger. Producers choose the kinds of jobs, so the number of kinds is limited too.
const (
	linesPerPeriod = 10
	logPeriod      = time.Minute
	maxLoggedKinds = 1024
)

// RateLimitedLogger returns a logger for lines that every job can cause. It passes on at most ten lines a minute that have the
// same message and the same attribute "kind". The tenth line says that further ones are omitted, and the next line that is passed
// on says how many were.
func RateLimitedLogger(logger *slog.Logger) *slog.Logger {
	return slog.New(rateLimitedHandler{logger.Handler(), &lineCounts{counts: map[lineKey]lineCount{}}})
}

type rateLimitedHandler struct {
	slog.Handler
	lines *lineCounts
}

type lineCounts struct {
	mu     sync.Mutex
	counts map[lineKey]lineCount
}

type lineKey struct{ message, kind string }

type lineCount struct {
	since time.Time // the beginning of its period
	lines int
}

func (h rateLimitedHandler) Handle(ctx context.Context, r slog.Record) error {
	key := lineKey{message: r.Message}
	hasNote := false // of another RateLimitedLogger in front of this one
	for a := range r.Attrs {
		if a.Key == "kind" {
			key.kind = a.Value.String()
		}
		hasNote = hasNote || a.Equal(omissionNote())
	}

	lines, omitted := h.lines.add(key)
	if lines > linesPerPeriod {
		return nil
	}
	r = r.Clone()
	if omitted > 0 {
		r.AddAttrs(slog.Int("omitted", omitted))
	}
	if lines == linesPerPeriod && !hasNote {
		r.AddAttrs(omissionNote())
	}
	return h.Handler.Handle(ctx, r)
}

func omissionNote() slog.Attr {
	return slog.String("note", "further lines like this are omitted for up to a minute")
}

// add counts a line, and returns the number of lines in the current period. For the first line of a period, it also returns how
// many lines were omitted in the previous period.
func (l *lineCounts) add(key lineKey) (lines, omitted int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isKnown := l.counts[key]; !isKnown && len(l.counts) >= maxLoggedKinds {
		key.kind = ""
	}
	count := l.counts[key]
	if time.Since(count.since) >= logPeriod {
		omitted = max(count.lines-linesPerPeriod, 0)
		count = lineCount{since: time.Now()}
	}
	count.lines++
	l.counts[key] = count
	return count.lines, omitted
}

func (h rateLimitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return rateLimitedHandler{h.Handler.WithAttrs(attrs), h.lines}
}

func (h rateLimitedHandler) WithGroup(name string) slog.Handler {
	return rateLimitedHandler{h.Handler.WithGroup(name), h.lines}
}
