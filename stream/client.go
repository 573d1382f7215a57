package stream

import (
	"context"
	"fmt"
	"iter"
	"regexp"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Client is the interface that an *Engine in this process and a connection to a cluster have in common. A few guarantees are
// weaker, stronger or different on a cluster: see [the differences on a cluster]. There a queue either has a keeper, and all the features
// of an engine's queue, or is one of Kafka's share groups; see cluster.Options.FullQueues.
//
// In all calls of a client and of the values that it returns, a nil context counts as context.Background.
//
// [the differences on a cluster]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/cluster-differences.md
type Client interface {
	// NewProducer returns a producer. It fences an older producer with the same Name or TransactionalID.
	NewProducer(ctx context.Context, c ProducerConfig) (Producer, error)
	// NewConsumer returns a consumer. Consumers with the same Group share the partitions of what they subscribe to.
	// A cluster refuses Visibility Durable (ErrUnsupported), and a SessionTimeout outside its range (ErrInvalidConfig).
	NewConsumer(ctx context.Context, c ConsumerConfig) (Consumer, error)
	// NewQueue returns a queue. Queues with the same Group share the records of their topics, record by record. For a share group, a cluster
	// returns ErrUnsupported if it has none, and ErrInvalidConfig for settings beyond their limits.
	NewQueue(ctx context.Context, c QueueConfig) (Queue, error)
	// Process runs an exactly-once consume-transform-produce loop; see Engine.Process.
	Process(ctx context.Context, c ProcessConfig, fn func(ctx context.Context, tx Txn, rs []Record) error) error
	// Admin returns the interface that manages topics and groups.
	Admin() Admin
	// Metrics returns a snapshot; see Engine.Metrics. On a cluster it covers this client's producers, queues and processors, and
	// waits up to 2 s for the queues' backlogs.
	Metrics() Metrics
	// Close closes the client; see Engine.Close.
	Close() error
}

// Sender sends records. Producer and Txn implement it.
type Sender interface {
	// Produce sends a record and calls callback, which may be nil, once with the outcome. It neither keeps nor changes r after it
	// returns. Without a callback, a failure is returned by Producer.Flush or Close, or in a transaction by Commit. The first such
	// failure since the last Flush is also logged.
	//
	// ctx limits only the call's own wait. If the call does not have to wait, it accepts the record even if ctx has ended, and the end
	// of ctx never cancels a record that has been accepted.
	//
	// Produce can block in these cases:
	//
	//   - It waits for buffer memory, up to ProducerConfig.MaxBlock or until ctx ends.
	//   - If an open queue cannot keep up with the records that have a JobID or NotBefore, each such record waits up to 100 ms
	//     for that queue, unless MaxBlock is shorter.
	//   - It waits while the topic or its queue is full, until ctx ends; see ProducerConfig.FailWhenFull.
	//   - The call that fills a batch may write the batch to the disk, and syncs first if the segment is full.
	//   - On a cluster, a topic's first record waits for metadata, for up to a second after ctx has ended.
	//
	// Callbacks run one at a time per producer, in offset order within a partition, on an unspecified goroutine. A callback that
	// blocks delays the later callbacks, whose records keep their buffer memory meanwhile. In a callback, Flush and Txn.Commit
	// return ErrUnsupported, Close does not wait for callbacks, and a record that finds no memory fails with ErrBufferFull
	// instead of blocking. A panic in a callback is recovered and logged.
	Produce(ctx context.Context, r *Record, callback func(Receipt, error))
	// ProduceSync sends a record and waits until it is as durable as its Acks requires. If the error matches
	// ErrOutcomeUnknown, the record may be in the log. After any other error it is not.
	ProduceSync(ctx context.Context, r *Record) (Receipt, error)
	// ProduceAll sends records and waits for all of them. It returns one result per record, in order, overwriting out and
	// growing it if necessary. The error is the first error among the results.
	ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error)
}

