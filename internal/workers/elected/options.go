package elected

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// Options has the fields of cluster.Options that concern queues with a keeper, with their defaults.
type Options struct {
	Cluster        Cluster
	ClientID       string
	CacheDir       string
	TopicDefaults  map[string]string
	Timeout        time.Duration
	HasOwnTimeout  bool // the program has set Timeout, so a slow link does not extend it
	MetadataMaxAge time.Duration
	Logger         *slog.Logger
	Tuning
}

// Tuning is for tests.
type Tuning struct {
	FS           vfs.FS           // of the cache; default: the disk
	WallClock    func() time.Time // of the keeper
	Slowdown     int              // multiplies the intervals below, and those of keeper.NewFedServer; up to 180
	RewriteBytes int64            // see statelog.NewWriter
	KeepsQueues  bool             // the client gives no queue to one that has fewer
	Version      int16            // replaces keeper.Version in handshakes and elections
	// DeletionInterval replaces the minute before a term first deletes old records, and the hour between later attempts.
	DeletionInterval time.Duration
	// MinGroupRetention replaces the 23 hours within which a hidden queue whose group is gone counts as deleted.
	MinGroupRetention time.Duration
	// WrapCluster returns the Cluster to use in place of Options.Cluster.
	WrapCluster func(Cluster) Cluster
	// OnNew is called with the client's Queues, whose Open gives a queue a keeper without a worker.
	OnNew func(*Queues)
	// OnTerm is called when the client has become a keeper, before the queue is loaded.
	OnTerm func(queue string, keeper *stream.Engine)
}

// The intervals of an idle queue.
const (
	heartbeatInterval = time.Second
	sessionTimeout    = 10 * time.Second
	fetchWait         = 5 * time.Second
	pingInterval      = 2 * time.Second
	// maxSilence is how long either end of a connection waits for a sign of life.
	maxSilence          = 8 * time.Second
	maintenanceInterval = time.Minute
)

const defaultRewriteBytes = 16 << 20

func (t Tuning) slowed(d time.Duration) time.Duration { return d * time.Duration(max(t.Slowdown, 1)) }

func (t Tuning) version() int16 { return cmp.Or(t.Version, keeper.Version) }

// Apply installs the tuning in a *cluster.Options. The client then treats any server as Kafka, even a Runnel server.
func (t Tuning) Apply(options hidden.Holder[*Tuning]) { *hidden.Of(options) = &t }

// retryBackoff is the delay before a failed request is retried. It starts short, because most failures only say that a leader has moved.
var retryBackoff = kafka.Backoff{First: 5 * time.Millisecond, Longest: time.Second}
