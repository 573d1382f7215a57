package ops

import (
	"context"
	"log/slog"
	"strings"
)

// WarningsTo returns a logger that sends its warnings and errors as notes.
func WarningsTo(o Observer) *slog.Logger { return slog.New(noteHandler{o}) }

// noteHandler leaves out the attributes of its logger, which only repeat the request.
type noteHandler struct{ observer Observer }

func (h noteHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}
func (h noteHandler) WithAttrs([]slog.Attr) slog.Handler { return h }
func (h noteHandler) WithGroup(string) slog.Handler      { return h }

func (h noteHandler) Handle(_ context.Context, r slog.Record) error {
	var text strings.Builder
	text.WriteString(r.Message)
	for attribute := range r.Attrs {
		text.WriteString("; " + attribute.String())
	}
	h.observer.Notef("%s", text.String())
	return nil
}
