// Package workload describes a load for runnel perf run. Its settings come from flags, or from a workload file of the OpenMessaging
// Benchmark with further keys.
package workload

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A Workload is what producers and readers do in a round. Settings has the meaning and the limits of each field.
type Workload struct {
	Name string

	Topics     int
	Partitions int // of each topic

	Producers   int // of each topic
	Send        Send
	Acks        stream.Acks
	Transaction int // records; 0: no transactions
	Compression stream.Compression
	Linger      time.Duration
	BatchSize   int64 // bytes; 0: the client's default

	Keys     Keys
	KeyCount int

	RecordSize   int64 // bytes of a value
	PayloadFile  string
	IsRandomized bool
	RandomShare  float64
	PoolSize     int

	Groups     int // or queues, of each topic
	Members    int // of each group
	Workers    int // of each member; 0: the readers are consumer groups
	JobTime    time.Duration
	PerKey     int // 0: no limit
	HasJobIDs  bool
	FailShare  float64 // of the jobs, whose first attempt fails
	Backlog    int64   // bytes of the values that each group finds
	DrainShare float64

	Rate     float64 // records a second, of all producers together; 0: as fast as the readers follow
	Goal     Goal
	Duration time.Duration

	warmup      *time.Duration // nil: the default
	hasDuration bool           // Duration is not the default
	fileDir     string         // of the workload file, if PayloadFile comes from there
	// backlogOfAll is the backlog of a file, or 0. As in the OpenMessaging Benchmark, it is the sum over the groups of a topic.
	backlogOfAll int64
}

// Send says how a producer calls its client.
type Send int

// The ways to send.
const (
	InBulk  Send = iota // Produce
	Waiting             // ProduceSync
)

// Keys says how a record gets its key.
type Keys int

// The distributions of keys.
const (
	NoKeys Keys = iota
	KeysInTurn
	RandomKeys
	SkewedKeys
)

// A Goal limits a percentile of the latency. The zero value is no goal.
type Goal struct {
	PerMille int64
	Limit    time.Duration
}

// IsSet reports whether there is a goal.
func (g Goal) IsSet() bool { return g.Limit > 0 }

// Percentile returns the name of the goal's percentile, such as "p99".
func (g Goal) Percentile() string { return fmt.Sprintf("p%g", float64(g.PerMille)/10) }

// A round measures for defaultDuration, or for the time of jobsPerRound jobs if that is longer. Idle workers would absorb a shorter one.
const (
	defaultDuration = 2500 * time.Millisecond
	jobsPerRound    = 10
)

// Default returns the workload without any flag.
func Default() Workload {
	return Workload{
		Topics: 1, Partitions: 1, Producers: 1, Acks: stream.AcksSynced, KeyCount: 10_000, RecordSize: 100, RandomShare: 1, PoolSize: 1000,
		Groups: 1, Members: 1, DrainShare: 1, Duration: defaultDuration,
	}
}

// Warmup returns the time before the measurement. The default gives the standard workloads the minute that they have in the
// OpenMessaging Benchmark, and shrinks with a shorter duration.
func (w Workload) Warmup() time.Duration {
	if w.warmup != nil {
		return *w.warmup
	}
	// Workers that have started together take their jobs in waves. Half a job more puts both ends of the measurement between two waves.
	// The load is complete only once the first retries have begun.
	return max(min(w.Duration/5, time.Minute), 2*w.retryDelay()) + w.JobTime/2
}

// IsQueue reports whether the readers are queues.
func (w Workload) IsQueue() bool { return w.Workers > 0 }

// AllWorkers returns the workers of one queue of each topic, together.
func (w Workload) AllWorkers() float64 {
	return float64(w.Topics) * float64(w.Members) * float64(w.Workers)
}

// IsSearch reports whether the rate is to be found.
func (w Workload) IsSearch() bool { return w.Goal.IsSet() && w.Rate == 0 }

// These limits keep one process within a few gigabytes of memory.
const (
	maxClients    = 200_000
	maxPartitions = 1_000_000
)

// Check returns an error for settings that do not go together, or that are too large for one process.
func (w Workload) Check() error {
	topics := float64(w.Topics) // the products may not fit an int
	clients := topics * (float64(w.Producers) + float64(w.Groups)*float64(w.Members)*float64(max(w.Workers, 1)))
	switch {
	case clients > maxClients:
		return fmt.Errorf("the workload has %.0f producers, members and workers, and one process runs up to %d; lower --topics or those",
			clients, maxClients)
	case topics*float64(w.Partitions) > maxPartitions:
		return fmt.Errorf("the workload has more than %d partitions; lower --topics or --partitions", maxPartitions)
	case w.queueFlag() != "" && !w.IsQueue():
		return fmt.Errorf("%s needs a queue; give it --workers", w.queueFlag())
	case w.Groups == 0 && (w.IsQueue() || w.Backlog > 0):
		return errors.New("--workers and --backlog need readers, and --groups is 0")
	case w.Backlog > 0 && w.IsSearch():
		return errors.New("the highest rate cannot be searched behind a backlog; give a --rate, or leave out --goal or --backlog")
	case w.Transaction > 0 && w.Acks != stream.AcksSynced:
		return errors.New("--transaction needs --acks all, since a commit makes its records durable")
	}
	return nil
}
