// Package sabotage breaks Runnel's guarantees on purpose, one at a time, to show that the tests notice. It does so only in
// binaries built with the tag sabotage, and breaks only the guarantee that the environment variable RUNNEL_SABOTAGE names. In all
// other binaries On is the constant false, and the code that it guards is not compiled.
//
// TestSabotage in tests/crash lists and runs the test and seed that catch each switch.
package sabotage

// Switch names a guarantee that is broken.
type Switch string

const (
	// NoSync acknowledges as synced what no sync has covered.
	NoSync Switch = "no-sync-before-ack"
	// SyncBeforeWrite treats as durable what was written while the sync was running.
	SyncBeforeWrite Switch = "sync-before-write"
	// VisibleBeforeSync shows readers a record whose producer still waits for its sync.
	VisibleBeforeSync Switch = "visible-before-sync"
	// NoDirSync acknowledges records in a segment whose name is not durable.
	NoDirSync Switch = "no-dir-sync-after-roll"
	// KeepTail leaves the torn tail in place in recovery.
	KeepTail Switch = "tail-not-cleared"
	// IgnoreCRC accepts every batch in recovery whose lengths fit.
	IgnoreCRC Switch = "recovery-ignores-crc"
	// TrustProducers uses the newest producer snapshot as the state at the log's end, whatever happened after the snapshot.
	TrustProducers Switch = "producer-state-trusted"
	// RetrySync tries a sync that has failed once more, and trusts the second result.
	RetrySync Switch = "failed-sync-retried"
	// Unmap closes a segment that is removed while it has readers.
	Unmap Switch = "unmap-under-readers"
	// SwapNoSync swaps in a compacted segment that is not durable.
	SwapNoSync Switch = "swap-without-sync"
	// DirSyncFirst syncs the directory before a compacted segment gets its name, and not after it.
	DirSyncFirst Switch = "dir-sync-before-rename"
	// AnyGeneration accepts commits and heartbeats from members of every generation.
	AnyGeneration Switch = "generation-not-checked"
	// CommitAhead commits offsets that the log does not hold durably.
	CommitAhead Switch = "commit-ahead-of-durable"
	// MarkerFirst writes a transaction's markers to the logs before its end is decided.
	MarkerFirst Switch = "marker-before-decision"
	// DecisionNoSync decides how a transaction ends without waiting for the disk.
	DecisionNoSync Switch = "decision-without-sync"
	// AttemptLate hands a queue's record to its handler before the attempt is stored.
	AttemptLate Switch = "attempt-stored-after-handler"
	// AcceptAhead lets a queue deliver and accept records that the log does not hold durably.
	AcceptAhead Switch = "accept-ahead-of-durable"
	// TickTwice numbers a recurring job by the time at which it is sent, so a restart enqueues its tick again.
	TickTwice Switch = "tick-enqueued-twice"
	// JobLost forgets a job that is due later.
	JobLost Switch = "scheduled-job-forgotten"
	// JobEarly starts a job before it is due.
	JobEarly Switch = "job-starts-early"
	// KeyOverLimit gives each key one slot too many.
	KeyOverLimit Switch = "key-over-its-limit"
	// KeyOutOfOrder passes on the slot of a job that waits for its retry.
	KeyOutOfOrder Switch = "retry-loses-its-slot"
	// IDForgotten does not remember the id of an accepted job.
	IDForgotten Switch = "accepted-id-forgotten"
	// CancelIgnored leaves a scheduled job as it is when it is cancelled.
	CancelIgnored Switch = "cancelled-job-stays"
	// VoucherLost commits the records of a Finish or a Save without its effect on the job.
	VoucherLost Switch = "records-without-voucher"
	// NoteNotSynced lets Save return before its note is durable.
	NoteNotSynced Switch = "note-not-synced"
	// SignalMissed lets a job suspend although a signal has come while it was running.
	SignalMissed Switch = "signal-during-attempt-missed"
	// ChildUnreported does not tell a parent of a child that has died.
	ChildUnreported Switch = "dead-child-unreported"
	// ReplaceDropped drops a record that would replace a job in work.
	ReplaceDropped Switch = "replacement-dropped"
	// FailureForgotten lets Try run a step again that has failed for good.
	FailureForgotten Switch = "failed-step-runs-again"
	// TicketUnchecked gives a ticket the job that has its place.
	TicketUnchecked Switch = "ticket-names-a-place"
	// OldVersionWins brings back the first dead job of an id, and not the last.
	OldVersionWins Switch = "first-dead-version-revived"
	// ChildStaysDead hides from a revived parent what has become of its dead children.
	ChildStaysDead Switch = "revived-child-unseen"
	// MailNotPassedOn drops the unread messages of a job that has a next round.
	MailNotPassedOn Switch = "mail-dropped-at-next-round"
	// OrphanSpared leaves out of a tree what an ended child has left running.
	OrphanSpared Switch = "orphan-outlives-its-tree"
	// DeadUndoPassed continues with the next undo after an undo has died.
	DeadUndoPassed Switch = "dead-undo-passed"
	// UndoNotHandedOver drops the undos of a child that succeeds.
	UndoNotHandedOver Switch = "undo-of-child-dropped"
	// UndoOvertaken starts the next job of an id while the last is being undone.
	UndoOvertaken Switch = "replacement-before-undo"
	// SecretKept leaves the values in the timeline of a finished job, though its queue has not asked for that.
	SecretKept Switch = "timeline-keeps-values"
	// TokenReused gives a step that a rewind has dropped its old token.
	TokenReused Switch = "rewind-keeps-token"
	// WaitCutsSteps lets a suspension return its error while steps run on other goroutines.
	WaitCutsSteps Switch = "wait-cuts-running-steps"
	// CancelCutsStep ends the context of a step at a cancel, though it should run to its end.
	CancelCutsStep Switch = "run-to-end-ignored"
	// DisplacedNotUndone drops the undos of a dead job that RunNow finishes because a later job has had its id.
	DisplacedNotUndone Switch = "displaced-job-not-undone"
	// OrphanNotUndone drops the undos of a child that succeeds after its parent has been cancelled or replaced.
	OrphanNotUndone Switch = "late-child-not-undone"
	// RoundDropsUndos lets a job that continues forget its undos.
	RoundDropsUndos Switch = "continue-drops-undos"
	// RoundIsNewJob makes Continue a Finish with a next round.
	RoundIsNewJob Switch = "continue-finishes-the-job"
	// JournalNoSync acknowledges a round of the journal that is only written.
	JournalNoSync Switch = "ack-before-journal-sync"
	// JournalFreedEarly overwrites a file of the journal before its targets are synced.
	JournalFreedEarly Switch = "journal-freed-before-segments"
	// ReplayAnyTopic writes the journal's records of a deleted topic into a new one of the same name.
	ReplayAnyTopic Switch = "replay-into-new-topic"
	// MetadataFirst lets a commit reach the disk without the staged records that it refers to.
	MetadataFirst Switch = "metadata-ahead-of-staged"
	// GCOpenJob removes the oldest open jobs of a partition together with the finished ones.
	GCOpenJob Switch = "gc-removes-open-job"
)

