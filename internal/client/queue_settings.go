package client

import "context"

type deferSettingsKey struct{}

// DeferSettings returns a context with which NewQueue leaves the settings of an existing queue as they are, until the new
// value first asks for a job. Unlike an optional method, a context passes through any wrapper of a client. Share groups
// ignore it.
func DeferSettings(ctx context.Context) context.Context {
	return context.WithValue(ctx, deferSettingsKey{}, true)
}

// DefersSettings reports whether ctx stems from DeferSettings.
func DefersSettings(ctx context.Context) bool { return ctx.Value(deferSettingsKey{}) != nil }