// Producer sends records. It is safe for concurrent use. Producers are idempotent: a retry never writes a batch twice.
type Producer interface {
	Sender
	// Flush returns after the callbacks of all earlier records have run.
	//
	// If records of Produce without a callback have failed, Flush or Close returns the first failure, once. Records of a transaction,
	// and those with AcksNone, do not count.
	Flush(ctx context.Context) error
	// LastSequence returns the Sequence of the last record written to a partition under this producer's name, or 0. It
	// survives restarts and crashes. A producer without a name returns ErrUnsupported.
	//
	// When a record with a Sequence fails, later records in its partition fail with the same error, so that the first can be
	// resent without being mistaken for a duplicate. To unblock them, resend the failed records in order or call LastSequence. A
	// record that can never be written (ErrRecordTooLarge, ErrInvalidRecord) blocks nothing.
	LastSequence(ctx context.Context, tp TopicPartition) (int64, error)
	// Begin opens a transaction. A producer has at most one at a time. Nothing is written before its first record or
	// offsets. Errors: ErrInvalidTxnState if one is still open or the producer has no TransactionalID; ErrClosed.
	Begin(ctx context.Context) (Txn, error)
	// Metrics returns a snapshot of the producer's counters.
	Metrics() ProducerMetrics
	// Close flushes and closes the producer. If ctx ends first, the remaining records fail with ErrClosed, and callbacks get one
	// more second. Callbacks that have not run by then run after Close has returned ErrClosed. Like Flush, it returns the first failure of
	// a record that had no callback. Close is idempotent.
	//
	// If ctx has already ended, as in a deferred Close after a signal, Close still gets 5 s. Such calls on the producers, consumers and
	// queues of one client share these 5 s, so that the program stops in time. The time grows back while no such call runs.
	Close(ctx context.Context) error
}

// Txn is an open transaction. It holds records in any number of partitions, and group offsets. ReadCommitted consumers
// see all of it or none. It is safe for concurrent use.
//
// If any record fails, or the group rejects the offsets, the transaction can only be aborted (NeedsAbort). ErrFenced means that
// another producer has taken over the TransactionalID, and this producer is unusable.
type Txn interface {
	Sender
	// SendOffsets adds a group's offsets to the transaction (sendOffsetsToTransaction). g comes from Consumer.Group, and
	// the offsets are those of the next records to read. No member of the group starts reading these partitions until the
	// transaction ends. Errors: ErrTxnAborted with ErrUnknownMember, ErrIllegalGeneration or ErrRebalance;
	// ErrOffsetOutOfRange.
	SendOffsets(ctx context.Context, g GroupMetadata, o Offsets) error
	// Commit waits for all records and commits the transaction. If it returns nil, everything is durable, and
	// later calls return ErrTxnDone. An error leaves the transaction open. After ErrTxnAborted, call Abort. After a
	// retriable error (IsRetriable), a context error or ErrOutcomeUnknown, call Commit again; that also resolves an
	// unknown outcome.
	//
	// A ReadCommitted consumer gets a record only when all transactions that began before it in its partition have ended (the
	// last stable offset). Commit does not wait for other producers' transactions, so its records may not be visible yet when it
	// returns.
	//
	// A commit costs one sync, which concurrent transactions share, and one more for each partition that got over 64 KiB. It
	// writes a marker into each partition of the transaction. A marker takes an offset, but is never delivered. If a partition
	// fails before the commit is decided, the error is ErrTxnAborted. If the partition fails later, its records become visible
	// when it is online again.
	Commit(ctx context.Context) error
	// Abort discards the transaction. Records that have not been appended fail with ErrTxnAborted. An error leaves the
	// transaction open until Abort succeeds or TransactionTimeout passes. The exception is ErrInvalidTxnState. It means that an earlier
	// Commit with an unknown outcome succeeded, so the transaction has ended.
	Abort(ctx context.Context) error
}