// All are the switches.
var All = []Switch{
	NoSync, SyncBeforeWrite, VisibleBeforeSync, NoDirSync, KeepTail, IgnoreCRC, TrustProducers, RetrySync, Unmap, SwapNoSync, DirSyncFirst,
	AnyGeneration, CommitAhead, MarkerFirst, DecisionNoSync, AttemptLate, AcceptAhead, JournalNoSync, JournalFreedEarly,
	ReplayAnyTopic, MetadataFirst, GCOpenJob, TickTwice, JobLost, JobEarly, KeyOverLimit, KeyOutOfOrder, IDForgotten,
	CancelIgnored, VoucherLost, NoteNotSynced, SignalMissed, ChildUnreported, ReplaceDropped,
	FailureForgotten, TicketUnchecked, OldVersionWins, ChildStaysDead,
	MailNotPassedOn, OrphanSpared, DeadUndoPassed, UndoNotHandedOver, UndoOvertaken, SecretKept, TokenReused,
	WaitCutsSteps, CancelCutsStep, DisplacedNotUndone, OrphanNotUndone, RoundDropsUndos, RoundIsNewJob,
	RemoteLateMetadata, RemoteAhead, RemoteNoFence, RemoteVoidClaim, RemoteCollectLive, RemoteCollectClaims, RemoteAckEarly,
	RemoteOpenUnfinished,
	OutputOutsideTxn, StaleCacheTrusted, ExpiryRereads, ScanMissesBatch, UpdateReturnsEarly, FailedCallKept, FailureSetAside,
	InputBlamed, ClockNotHeld, LongerWindowFirst, LateNotCopied, LookupNotAwaited, OwnerNotFenced, TombstonesPileUp,
	EraseSparesWindows,
	TimelessMovesClock, TiesByTopic, NoTimestampCounts, ImportNotAwaited, MaxDelayIgnored, PassiveMovesClock, PassiveStaysOwner,
	LocalHoursInUTC, TimerGraceIgnored, DrainSkipsRollUps,
}

