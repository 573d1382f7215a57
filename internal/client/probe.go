package client

import "context"

type probeKey[Engine any] struct{}

// WithProbe returns a context for Client.NewProducer. If the call reaches an engine, through any number of wrappers, the
// engine calls found with itself before it returns. Asking Client.Admin instead would break a fake that does not have it.
// Engine is a type parameter only because this package lies below that of the engine.
func WithProbe[Engine any](ctx context.Context, found func(*Engine)) context.Context {
	return context.WithValue(ctx, probeKey[Engine]{}, found)
}

// AnswerProbe passes the engine to the function of WithProbe, if ctx has one.
func AnswerProbe[Engine any](ctx context.Context, engine *Engine) {
	if found, ok := ctx.Value(probeKey[Engine]{}).(func(*Engine)); ok {
		found(engine)
	}
}
