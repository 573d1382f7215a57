package backend

import (
	"context"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Cluster is what the Admin of a cluster's client tells the tools, with or without a Backend. Its queues include share groups.
type Cluster[QueueInfo any] interface {
	// SurveyQueues describes the named queues, all at the same time. Without names it describes all queues that the client may
	// see, sorted, and an error means that it cannot list them. It never makes the client run a queue; see OnlyLooking.
	SurveyQueues(ctx context.Context, names ...string) ([]Survey[QueueInfo], error)
	// AllQueueNames returns the names of all queues that the client may see, sorted.
	AllQueueNames(ctx context.Context) ([]string, error)
	// IsShareGroup reports whether the name is that of a queue whose jobs the client cannot see.
	IsShareGroup(ctx context.Context, name string) (bool, error)
	// PreferKeeper gives the client a Backend, unless package job would open the queue as a share group. Call Admin again afterwards.
	// The name is "" for a caller that serves any queue.
	PreferKeeper(ctx context.Context, queue string) error
	// AbortAbandonedTxns aborts a partition's open transactions whose producers no coordinator knows, as after their ids have expired.
	// If the client may not do that, the error names a command for the operator.
	AbortAbandonedTxns(ctx context.Context, tp kafka.TopicPartition) error
	// LastSequences returns the last sequence of each named producer in each partition. It fences no producer. The error is
	// kafka.ErrUnknownTopic if no named producer has ever been opened.
	LastSequences(ctx context.Context) (map[NamedPartition]int64, error)
	// IsLinkSlow reports whether distance, or a long response in transit, may explain why a request takes seconds.
	IsLinkSlow() bool
	// Logger returns the client's logger.
	Logger() *slog.Logger
}

// NamedPartition is a partition with the name of a producer that writes to it.
type NamedPartition struct {
	Name string
	kafka.TopicPartition
}

// Survey is a queue of a cluster at one moment.
type Survey[QueueInfo any] struct {
	Name string
	Err  error // if it is set, the rest is not
	Info QueueInfo
	// IsShareGroup says that all unfinished jobs count as ready, and that the fields below are not set.
	IsShareGroup bool

	Keeper Keeper
	Pace   *Pace // nil for a share group, and after an error
}

// Keeper says which process runs a queue.
type Keeper struct {
	State KeeperState
	// These are what Kafka knows of an instance that is KeeperElected.
	MemberID, ClientID, Host string
}

// KeeperState is printed as it is, so its values never change.
type KeeperState string

// The states of a queue's keeper.
const (
	KeeperIsServer KeeperState = "server"
	KeeperElected  KeeperState = "elected"
	KeeperElecting KeeperState = "electing"
	KeeperAbsent   KeeperState = "none"
	KeeperUnknown  KeeperState = "unknown" // the client may not describe the queue's group
)

// Pace has those figures of stream.QueueMetrics that the tools need beyond a queue's description.
type Pace struct {
	OldestReady time.Duration
	Accepted    int64
	// Lagging says why the keeper has not seen all records, so that the figures are too low. It is "" otherwise.
	Lagging string
}

// KnownMetrics limits stream.Metrics.Families to what a cluster's client knows. Names have no prefix.
type KnownMetrics struct {
	// Client has those that an engine reports without a label.
	Client []string
	// Queues has an entry for each queue that the client does not run itself.
	Queues map[string][]string
}

type lookingKey struct{}

// OnlyLooking returns a context whose reading calls do not make the client the keeper of a queue on Kafka. If the queue has no
// keeper, the client answers them from a copy of its own. Like the values of wrappers.go, it has to pass through a user's wrapper.
func OnlyLooking(ctx context.Context) context.Context {
	return context.WithValue(ctx, lookingKey{}, true)
}

// IsOnlyLooking reports whether ctx comes from OnlyLooking.
func IsOnlyLooking(ctx context.Context) bool { return ctx.Value(lookingKey{}) != nil }
