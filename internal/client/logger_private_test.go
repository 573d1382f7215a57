package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A private text stays out of the log however it is wrapped or cut, and whatever it contains. The rest of the line stays.
func TestLoggerOmitsPrivateText(t *testing.T) {
	inner := kafka.PrivateError(fmt.Errorf("secret⟧secret %s secret", kafka.PrivateKey("secret")))
	err := fmt.Errorf("before %v between %s after", inner, kafka.PrivateKey("secret⟧secret"))
	var log kit.Log
	logger := LoggerOrDefault(log.Logger())
	logger.Warn("as an error", "error", err)
	logger.With("with", err).WithGroup("g").Warn(err.Error(), "quoted", kafka.Printable(err.Error()+"\n"), "list", []error{err})
	logger.Warn("cut", "reason", err.Error()[:len("before ⟦secret")])
	kit.Eq(t, log.String(), log.Count("secret"), 0)
	kit.Eq(t, "whole texts", log.Count("before ⟦omitted⟧ between ⟦omitted⟧ after"), 5)
}

// attrsHandler keeps the attributes of the last line.
type attrsHandler struct {
	slog.Handler
	attrs map[string]any
}

func (h attrsHandler) Handle(_ context.Context, r slog.Record) error {
	for a := range r.Attrs {
		h.attrs[a.Key] = a.Value.Any()
	}
	return nil
}

// A long error or panic is cut once, also behind two loggers. A handler of the program still gets errors as errors.
func TestLoggerCutsLongText(t *testing.T) {
	h := attrsHandler{slog.NewTextHandler(io.Discard, nil), map[string]any{}}
	long := strings.Repeat("é", 650_000)
	LoggerOrDefault(LoggerOrDefault(slog.New(h))).Warn("failed",
		"long", fmt.Errorf("%w: %s", io.EOF, long), "short", io.EOF, "panic", struct{ Body string }{long}, "stack", long, "none", nil)

	err := h.attrs["long"].(error)
	kit.Eq(t, "it matches its cause", errors.Is(err, io.EOF), true)
	kit.Eq(t, "it is cut", len(err.Error()) <= maxLoggedText && len(h.attrs["panic"].(string)) <= maxLoggedText, true)
	kit.Contains(t, err.Error(), "EOF: éé", "é… (1300005 bytes)")
	kit.Eq(t, "the others", []any{h.attrs["short"], h.attrs["stack"], h.attrs["none"]}, []any{io.EOF, long, nil})
}