// Consumer reads records, in order within each partition.
//
// Automatic commits cover the records that are finished. A record from Records or Batches is finished when its loop body has
// ended. A record from Poll is finished when the next poll begins, even one whose context has ended.
//
// A rebalance takes a partition from a member at once if the member is waiting for records, or is running a loop body for records
// of other partitions. Otherwise the rebalance waits for the end of the loop body, or for the next Poll. So if records take long
// to handle, use Records, or Process with a small MaxRecords. The first member of a group owns all partitions, and if it uses
// Poll, the other members get none until it polls again.
//
// Some members keep all their partitions until the loop body ends: one with a Listener or Interceptors, one that uses ManualCommit outside
// Process, and one whose loop body calls Assignment. If the body calls Position or seeks in a partition, the member keeps that partition
// until the next poll.
type Consumer interface {
	// Poll returns up to max records. It blocks until a record is available, ConsumerConfig.MaxWait passes (no records
	// and no error), or ctx ends (its error). A failed Poll moves no position. max below 1 means 500 (max.poll.records),
	// and max is capped at 10000.
	// If a cluster does not respond, Poll can outlast MaxWait and return ErrTimeout.
	Poll(ctx context.Context, max int) ([]Record, error)
	// PollInto is like Poll, but stores up to len(dst) records in dst and returns their number.
	PollInto(ctx context.Context, dst []Record) (int, error)
	// Records yields records until ctx ends, the consumer is closed, or it has no subscription. It then yields the error that says so, and
	// ends. After any other error, the loop continues. Records that were fetched but not yielded when the loop is left are delivered again
	// by the next call.
	Records(ctx context.Context) iter.Seq2[Record, error]
	// Batches yields slices of up to max records; max below 1 means 500. A slice has the records that are available, plus those
	// that arrive within wait. With Borrow, Batches does not wait for more records. Otherwise it behaves like Records: a slice
	// counts as unfinished while its loop body runs.
	Batches(ctx context.Context, max int, wait time.Duration) iter.Seq2[[]Record, error]
	// Commit commits the records that Poll has returned or Records has yielded, including the one in the loop body. It
	// returns when the commit is durable, which requires the log to be durable up to those offsets.
	//
	// All commit methods share these errors. ErrUnknownMember, ErrIllegalGeneration and ErrRebalance mean that the group
	// has moved on without this consumer, and ErrNotAssigned that it no longer owns a partition. Keep polling in those
	// cases: the next owner resumes from the last commit. ErrFenced means that another consumer has its InstanceID.
	// Others: ErrOffsetOutOfRange, ErrUnknownTopic, ErrOutcomeUnknown and storage errors.
	Commit(ctx context.Context) error
	// CommitRecords commits, for each partition, the offset after the highest of these records.
	CommitRecords(ctx context.Context, rs ...Record) error
	// CommitOffsets commits these positions, which may lie anywhere in the log.
	CommitOffsets(ctx context.Context, o Offsets) error
	// CommitAsync commits without waiting. A nil o means the offsets that Commit would use. The commit never overtakes an earlier
	// commit, and later commits wait for it. done, which may be nil, receives the outcome, in call order, on an unspecified
	// goroutine. done may call CommitAsync; methods that wait for commits, including Close, return ErrUnsupported there.
	CommitAsync(o Offsets, done func(Offsets, error))
	// Subscribe reads the partitions of these topics, including partitions added later. In a group it reads those that
	// the group assigns to it. It replaces an earlier subscription or assignment.
	Subscribe(topics ...string) error
	// SubscribeRegexp reads all topics whose whole name matches, including topics created later.
	SubscribeRegexp(re *regexp.Regexp) error
	// Assign reads these partitions. It replaces an earlier subscription or assignment; partitions that stay keep their
	// position.
	Assign(tps ...TopicPartition) error
	// Unsubscribe clears the subscription or assignment.
	Unsubscribe() error
	// Seek sets the position of an assigned partition. The offset need not exist; the reset policy applies at the next
	// poll. For a position that you have stored, use SeekToBookmark.
	Seek(tp TopicPartition, offset int64) error
	// Bookmark returns the position after a record that this consumer has just delivered, for you to store. It is up to 64 characters,
	// which are safe in a URL or an HTTP header, and every later release reads it.
	Bookmark(r Record) string
	// SeekToBookmark moves an assigned partition to a result of Bookmark. If the partition has lost that record, as after a restore, or
	// if its topic was created again, it returns a *LostError and does not move. A record that retention or compaction has removed is not
	// lost. The bookmark may also be an offset in decimal, which is not checked, or "" for offset 0.
	//
	// Once a partition has had either call, a later loss pauses it, and a poll returns a *LostError.
	//
	// Errors: also ErrNotAssigned; ErrInvalidConfig for any other text.
	SeekToBookmark(ctx context.Context, tp TopicPartition, bookmark string) error
	// SeekToTime moves each partition to its first record at or after t, or to its end if there is no such record. Without tps it
	// moves all assigned partitions.
	SeekToTime(ctx context.Context, t time.Time, tps ...TopicPartition) error
	// SeekToStart moves each partition to its log start. Without tps it moves all assigned partitions.
	SeekToStart(tps ...TopicPartition) error
	// SeekToEnd moves each partition to its log end. Without tps it moves all assigned partitions. With ReadCommitted, that end lies before
	// all open transactions. As on Kafka, it may be inside one that has overlapped them, and has committed.
	SeekToEnd(tps ...TopicPartition) error
	// Position returns the offset of the next record that Poll will return from an assigned partition.
	Position(tp TopicPartition) (int64, error)
	// Committed returns the group's committed offsets; a partition without one is absent. Without tps it covers all assigned
	// partitions.
	Committed(ctx context.Context, tps ...TopicPartition) (Offsets, error)
	// Lag returns, per partition, how many records visible to this consumer are still undelivered, and the age of the
	// first. Without tps it covers all assigned partitions. Where compaction has left gaps it scans every batch.
	Lag(ctx context.Context, tps ...TopicPartition) (map[TopicPartition]Lag, error)
	// Assignment returns the assigned partitions, sorted by topic and number.
	Assignment() []TopicPartition
	// Group returns the consumer's identity in its group. The generation is -1 while it is not a member.
	Group() GroupMetadata
	// Pause keeps polls from returning records of these partitions; their positions do not change. It ignores partitions that are
	// not assigned.
	Pause(tps ...TopicPartition)
	// Resume undoes Pause. It also resumes a partition that was paused by a PartitionError.
	Resume(tps ...TopicPartition)
	// Paused returns the paused partitions, sorted by topic and number.
	Paused() []TopicPartition
	// Close commits the finished records, unless ManualCommit is set, and leaves the group. It is idempotent. A running poll returns
	// ErrClosed.
	//
	// The records of the last Poll are not finished, so they are delivered again, and Close logs a warning. If you have handled them,
	// call Commit first. The same holds for Client.Close, and for the partitions that Subscribe, Unsubscribe or Assign take away. If you
	// leave a loop over Records or Batches by break, return or a panic, Close does not commit the record or slice that the loop body
	// had.
	//
	// If ctx has already ended, Close still gets up to 5 s; see Producer.Close.
	Close(ctx context.Context) error
}

