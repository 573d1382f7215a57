package usercode

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"
)

// Logger returns a logger that passes its records to handler through queue, with Queue.Notify. So a handler that blocks, for
// example on a full pipe, does not stop the caller. The handler's panics are dropped, since there is no place to report them.
func Logger(handler slog.Handler, queue *Queue) *slog.Logger {
	return slog.New(queuedHandler{handler, queue, new(atomic.Int64)})
}

type queuedHandler struct {
	slog.Handler
	queue   *Queue
	dropped *atomic.Int64 // records that did not fit in the queue, and have not been reported
}

func (h queuedHandler) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	if !h.queue.Notify(func() { h.handle(ctx, r) }) {
		h.dropped.Add(1)
	}
	return nil
}

func (h queuedHandler) handle(ctx context.Context, r slog.Record) {
	defer func() { _ = recover() }()
	if n := h.dropped.Swap(0); n > 0 {
		note := slog.NewRecord(time.Now(), slog.LevelWarn, "log records dropped: the handler was blocked", 0)
		note.AddAttrs(slog.Int64("records", n))
		_ = h.Handler.Handle(ctx, note)
	}
	_ = h.Handler.Handle(ctx, r) // slog.Logger ignores it too
}

func (h queuedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	return h
}

func (h queuedHandler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}
