// Package catalog defines every row of the benchmarks once: its key, its title, its kind of work and its sizes.
//
// Package versus measures them. Each system works for a fixed time, since their speeds differ a thousandfold.
//
// To measure a row at several sizes, wrap it in across in rows.go.
package catalog

import (
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// A Kind is a kind of work.
type Kind string

// The kinds of work.
const (
	Calls        Kind = "calls"         // callers wait for each record
	Bulk         Kind = "bulk"          // producers do not wait
	Scan         Kind = "scan"          // read a log in order
	GroupScan    Kind = "group scan"    // a group joins, and reads all partitions
	Random       Kind = "random"        // read single records
	Transit      Kind = "transit"       // from a producer to a waiting consumer
	GroupTransit Kind = "group transit" // from several producers to a waiting group
	Reopen       Kind = "reopen"        // open after kill -9
	Crash        Kind = "crash"         // open after kill -9 in the midst of calls
	Relay        Kind = "relay"         // workers read, produce and commit their offsets
	Requests     Kind = "requests"      // Kafka producers wait for each request
	FanOut       Kind = "fanout"        // waiting consumers that each read everything
	Group        Kind = "group"         // waiting consumers that share the partitions
	Jobs         Kind = "jobs"          // from enqueue to accept
	IdleJob      Kind = "idle"          // from enqueue to an idle worker
	Cancel       Kind = "cancel"        // cancel a backlog of jobs
	Compact      Kind = "compact"       // fill a topic and compact it
	Join         Kind = "join"          // a member joins a group
	Leave        Kind = "leave"         // a member leaves a group
	Commit       Kind = "commit"        // commit offsets
	Txn          Kind = "txn"           // commit transactions
	Process      Kind = "process"       // copy a topic exactly once
	Embed        Kind = "embed"         // build and start a minimal program
	Fetch        Kind = "fetch"         // a Kafka consumer reads what was just written
	RoundTrip    Kind = "round trip"    // one record at a time, until it is acknowledged and a consumer has it
	Events       Kind = "events"        // count the events of a log exactly once
	Updates      Kind = "updates"       // callers count an event each, and wait for its sync
	Scripted     Kind = "scripted"      // the system knows the work by the row's name
)

// A Suite is a family of rows that has systems of its own. The zero value is that of the embedded logs and queues.
type Suite string

// The suites.
const (
	Clients Suite = "clients" // franz-go talks to a broker
	Workers Suite = "workers" // the workers of a queue are spread over instances
	Remote  Suite = "remote"  // a copy is kept in an object store
	State   Suite = "state"   // a stream is processed with state; the keys begin with state/ or nexmark/
	Shards  Suite = "shards"  // a processor is divided by key
	Idle    Suite = "idle"    // a service has nothing to do
	Link    Suite = "link"    // a client is far from its broker
)

// A Step is what a worker of a Relay row does with the records of one poll.
type Step string

// The steps.
const (
	InTxn        Step = "transaction" // produce, add the offsets, and commit the transaction
	InTurn       Step = "in turn"     // produce and wait, then commit
	AtOnce       Step = "at once"     // produce without waiting, commit, then wait for the record
	AfterWritten Step = "written"     // as AtOnce, but the record that was read is not synced yet
)

// A Row is a kind of work with its sizes.
type Row struct {
	Name       string      `json:"name"` // the key, which -run matches; it never changes
	Title      string      `json:"work"` // for readers
	Kind       Kind        `json:"kind"`
	Synced     bool        `json:"synced"`
	Borrow     bool        `json:"borrow,omitempty"`   // readers do not own the bytes
	Size       int         `json:"value_bytes"`        // default 100
	Partitions int         `json:"partitions"`         // default 1
	Topics     bool        `json:"topics,omitempty"`   // each partition is a topic of its own
	Clients    int         `json:"clients"`            // callers, producers, consumers or workers; default 1
	Records    int         `json:"records,omitempty"`  // of a log that is written before the clock starts
	PerStep    int         `json:"per_step,omitempty"` // records in a transaction, a step or a request
	Step       Step        `json:"step,omitempty"`
	Tracked    bool        `json:"tracked,omitempty"`   // each job has an id, a due time and a key with a limit
	Database   string      `json:"database,omitempty"`  // each job is enqueued in a transaction of this SQL database
	Style      store.Style `json:"style,omitempty"`     // of the jobs; Database is then for the systems that need one
	OneGroup   bool        `json:"one_group,omitempty"` // the clients commit through one consumer
	Cores      float64     `json:"cores,omitempty"`     // the quota of CPU time; 0: none

	Count int           `json:"count,omitempty"`    // of jobs, records or transactions that end a round before its time; 0: no limit
	Keep  time.Duration `json:"keep_ns,omitempty"`  // see store.Config
	Delay time.Duration `json:"delay_ns,omitempty"` // see store.Config
	Alone bool          `json:"alone,omitempty"`    // no alternative takes part, although one could

	Suite     Suite           `json:"suite,omitempty"`
	Transport store.Transport `json:"transport,omitempty"` // to the broker
	Instances store.Instances `json:"instances,omitzero"`
	Link      LinkWork        `json:"link,omitzero"`
	JobTime   time.Duration   `json:"job_ns,omitempty"`   // that a handler takes
	Backlog   int             `json:"backlog,omitempty"`  // the most jobs that wait; default store.MaxBacklog
	Keys      int             `json:"keys,omitempty"`     // that have a sum
	Meter     bool            `json:"meter,omitempty"`    // ids are remembered, and there are sums for each minute too
	Shards    int             `json:"shards,omitempty"`   // of a processor; its input has as many partitions
	Steps     int             `json:"steps,omitempty"`    // of usage.Compute, in each call of a handler
	Query     int             `json:"query,omitempty"`    // its number in Nexmark
	Headline  harness.Metric  `json:"headline,omitempty"` // the figure by which the systems of a Scripted row are ranked

	RatioTo string `json:"-"` // an earlier row whose rate this one is compared with
	Timed   Timed  `json:"-"`
}

// LinkWork describes a row of the suite Link.
type LinkWork struct {
	Rate        int           `json:"bits_per_second,omitempty"` // 0: no limit
	RoundTrip   time.Duration `json:"round_trip_ns"`
	StoredBatch int           `json:"stored_batch_bytes,omitempty"` // of the backlog that is consumed; 0: the row produces
}

// Consumes reports whether the client reads the backlog, and does not write it.
func (w LinkWork) Consumes() bool { return w.StoredBatch > 0 }

// Timed says when a row is measured, and for how long.
type Timed struct {
	Short      bool // part of -short
	Reach      bool // part of -reach
	Sustained  bool // Runnel works for at least -sustain, so that it pays for its background sync
	OnDemand   bool // runs only if -run is given
	Once       bool // one round, because it takes long
	TimeFactor int  // multiplies the time, so that there are enough calls for a tail; 0 means 1
}

// Growth reports whether the row shows how Runnel's cost grows, and compares it with nothing.
func (r Row) Growth() bool { return strings.HasPrefix(r.Name, "growth/") }

// IsNexmark reports whether the row is a query of Nexmark.
func (r Row) IsNexmark() bool { return r.Query != 0 }

// Reads reports whether the row only reads the log of one partition that such rows share.
func (r Row) Reads() bool { return r.Kind == Scan || r.Kind == Random }

// Durability is "synced", "written", or "" for a row of a suite, or one that times no writing of records.
func (r Row) Durability() string {
	switch {
	case r.Reads() || r.Kind == GroupScan || r.Kind == Embed || r.Kind == Join || r.Kind == Leave:
		return ""
	case r.Suite != "": // each system says what it promises
		return ""
	case r.Synced:
		return "synced"
	}
	return "written"
}

// OnlyRunnel reports whether the row calls Runnel directly, or is about Runnel alone.
func (r Row) OnlyRunnel() bool {
	switch r.Kind {
	case Relay, GroupScan, GroupTransit, Join, Leave, Commit, Txn, Process, Compact:
		return true
	}
	return r.Growth() || r.Tracked
}