// Admin manages topics, groups and transactions. It is safe for concurrent use.
type Admin interface {
	// CreateTopic creates a topic, durably. Errors: ErrTopicExists, ErrInvalidTopic, ErrInvalidConfig,
	// ErrInvalidPartitions.
	// On a cluster, names that differ only in '.' and '_' collide: ErrInvalidTopic.
	CreateTopic(ctx context.Context, name string, c TopicConfig) error
	// EnsureTopic creates a topic, or changes an existing topic to match c, durably and atomically. It adds missing partitions,
	// and changes only the settings that c names, so a zero field changes nothing. Since CleanupDelete is the zero value, set
	// cleanup.policy in c.Config to return to that policy. Keys may move to added partitions.
	//
	// Errors: ErrInvalidPartitions if the topic has more than c.Partitions; ErrTopicExists if another topic's name
	// differs only in case; ErrInvalidTopic; ErrInvalidConfig; ErrReadOnly; ErrMetaFailed. Nothing has changed then,
	// unless the error matches ErrOutcomeUnknown. The call can be repeated.
	// On a cluster it is not atomic: a partial change returns ErrOutcomeUnknown.
	EnsureTopic(ctx context.Context, name string, c TopicConfig) (TopicChange, error)
	// DeleteTopic deletes a topic, with its records and all offsets that groups have committed in it. Readers and writers get
	// ErrUnknownTopic. Files that the engine did not write stay. A directory that cannot be removed is reported as
	// PartitionDeleting and retried; the name can be used again at once. Errors: ErrUnknownTopic; ErrOutcomeUnknown; ErrStorage
	// if the topic is deleted but its records may still be on the disk.
	DeleteTopic(ctx context.Context, name string) error
	// Topics describes the named topics. Without names it describes all topics, sorted by name.
	Topics(ctx context.Context, names ...string) ([]TopicInfo, error)
	// AddPartitions raises the number of partitions to total. Keys may move to other partitions.
	AddPartitions(ctx context.Context, topic string, total int) error
	// AlterTopic durably changes settings, given by their Kafka names, with immediate effect. The settings in unset return to
	// their defaults. If any settings are invalid, it reports them all and changes nothing.
	AlterTopic(ctx context.Context, topic string, set map[string]string, unset ...string) error
	// DeleteRecords durably moves the log start offsets to the given offsets. Earlier records can no longer be read, and
	// their space is freed segment by segment. -1 means the log end. An offset before the log start changes nothing; one
	// after the log end returns ErrOffsetOutOfRange. The call can be repeated after an error.
	// A cluster returns ErrUnsupported for a topic that is only compacted.
	DeleteRecords(ctx context.Context, before map[TopicPartition]int64) error
	// StartOffsets returns the log start offsets. Without tps it covers all partitions of all topics.
	StartOffsets(ctx context.Context, tps ...TopicPartition) (Offsets, error)
	// EndOffsets returns the log end offsets, which the next appended records will get. Without tps it covers all partitions.
	EndOffsets(ctx context.Context, tps ...TopicPartition) (Offsets, error)
	// OffsetsForTime returns, for each partition, the lowest offset of a record with a timestamp at or after t. A partition
	// without such a record is absent. Without tps it covers all partitions.
	OffsetsForTime(ctx context.Context, t time.Time, tps ...TopicPartition) (Offsets, error)
	// Groups describes consumer groups and queues. Without names it lists, sorted by name, all queues and all groups
	// that have offsets or have ever had members. Errors: ErrUnknownGroup.
	Groups(ctx context.Context, names ...string) ([]GroupInfo, error)
	// DeleteGroup removes a group without members, and its offsets, durably. Errors: ErrUnknownGroup, ErrGroupNotEmpty.
	// It also removes a queue that is not open, with the state of all its records.
	//
	// If a worker in another process holds a job but is not connected, the call waits until the worker is back or its
	// lease has ended. SetOffsets, ResetOffsets and DeleteOffsets wait in the same way. On Kafka, those three calls wait, but
	// DeleteGroup does not.
	DeleteGroup(ctx context.Context, group string) error
	// SetOffsets sets the committed offsets of a group without members, durably and atomically. They may move backwards.
	// Errors: ErrGroupNotEmpty, ErrOffsetOutOfRange.
	// On a cluster it is not atomic: repeat it after an error.
	//
	// It also sets the position of a queue that is not open. In each partition of o, all jobs before the offset count
	// as finished, even scheduled and dead ones. All later records become new jobs, even if they have run before.
	SetOffsets(ctx context.Context, group string, o Offsets) error
	// ResetOffsets is like SetOffsets, but computes the offsets from to, and returns the new offsets. Without tps it covers the
	// partitions in which the group has offsets. A position outside the log is clamped to its start or end.
	//
	// So a consumer group is not moved in a partition in which it has never committed, such as one of a topic that was deleted and
	// created again, unless tps names it. The logger gets a warning with the partitions that have records and are left without an
	// offset.
	//
	// A cluster or a server forgets what a stopped group has subscribed to, so its client finds such partitions only in topics in
	// which the group has an offset. It also warns of a reset that moves nothing.
	ResetOffsets(ctx context.Context, group string, to OffsetSpec, tps ...TopicPartition) (Offsets, error)
	// DeleteOffsets removes committed offsets, durably. Errors: ErrUnknownGroup, ErrGroupSubscribed. For a queue, it
	// removes each topic that tps names from the queue, with all its jobs, unless an open Queue value reads that topic.
	DeleteOffsets(ctx context.Context, group string, tps ...TopicPartition) error
	// Explain returns a sentence for each partition of a group that says why its records are or are not being delivered, with the
	// relevant figure. A partition that several consumers read has one entry for each consumer. The sentence also mentions:
	//
	//   - a member's removal for exceeding MaxPollInterval, until the member has polled or closed and the group has committed its
	//     records;
	//   - with TopicConfig.DeleteFinished, the queues and groups that keep records on the disk;
	//   - that the queue or the partition is full, and which group keeps the partition so;
	//   - for a processor of package state that runs with this client, what it is stuck on or what holds it back;
	//   - that the disk is stalled. If the stall keeps Explain from finding out more, it returns one entry, with the partition -1 of no
	//     topic.
	Explain(ctx context.Context, group string) ([]Explanation, error)
	// Transactions describes the known transactional ids, sorted. A read-only engine returns ErrLocked if another engine
	// has the directory open.
	Transactions(ctx context.Context) ([]TxnInfo, error)
	// Producers describes the producers in each partition's state, sorted by id. Without tps it covers all readable
	// partitions.
	Producers(ctx context.Context, tps ...TopicPartition) ([]ProducerInfo, error)
	// AbortTransaction aborts, in all its partitions, the transaction that a producer has open in tp. To the producer it
	// looks like a transaction timeout. ReadCommitted consumers that it blocked continue. Errors: ErrNoTxn;
	// ErrInvalidTxnState if its outcome is already decided.
	//
	// On Kafka it also ends a hanging transaction: one that is open in tp, but not at its coordinator. Doing so fences the
	// producer, and requires the same permissions as the producer has. If no coordinator knows the producer, the call requires
	// the permission Alter on the cluster, and returns ErrUnsupported unless the client has Describe on all transactional ids.
	AbortTransaction(ctx context.Context, tp TopicPartition, producerID int64) error
	// Health returns the last known state of partitions, without opening or reading them. Without tps it lists all
	// partitions, with those in PartitionDeleting last, so a name appears twice if its topic was created again. A
	// partition given in tps has one entry: the live topic's, if there is one.
	//
	// While an engine's metadata store has failed, the list of all partitions has an entry for the store, after the live
	// partitions. The entry has the topic "", the partition -1, the state PartitionFailed, and an Err that matches ErrMetaFailed.
	// It disappears when the engine has reopened the store. An engine without partitions shows PartitionStalled in such an entry.
	Health(ctx context.Context, tps ...TopicPartition) ([]PartitionHealth, error)
}

