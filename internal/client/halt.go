package client

import "context"

type haltKey struct{}

// WithHalt returns a context for NewProducer. Once a batch of that producer has failed, the later batches of its partition fail with the
// same error. So no record overtakes one that must be sent again, as a small batch could on a full disk.
func WithHalt(ctx context.Context) context.Context { return context.WithValue(ctx, haltKey{}, true) }

// Halts reports whether a context is from WithHalt.
func Halts(ctx context.Context) bool { return ctx.Value(haltKey{}) != nil }
