package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
)

// maxLoggedText bounds a text in a log line, in bytes. A handler's error or panic may have a whole response in it.
const maxLoggedText = 2048

// discreetHandler leaves out what kafka.Private has marked, and cuts long texts. Only a stack stays whole.
type discreetHandler struct{ slog.Handler }

func (h discreetHandler) Handle(ctx context.Context, r slog.Record) error {
	discreet := slog.NewRecord(r.Time, r.Level, kafka.WithoutPrivate(r.Message), r.PC)
	for a := range r.Attrs {
		discreet.AddAttrs(discreetAttr(a))
	}
	return h.Handler.Handle(ctx, discreet)
}

func (h discreetHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for i, a := range attrs {
		attrs[i] = discreetAttr(a)
	}
	return discreetHandler{h.Handler.WithAttrs(attrs)}
}

func (h discreetHandler) WithGroup(name string) slog.Handler {
	return discreetHandler{h.Handler.WithGroup(name)}
}

// discreetAttr keeps the value of an attribute if its text needs no change. An error stays an error in any case.
func discreetAttr(a slog.Attr) slog.Attr {
	if kind := a.Value.Kind(); a.Key == "stack" || (kind != slog.KindString && kind != slog.KindAny) {
		return a
	}
	text := a.Value.String()
	short := kafka.WithoutPrivate(text)
	if len(short) > maxLoggedText {
		note := fmt.Sprintf("… (%d bytes)", len(short))
		short = strings.ToValidUTF8(short[:maxLoggedText-len(note)], "") + note
	}
	if short == text {
		return a
	}
	if err, ok := a.Value.Any().(error); ok {
		return slog.Any(a.Key, &loggedError{short, err})
	}
	return slog.String(a.Key, short)
}

// loggedError matches what its cause matches. It has no Unwrap, since some handlers print each error of a chain.
type loggedError struct {
	text  string
	cause error
}

func (e *loggedError) Error() string        { return e.text }
func (e *loggedError) Is(target error) bool { return errors.Is(e.cause, target) }