// PartitionState says which operations a partition supports now. It is an int32 with one method:
//
//	func (s PartitionState) String() string // "ok", "disk full", "damaged", "failed", "deleting" or "stalled"
type PartitionState = kafka.PartitionState

const (
	// PartitionOK accepts appends and reads.
	PartitionOK = kafka.PartitionOK
	// PartitionDiskFull refused its last append with ErrDiskFull. Reads, commits and deletions still work. Appends
	// succeed again as soon as there is space.
	PartitionDiskFull = kafka.PartitionDiskFull
	// PartitionDamaged has lost or damaged records. Reading them returns ErrCorrupt, with a CorruptError that gives their
	// offsets. Other records are readable. Appends work unless the end of the log is lost; then they return ErrCorrupt
	// too.
	PartitionDamaged = kafka.PartitionDamaged
	// PartitionFailed was taken offline by a storage error. Appends return ErrPartitionFailed, as do reads and commits
	// beyond the durable end. The engine reopens and recovers the partition when the disk works again. Records
	// acknowledged as synced survive; the unsynced tail may be lost.
	PartitionFailed = kafka.PartitionFailed
	// PartitionDeleting belongs to a deleted topic, and its directory could not be removed yet. The engine retries at
	// least every 10 s and at each Open. When it succeeds, Events.PartitionState reports PartitionOK, unless a new
	// partition of that name is in another state.
	PartitionDeleting = kafka.PartitionDeleting
	// PartitionStalled takes the place of PartitionOK while operations wait for the disk, and it has made no progress for 5 s. Calls that
	// need the disk wait, and nothing is lost. Events.PartitionState does not report it.
	PartitionStalled = kafka.PartitionStalled
)

