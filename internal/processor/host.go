package processor

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// host is what all parts of an instance use: its client, its settings, the wall clock, and the monitor on which they report. It is safe
// for concurrent use.
type host struct {
	client stream.Client
	admin  stream.Admin
	config Config
	logger *slog.Logger
	// isRemote says that each question to admin costs a request.
	isRemote bool
	// isEmbedded says that the client is an engine. Both are false for a client that hides what it is.
	isEmbedded bool
	// wall returns the wall clock in ms. On an engine it is the one that stamps the records.
	wall func() int64
	// latestWall returns the latest time that the engine's wall clock is known to have shown. On a cluster it returns form.None.
	latestWall func() int64

	shard form.Shard
	// family is nil without shards. whole is the host of all shards together, and otherwise this one.
	family *Shards
	whole  *host

	// txnSize limits the batches behind a slow link. It outlasts terms and elections.
	txnSize *client.TxnSize

	monitor *status.Monitor
	// merged has the shards of a reader that has found a state with shards.
	merged atomic.Pointer[Shards]
	source *follower.Source
	warned sync.Map // the keys of warnOnce
	audit  tables.Audit
	drains drainRequests
	// waits counts the running calls of Wait. A sender that waits for the effect of its records is not in the middle of an import.
	waits atomic.Int64
}

func newHost(c stream.Client, config Config, monitor *status.Monitor) *host {
	h := &host{
		client: c, admin: c.Admin(), config: config, isRemote: internals.ClusterOf(c) != nil, monitor: monitor,
		logger:     client.RateLimitedLogger(config.Logger).With("processor", config.Name),
		wall:       func() int64 { return time.Now().UnixMilli() },
		latestWall: func() int64 { return form.None },
	}
	if engine := internals.EngineOf(c); engine != nil {
		h.isEmbedded = true
		h.wall = internals.Broker(engine).NowMillis
		h.latestWall = internals.Broker(engine).LatestMillis
	}
	h.txnSize = internals.TxnSizeFor(c, config.Producer.TransactionTimeout)
	h.whole = h
	h.audit.WarnOnce = h.warnOnce
	h.source = &follower.Source{
		Name: config.Name, Client: c, Admin: h.admin, Logger: h.logger, IsReader: config.ReadOnly,
		Check: h.checkState, Publish: monitor.ChangeFollower,
		Status: func() follower.Status { return h.monitor.Read().Status },
	}
	return h
}

// newMonitor returns the monitor of an instance. A full disk ends the waits for a load. So does damage for a reader, whose Run waits for
// a repair.
func newMonitor(config Config) *status.Monitor {
	if config.ReadOnly {
		return status.NewMonitor(config.Name, stream.ErrDiskFull, stream.ErrCorrupt)
	}
	return status.NewMonitor(config.Name, stream.ErrDiskFull)
}

// newShard returns the host of one shard of a whole.
func (h *host) newShard(shard form.Shard) *host {
	part := newHost(h.client, h.config, h.monitor.AddShard())
	part.shard = shard
	part.family = h.family
	part.whole = h
	part.logger = h.logger.With("shard", shard.Index)
	part.source.Shard = shard
	part.source.Budget = h.family.budget
	part.source.Warming = h.family.warming
	part.source.Logger = part.logger
	return part
}

// about names the shard in an error. NotOwner stays as it is, for package state to convert.
func (h *host) about(err error) error {
	if _, isRefusal := err.(NotOwner); isRefusal {
		return err
	}
	return h.shard.About(err)
}

// warnOnce logs a warning, unless this instance has logged one with the same key.
func (h *host) warnOnce(key, message string, args ...any) {
	if _, hasWarned := h.whole.warned.LoadOrStore(key, true); !hasWarned {
		h.logger.Warn(message, args...)
	}
}

// callKey marks the context of a call of one processor.
type callKey struct{ h *host }

func (h *host) markAsCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, callKey{h.whole}, true)
}

// checkCaller refuses a call from inside a handler or an Update, which would wait for its own commit, or see the state without
// its own changes.
func (h *host) checkCaller(ctx context.Context, method string) error {
	if ctx.Value(callKey{h.whole}) != nil {
		return fmt.Errorf("%w: a handler or an Update cannot call %s; use its Tx", stream.ErrUnsupported, method)
	}
	return ctx.Err()
}

// checkWriter is checkCaller for a method that a reader does not have.
func (h *host) checkWriter(ctx context.Context, method string) error {
	if h.config.ReadOnly {
		return fmt.Errorf("%w: an instance with Config.ReadOnly cannot call %s", stream.ErrReadOnly, method)
	}
	return h.checkCaller(ctx, method)
}

var retryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 10 * time.Second}

// failureMemory is how long work must go well before its earlier failures no longer lengthen a backoff.
const failureMemory = time.Minute
