package client

import (
	"context"
	"log/slog"
)

type deferSettingsKey struct{}

// DeferSettings returns a context with which NewQueue leaves the settings of an existing queue as they are, until the new
// value first asks for a job. Unlike an optional method, a context passes through any wrapper of a client. Share groups
// ignore it.
func DeferSettings(ctx context.Context) context.Context {
	return context.WithValue(ctx, deferSettingsKey{}, true)
}

// DefersSettings reports whether ctx stems from DeferSettings.
func DefersSettings(ctx context.Context) bool { return ctx.Value(deferSettingsKey{}) != nil }

type jobLoggerKey struct{}

// WithJobLogger returns a context with which NewQueue gives a queue the logger of package job, which may be nil. If the queue
// runs in this process, and its client has no logger, it tells that one what it drops.
func WithJobLogger(ctx context.Context, logger *slog.Logger) context.Context {
	return context.WithValue(ctx, jobLoggerKey{}, logger)
}

// JobLogger returns the logger of WithJobLogger, or nil.
func JobLogger(ctx context.Context) *slog.Logger {
	logger, _ := ctx.Value(jobLoggerKey{}).(*slog.Logger)
	return logger
}