// PartitionHealth is the state of a partition, or of the metadata store if Topic is "".
type PartitionHealth struct {
	TopicPartition
	State PartitionState
	Err   error // the cause; nil with PartitionOK
}

// TopicInfo describes a topic.
type TopicInfo struct {
	Name       string
	ID         [16]byte // changes if the topic is deleted and created again
	Partitions int
	Config     map[string]string // settings that differ from the defaults, by Kafka's names
}

// GroupInfo describes a consumer group at one moment.
type GroupInfo struct {
	Group string
	// State is Empty, Stable, PreparingRebalance (members have partitions to give up) or CompletingRebalance (members
	// have partitions to take). In both of the latter, the other partitions are being read.
	State      string
	Assignor   string // "" without a generation
	Generation int32  // Kafka's group epoch
	Leader     string // member id; the oldest member, unless all members use Kafka's classic protocol
	Members    []MemberInfo
	Offsets    Offsets
	// Lag is the distance from the committed offset, or the log start if there is none, to the log end. It covers
	// partitions that are assigned or have an offset, and omits unreadable ones. Aborted records do not count. Once all members
	// have left, it also covers the other partitions with records in the group's topics, unless the group's consumers only use Assign.
	// On a cluster, a group that no member has joined yet counts as such a group.
	Lag map[TopicPartition]Lag
	// Queue is set if the name belongs to a queue. State is then Stable while the queue is open, and there are no Members. All
	// records below Offsets are finished, and Lag counts those that are neither finished nor dead.
	Queue *QueueInfo
}

