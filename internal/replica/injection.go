package replica

import "context"

type writerKilledKey struct{}

// WithWriterKilled returns a context under which Acquire claims the copy without waiting for the last writer's takeover delay. It
// is for streamtest, which has killed that writer itself. The claim fences it as any other does.
func WithWriterKilled(ctx context.Context) context.Context {
	return context.WithValue(ctx, writerKilledKey{}, true)
}

func isWriterKilled(ctx context.Context) bool { return ctx.Value(writerKilledKey{}) != nil }
