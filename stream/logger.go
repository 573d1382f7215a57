package stream

import (
	"context"
	"log/slog"

	"github.com/runnelmq/runnel/internal/kafka"
)

// escapingHandler passes string attributes through kafka.Printable. The program's handler may print them raw, and
// slog's JSON handler replaces all invalid bytes with the same character.
type escapingHandler struct{ slog.Handler }

func (h escapingHandler) Handle(ctx context.Context, r slog.Record) error {
	escaped := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	for a := range r.Attrs {
		escaped.AddAttrs(escapeAttr(a))
	}
	return h.Handler.Handle(ctx, escaped)
}

func (h escapingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for i, a := range attrs {
		attrs[i] = escapeAttr(a)
	}
	return escapingHandler{h.Handler.WithAttrs(attrs)}
}

func (h escapingHandler) WithGroup(name string) slog.Handler {
	return escapingHandler{h.Handler.WithGroup(name)}
}

func escapeAttr(a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindString {
		return slog.String(a.Key, kafka.Printable(a.Value.String()))
	}
	return a
}
