package backend

import (
	"context"

	"github.com/runnelmq/runnel/internal/queue/kinds"
)

// The packages job, cron and outbox get a stream.Client that the program may have wrapped. A wrapper hides optional methods and may
// rebuild a configuration, but it passes the context on. So the values in this file travel in the context to the client's own method.

// Opening is what package job asks of NewQueue beyond the configuration. Share groups ignore it.
type Opening struct {
	// PrefersKeeper asks for a queue with a keeper on Kafka too, unless the client wants share groups, or one has the name already.
	PrefersKeeper bool
	// DefersSettings leaves the settings of an existing queue as they are, until the new value first asks for a job.
	DefersSettings bool
	// Opened, unless nil, is called before NewQueue succeeds. From then on, declare says which kinds the new value runs; see package
	// kinds. declare does not wait, and keeps its argument. Its calls must not overlap.
	Opened func(declare func([]kinds.Kind))
}

type openingKey struct{}

// WithOpening returns a context for NewQueue.
func WithOpening(ctx context.Context, o Opening) context.Context {
	return context.WithValue(ctx, openingKey{}, o)
}

// OpeningOf returns the argument of WithOpening, or the zero value.
func OpeningOf(ctx context.Context) Opening {
	o, _ := ctx.Value(openingKey{}).(Opening)
	return o
}

type probeKey struct{}

// WithProbe returns a context for NewProducer that discovers the client's Backend. If the call reaches a client with a Backend,
// NewProducer calls found before it returns. Asking Client.Admin instead would break a fake client that has no Admin.
func WithProbe(ctx context.Context, found func(Finder)) context.Context {
	return context.WithValue(ctx, probeKey{}, found)
}

// AnswerProbe passes a Backend to the function of WithProbe, if ctx has one.
func AnswerProbe(ctx context.Context, backend Finder) {
	if found, ok := ctx.Value(probeKey{}).(func(Finder)); ok {
		found(backend)
	}
}

type relayKey struct{}

// WithRelay returns a context for NewProducer. The producer sends jobs that other processes have made for their queues. So a client
// with a Backend accepts their ids and due times, although it has not opened those queues.
func WithRelay(ctx context.Context) context.Context { return context.WithValue(ctx, relayKey{}, true) }

// IsRelay reports whether ctx comes from WithRelay.
func IsRelay(ctx context.Context) bool { return ctx.Value(relayKey{}) != nil }
