package instance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// Host is an instance as the code of one state sees it. It is safe for concurrent use.
type Host struct {
	*Instance
	Shard   form.Shard
	Logger  *slog.Logger
	Monitor *status.Monitor
	Source  *follower.Source
}

func (in *Instance) newHost(shard form.Shard, logger *slog.Logger, monitor *status.Monitor) *Host {
	h := &Host{Instance: in, Shard: shard, Logger: logger, Monitor: monitor}
	h.Source = &follower.Source{
		Name: in.Config.Name, Shard: shard, Client: in.Client, Admin: in.Admin, Logger: logger, IsReader: in.Config.ReadOnly,
		Check: h.CheckState, Publish: monitor.ChangeFollower,
		Status: func() follower.Status { return monitor.Read().Status },
	}
	return h
}

// WarnOnce is Instance.WarnOnce with the host's logger, which names the shard.
func (h *Host) WarnOnce(key, message string, args ...any) {
	if _, hasWarned := h.warned.LoadOrStore(key, true); !hasWarned {
		h.Logger.Warn(message, args...)
	}
}

// About names the shard in an error. A fault.NotOwner stays as it is, for package state to convert.
func (h *Host) About(err error) error {
	if _, isRefusal := err.(fault.NotOwner); isRefusal {
		return err
	}
	return h.Shard.About(err)
}

// NotOwner returns the error that sends a caller to the present owner.
func (h *Host) NotOwner() fault.NotOwner {
	s := h.Monitor.Read()
	return h.NotOwnerAt(&s)
}

// NotOwnerAt is NotOwner for a status that the caller has read.
func (h *Host) NotOwnerAt(s *status.Status) fault.NotOwner {
	address := s.Checkpoint.Owner
	if h.Shard.IsOfMany() { // the instance may have no copy of the shard, and so no checkpoint
		address = s.PlannedOwner
	}
	if address == h.Config.Address { // this instance before a restart, so the new owner is not known yet
		return ""
	}
	return fault.NotOwner(address)
}

// callKey marks the context of a handler or an Update of one instance.
type callKey struct{ instance *Instance }

// MarkAsCall returns the context for a handler or an Update.
func (in *Instance) MarkAsCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, callKey{in}, true)
}

// CheckCaller refuses a call from inside a handler or an Update, which would wait for its own commit, or see the state without
// its own changes. Otherwise it returns the error of ctx.
func (in *Instance) CheckCaller(ctx context.Context, method string) error {
	if ctx.Value(callKey{in}) != nil {
		return fmt.Errorf("%w: a handler or an Update cannot call %s; use its Tx", stream.ErrUnsupported, method)
	}
	return ctx.Err()
}

// RetryBackoff gives the pauses between the tries of work that has failed.
var RetryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 10 * time.Second}

// FailureMemory is how long work must go well before its earlier failures no longer lengthen a backoff.
const FailureMemory = time.Minute

// Retry calls work again and again, until ctx ends or an error is permanent. show puts the last error into the status.
func (h *Host) Retry(ctx context.Context, show func(error), work func(context.Context) error) error {
	for failures := 1; ; failures++ {
		began := time.Now()
		err := work(ctx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case fault.IsPermanent(err):
			return err
		case errors.Is(err, fault.ErrNotOwner):
			h.Logger.Info("processor joins the election again", "cause", err)
		default:
			h.Logger.Warn("processor cannot work for now, and will try again", "error", err)
			show(err)
		}
		if time.Since(began) > FailureMemory {
			failures = 1
		}
		chans.Sleep(ctx, RetryBackoff.After(failures))
	}
}
