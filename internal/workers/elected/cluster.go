package elected

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// Cluster is the access to Kafka that package stream/cluster provides for this package. Its calls retry their requests for
// Options.Timeout.
type Cluster interface {
	// Admin returns an Admin that knows nothing of queues with a keeper.
	Admin() stream.Admin
	NewProducer(ctx context.Context, c stream.ProducerConfig) (stream.Producer, error)
	// NewFetcher returns a fetcher that calls onProgress repeatedly, on any goroutine, while a response arrives slowly.
	NewFetcher(onProgress func()) (Fetcher, error)
	NewMember(group string, sessionTimeout time.Duration) (Member, error)

	// Topics returns those of the topics that exist. With nil it returns all that the client may see.
	Topics(ctx context.Context, names []string) (map[string]Topic, error)
	// CreateTopic creates one of a queue's own topics unless it exists; see owntopic.Cluster.
	CreateTopic(ctx context.Context, name string, partitions int, settings map[string]string) error
	// IsDeleted reports whether all brokers agree that no topic has this name and id. The zero id stands for any.
	IsDeleted(ctx context.Context, name string, id meta.TopicID) bool
	// Settings returns the settings that are in effect for a topic.
	Settings(ctx context.Context, topic string) (map[string]string, error)
	// CheckRights returns keeper.ErrAccessDenied if the cluster says that the client lacks one of these rights on a topic.
	CheckRights(ctx context.Context, byTopic map[string][]string) error
	// CheckGroup returns keeper.ErrAccessDenied if the client may not join a group.
	CheckGroup(ctx context.Context, name string) error
	// LacksDeleteRecords reports whether the cluster says that it does not support the request DeleteRecords.
	LacksDeleteRecords(ctx context.Context) bool
	// Ends returns the ends of logs as readers see them.
	Ends(ctx context.Context, isolation stream.Isolation, tps ...stream.TopicPartition) (stream.Offsets, error)
	// HangingTxns returns the transactions that are open in the partitions, but not at their coordinators.
	HangingTxns(ctx context.Context, tps ...stream.TopicPartition) ([]HangingTxn, error)
	// Group describes a group. It returns the zero value if there is no group of this name.
	Group(ctx context.Context, name string) (Group, error)
	// QueueGroups returns the names of the groups that elect a keeper, as far as the cluster shows them to this client.
	QueueGroups(ctx context.Context) ([]string, error)
	// CheckAllGroups returns keeper.ErrAccessDenied unless the client may describe all groups.
	CheckAllGroups(ctx context.Context) error
	// GroupPositions returns, for each of the partitions that a consumer group or a share group reads, the lowest offset that such a
	// group still needs. The partitions are all those of one topic.
	GroupPositions(ctx context.Context, tps []stream.TopicPartition) (map[stream.TopicPartition]int64, error)
}

// Topic describes a topic.
type Topic struct {
	ID              meta.TopicID
	Leaders, Epochs []int32 // by partition; -1: none
}

// HangingTxn describes a transaction in one partition.
type HangingTxn struct {
	stream.ProducerInfo
	TransactionalID string // "": no coordinator knows the producer
}

// Group describes a group.
type Group struct {
	IsShareGroup bool
	Members      int
	Offers       [][]byte // of the members; each is empty during a rebalance
	Offsets      stream.Offsets
	// Metadata holds the metadata of each offset, including offsets of -1, which Offsets leaves out.
	Metadata map[stream.TopicPartition]string
}

// Fetcher has its own connection to each broker, on which it runs one call at a time.
type Fetcher interface {
	// Fetch sends one request, which waits for records, and sets the results in the cursors.
	Fetch(ctx context.Context, leader int32, isolation stream.Isolation, wait time.Duration, cursors ...*Cursor)
	Close()
}

// Cursor is a position in a partition.
type Cursor struct {
	stream.TopicPartition
	TopicID     meta.TopicID
	LeaderEpoch int32
	Offset      int64
	Epoch       int32 // of the batch before Offset, or -1
	IsVerified  bool  // this leader is known to have that batch

	Records []stream.Record
	// TxnProducers has mirror.Record.TxnProducer for each of the records.
	TxnProducers []int64
	Err          error
	// LogEnd is the high watermark of the last fetch. It lies beyond Offset if an open transaction holds records back.
	LogEnd int64
	// LostFrom is set, with an error, if the log has lost its records from there on, and Offset was among them.
	LostFrom *int64
}

// Member is a member of a group of Kafka's classic protocol. It is not safe for concurrent use.
type Member interface {
	// Join takes part in a rebalance. The group's leader calls choose with the offers of all members, which returns an index.
	Join(ctx context.Context, offer []byte, choose func(offers [][]byte) int) (isChosen bool, err error)
	// Heartbeat returns an error if the member has to join again.
	Heartbeat(ctx context.Context) error
	Commit(ctx context.Context, offsets stream.Offsets) error
	// Close tries to leave the group until ctx ends.
	Close(ctx context.Context)
}

// LinkProducer is a producer that knows what its link carries.
type LinkProducer interface {
	// LinkBytes is that of statelog.Log, for any partition.
	LinkBytes(ctx context.Context, tp stream.TopicPartition, wanted int) int
}
