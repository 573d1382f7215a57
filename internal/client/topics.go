package client

import "context"

type optionalSettingsKey struct{}

// WithOptionalSettings returns a context with which Admin.Topics leaves out the settings that a cluster does not let the client read.
func WithOptionalSettings(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalSettingsKey{}, true)
}

// AreSettingsOptional reports whether a context comes from WithOptionalSettings.
func AreSettingsOptional(ctx context.Context) bool { return ctx.Value(optionalSettingsKey{}) != nil }