// MemberInfo describes a member of a group.
type MemberInfo struct {
	MemberID, InstanceID, ClientID, Host string
	Assignment                           []TopicPartition
}

// TxnInfo describes a transactional id.
type TxnInfo struct {
	TransactionalID string
	// State is Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit or CompleteAbort. The Prepare states last
	// while markers are being written to the partitions.
	State         string
	ProducerID    int64
	ProducerEpoch int16
	Timeout       time.Duration
	Started       time.Time        // when the open or prepared transaction began; zero if there is none
	Partitions    []TopicPartition // the partitions of that transaction
}

// ProducerInfo describes a producer that wrote to a partition.
type ProducerInfo struct {
	TopicPartition
	ProducerID       int64
	Epoch            int16
	LastSequence     int32     // the sequence of its last record; -1 if it has written none in this epoch
	LastTimestamp    time.Time // the time of its last batch or marker; zero if it is not known
	CoordinatorEpoch int32     // the coordinator epoch of its last marker; -1 if there is no marker
	TxnStart         int64     // the first offset of its open transaction; -1 if none is open
}

func (i ProducerInfo) String() string {
	open := ""
	if i.TxnStart >= 0 {
		open = fmt.Sprintf(", transaction open from offset %d", i.TxnStart)
	}
	return fmt.Sprintf("%s: producer %d epoch %d%s", i.TopicPartition, i.ProducerID, i.Epoch, open)
}

// Explanation says why records of a partition are or are not being delivered.
type Explanation struct {
	TopicPartition
	Member string // the partition's owner, or ""
	Text   string
}

func (x Explanation) String() string {
	if x.Topic == "" { // see Admin.Explain
		return x.Text
	}
	return x.TopicPartition.String() + ": " + x.Text
}
