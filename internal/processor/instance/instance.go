// Package instance has what one program's copy of a processor has once, however many shards it runs: its client and settings, its
// topics (topics.go), the producer of Send (sender.go), its lookups, and the rule that places keys (placement.go).
//
// The code that runs a state sees the instance through a Host, which adds the shard, the logger and the monitor of that state.
package instance

import (
	"runtime"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Instance is the result of one call of state.New or state.NewShards. It is safe for concurrent use.
type Instance struct {
	Client stream.Client
	Admin  stream.Admin
	Config Config
	// IsRemote says that each question to Admin costs a request.
	IsRemote bool
	// IsEmbedded says that the client is an engine. Both are false for a client that hides what it is.
	IsEmbedded bool
	// Wall returns the wall clock in ms. On an engine it is the one that stamps the records.
	Wall func() int64
	// LatestWall returns the latest time that the engine's wall clock is known to have shown. On a cluster it returns form.None.
	LatestWall func() int64
	// EngineDisk watches the disk of the engine. It is nil on a cluster.
	EngineDisk *diskwatch.Watch
	// Disk, if a test sets it before Run, replaces the file system of Config.Dir.
	Disk vfs.FS

	// Shared is the host of the work that no shard owns, such as the lookups. Without shards it is also the host of the state.
	Shared *Host
	// Rule says which shard has a key. It is nil if the instance places no keys.
	Rule *placement.Rule

	shards int
	warned sync.Map // the keys of WarnOnce
}

// New returns an instance without shards.
func New(c stream.Client, config Config) *Instance {
	in := &Instance{
		Client: c, Admin: c.Admin(), Config: config, IsRemote: internals.ClusterOf(c) != nil, shards: 1,
		Wall:       func() int64 { return time.Now().UnixMilli() },
		LatestWall: func() int64 { return form.None },
	}
	if engine := internals.EngineOf(c); engine != nil {
		in.IsEmbedded = true
		in.EngineDisk = internals.Broker(engine).Disk()
		in.Wall = internals.Broker(engine).NowMillis
		in.LatestWall = internals.Broker(engine).LatestMillis
	}
	logger := client.RateLimitedLogger(config.Logger).With("processor", config.Name)
	in.Shared = in.newHost(form.Shard{}, logger, newMonitor(config))
	return in
}

// NewWithShards returns an instance with several shards, and the host of each. They share one budget of memory. rule may be nil.
func NewWithShards(c stream.Client, config Config, count int, rule *placement.Rule) (in *Instance, shards []*Host) {
	in = New(c, config)
	in.shards = count
	in.Rule = rule
	budget := cache.NewBudget(count)
	warming := make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1)) // standbys that load leave half of the cores to the owners
	for _, shard := range form.AllShards(count) {
		h := in.newHost(shard, in.Shared.Logger.With("shard", shard.Index), in.Shared.Monitor.AddShard())
		h.Source.Budget = budget
		h.Source.Warming = warming
		shards = append(shards, h)
	}
	return in, shards
}

// newMonitor returns the monitor of an instance. A full disk ends the waits for a load. So does damage with Config.ReadOnly, since Run
// then waits for a repair instead of returning.
func newMonitor(config Config) *status.Monitor {
	if config.ReadOnly {
		return status.NewMonitor(config.Name, stream.ErrDiskFull, stream.ErrCorrupt)
	}
	return status.NewMonitor(config.Name, stream.ErrDiskFull)
}

func (in *Instance) hasShards() bool { return in.shards > 1 }

// WarnOnce logs a warning, unless this instance has logged one with the same key.
func (in *Instance) WarnOnce(key, message string, args ...any) {
	in.Shared.WarnOnce(key, message, args...)
}
