package versus

import (
	"cmp"
	"context"
	"runtime/debug"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/channel"
	"github.com/runnelmq/runnel/bench/systems/limit"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/bench/systems/runneljob"
)

// A Role is a system's place in the summary.
type Role string

// The roles.
const (
	Subject Role = "subject" // is compared with the others
	Variant Role = "variant" // a system with another setting; not in the summary
	Limit   Role = "limit"   // what the machine can do
	Peer    Role = "peer"    // an alternative
)

// A System is something that is measured.
type System struct {
	Name    string
	Package string // the import path of its adapter, for the row embed
	Module  string // its version is reported
	How     string // its settings, in sentences
	Written string // its durability in written rows, if that differs
	Role    Role   // "" means Peer
	Wire    bool   // its Log is a store.Requester
	Shares  bool   // its callers share syncs; only such systems take part with many topics, and in the kill of callers

	Open           store.Open      // nil: it is no log
	OpenQueue      store.OpenQueue // nil: it is no queue
	OpenInDatabase store.OpenQueue // nil: it enqueues in no transaction of a SQL database
	OpenStyled     store.OpenQueue // for the jobs of Styles
	Styles         []store.Style
	Remove         func(context.Context, store.Config) error // deletes what Open left on a server; nil: it is embedded
	Only           func(catalog.Row) bool                    // the rows of a log, a queue or a suite that it takes part in; nil: all

	Suite    catalog.Suite // it takes part in the rows of this suite, and in no others
	Postgres bool          // it needs the server of -postgres in each of its rows
	Once     bool          // it takes part in the first round only, because it takes long
	// Script does a row of the kind catalog.Scripted, in which the clock runs for d, and verifies it. It runs in the
	// runner's process, so that it can stop its servers after an interrupt. It also does the kinds catalog.Events
	// and catalog.Updates, which run in a child as other trials do.
	Script func(ctx context.Context, r catalog.Row, c store.Config, d time.Duration) (harness.Sample, error)
	// Host takes the place of Script for a system that takes long to warm up.
	Host Host
	// RunIfChild does not return in a process that the system itself has started; nil: it starts none.
	RunIfChild func()
}

func (s System) remote() bool { return s.Remove != nil }

// withOwnSystems returns all systems of a run, in the order of the output.
func withOwnSystems(peers []System) []System {
	all := slices.Clone(ownSystems)
	for _, peer := range peers {
		peer.Role = cmp.Or(peer.Role, Peer)
		all = append(all, peer)
	}
	return slices.Concat(all, stateSystems, nexmarkSystems, shardSystems)
}

const (
	runnelModule = "github.com/runnelmq/runnel"
	ownPackages  = runnelModule + "/bench/systems/"
)

// consumerMode is Runnel in the row of borrowed reads, with another bool field of ConsumerConfig than Borrow.
func consumerMode(field string) System {
	return System{
		Name: "Runnel, " + field, Role: Variant, Open: runnel.OpenWith(field),
		Only: func(r catalog.Row) bool { return r.Borrow }, How: "Consumers set `" + field + "`.",
	}
}

// ownSystems are Runnel and what the machine can do.
var ownSystems = []System{
	{
		Name: "Runnel", Package: ownPackages + "runnel", Role: Subject, Open: runnel.Open, OpenQueue: runnel.OpenQueue,
		OpenStyled: runneljob.OpenQueue, Shares: true,
		Styles: []store.Style{
			store.Typed, store.Chain, store.AtomicChain, store.Steps, store.Keyed, store.OneKey, store.Scheduled, store.Retried,
		},
		How: "Default settings and polls of 500 records. Written: `AcksWritten`. Jobs: `Queue.Run`, which syncs " +
			"each attempt before the handler. A worker does not wait for the sync of its accept. Typed jobs, chains and " +
			"steps: `stream/job`.",
	},
	consumerMode("Reuse"),
	{
		Name: "Runnel, WithoutCancel", Role: Variant,
		Open: func(ctx context.Context, c store.Config) (store.Log, error) {
			return runnel.Open(context.WithoutCancel(ctx), c)
		},
		Only: func(r catalog.Row) bool { return r.Kind == catalog.Calls && r.Synced && r.Clients == 1 },
		How:  "The caller's context cannot end, so it syncs on its own goroutine, as the alternatives do.",
	},
	{
		Name: "machine", Role: Limit, Open: limit.Open,
		Only: func(r catalog.Row) bool {
			return r.Reads() || (r.Kind == catalog.Calls && r.Partitions == 1) || r.Kind == catalog.IdleJob ||
				(r.Kind == catalog.Bulk && r.Partitions == r.Clients)
		},
		How: "Not a usable log. It encodes and checksums batches into a mapped file, and in synced bulk syncs once. " +
			"For synced callers it does group commit on blocks that were written before. " +
			"A random read is a lookup and a copy. For an idle worker it is one sync.",
	},
	{
		Name: "Go channel", Package: ownPackages + "channel", Role: Limit, Open: channel.Open, Written: "memory only",
		Only: func(r catalog.Row) bool { return r.Kind == catalog.Transit || r.Kind == catalog.Embed },
		How:  "A buffered channel of copies. It is the limit of the delay to a consumer, and the empty program.",
	},
}

// version returns the version of the system's module in this program, or "".
func (s System) version() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == s.Module {
				return m.Version
			}
		}
	}
	return ""
}