// The switches of the remote copy.
const (
	// RemoteLateMetadata sends metadata of a later instant than the records.
	RemoteLateMetadata Switch = "remote-metadata-after-records"
	// RemoteAhead sends what the directory does not hold durably.
	RemoteAhead Switch = "remote-ahead-of-disk"
	// RemoteNoFence lets a writer continue when another writer has taken the name of its increment.
	RemoteNoFence Switch = "remote-taken-name-ignored"
	// RemoteVoidClaim accepts a claim whose name was free only because it had been collected.
	RemoteVoidClaim Switch = "remote-claim-not-checked"
	// RemoteCollectLive collects objects that the oldest base still names.
	RemoteCollectLive Switch = "remote-live-object-collected"
	// RemoteCollectClaims collects claims like other increments.
	RemoteCollectClaims Switch = "remote-claim-collected"
	// RemoteAckEarly sends acknowledgements before the store has their increment.
	RemoteAckEarly Switch = "remote-ack-before-store"
	// RemoteOpenUnfinished lets a directory be opened before its download is complete.
	RemoteOpenUnfinished Switch = "remote-restore-opens-unfinished"
)

// The switches of stream/state.
const (
	// OutputOutsideTxn sends a processor's output apart from the transaction of its state.
	OutputOutsideTxn Switch = "output-outside-transaction"
	// StaleCacheTrusted keeps a cache of another history, or one that has missed tombstones.
	StaleCacheTrusted Switch = "stale-cache-trusted"
	// ExpiryRereads reads the input from its start when the group has lost its offsets.
	ExpiryRereads Switch = "expired-offsets-reread"
	// ScanMissesBatch hides from a scan the keys of the batch that is being committed.
	ScanMissesBatch Switch = "scan-misses-sealed-batch"
	// UpdateReturnsEarly lets Update return before its commit.
	UpdateReturnsEarly Switch = "update-returns-before-commit"
	// FailedCallKept keeps the writes of a call that has failed.
	FailedCallKept Switch = "failed-call-not-undone"
	// FailureSetAside makes a dead letter at the first error of a handler.
	FailureSetAside Switch = "failure-becomes-dead-letter"
	// InputBlamed makes a dead letter of a record whose handler cannot decode the state.
	InputBlamed Switch = "input-blamed-for-state"
	// ClockNotHeld lets the clock pass a partition that is offline or behind an open transaction.
	ClockNotHeld Switch = "clock-passes-held-partition"
	// LongerWindowFirst closes the longer of two windows first.
	LongerWindowFirst Switch = "longer-window-first"
	// LateNotCopied drops a late record in silence.
	LateNotCopied Switch = "late-record-not-copied"
	// LookupNotAwaited handles a record before the lookups have caught up.
	LookupNotAwaited Switch = "lookup-not-awaited"
	// OwnerNotFenced gives each instance of a processor a transactional id of its own.
	OwnerNotFenced Switch = "last-owner-not-fenced"
	// TombstonesPileUp leaves the state topic at the defaults of a compacted topic.
	TombstonesPileUp Switch = "state-topic-keeps-tombstones"
	// EraseSparesWindows leaves the windows of an erased key.
	EraseSparesWindows Switch = "erase-spares-windows"
)

// The switches of a processor's time.
const (
	// TimelessMovesClock lets a tombstone or a zero time move the clock to the record's Timestamp.
	TimelessMovesClock Switch = "timeless-record-moves-clock"
	// TiesByTopic sorts the records of equal time by the names of their topics.
	TiesByTopic Switch = "ties-go-by-topic"
	// NoTimestampCounts takes Kafka's "no timestamp" for a time in 1969.
	NoTimestampCounts Switch = "no-timestamp-is-1969"
	// ImportNotAwaited lets an old record move the clock while the batches of other partitions are on their way.
	ImportNotAwaited Switch = "import-not-awaited"
	// MaxDelayIgnored lets the clock pass an input that lags by less than its MaxDelay.
	MaxDelayIgnored Switch = "max-delay-ignored"
	// PassiveMovesClock lets an instance without handlers store the wall clock.
	PassiveMovesClock Switch = "script-moves-clock"
	// PassiveStaysOwner keeps an instance without inputs as the owner.
	PassiveStaysOwner Switch = "script-stays-owner"
	// LocalHoursInUTC cuts windows below a day as if they had no Location.
	LocalHoursInUTC Switch = "local-hours-cut-in-utc"
	// TimerGraceIgnored fires a timer at its time, whatever its Grace.
	TimerGraceIgnored Switch = "timer-grace-ignored"
	// DrainSkipsRollUps leaves the windows open that handlers add to during a Drain.
	DrainSkipsRollUps Switch = "drain-skips-roll-ups"
)

// The switches of stream/outbox. Their tests need a database, so TestSabotage in stream/outbox/drivers runs them.
const (
	// OutboxListLeftOut commits the records of rows without their list.
	OutboxListLeftOut Switch = "outbox-list-left-out"
	// OutboxListIgnored starts a session without marking the rows of the newest list.
	OutboxListIgnored Switch = "outbox-list-ignored"
	// OutboxMarksTrusted treats every marked row as produced, even after a restore of the engine.
	OutboxMarksTrusted Switch = "outbox-marks-trusted"
	// OutboxCursor reads only the rows above the highest id that was sent.
	OutboxCursor Switch = "outbox-has-a-cursor"
)
