// Package broker is the in-process server half of Runnel. It joins logs, groups, transactions and metadata, and works
// on raw batches. Broker has a field for each subject, such as Catalog for topics. Partitions take appends and reads, and
// wake long polls. In the background it syncs logs and runs retention and compaction.
//
// Pass a function only the subject that it needs. The subjects are embedded, so keep the names of their exported methods distinct.
//
// # Terms
//
//   - The store, or meta, is the metadata store. Package log defines the durable end, the recovery point, the journal and staging.
//   - The incarnation is the engine's leader epoch. It rises after a crash, when a failed partition is reopened, and at the
//     Close of an engine that has run a forwarder.
//   - A partition is dirty from its first append until it is closed cleanly. Open recovers the dirty partitions.
//   - A stray is a directory in topics/ that belongs to no partition. To set it aside is to rename it.
//   - Damaged data is given up when the user accepts its loss, with SkipCorrupt or SkipCorruptMetadata.
//   - The cleaner is the goroutine that runs retention, garbage collection (GC) and compaction. The flusher is the goroutine that syncs
//     appends for which no caller waits.
//
// # Invariants
//
//   - One engine owns a directory: LOCK is held from the first byte read to the last byte written. A read-only engine
//     (readonly.go) takes no lock and writes nothing.
//   - After CreateTopic succeeds, the topic survives a crash. After DeleteTopic succeeds, the topic, its records and
//     all offsets committed in it are gone, even if the name is reused.
//   - A directory is removed only for a deletion that the metadata store knows of (delete.go). A directory that cannot
//     be removed or set aside is reported and retried, and never fails Open.
//   - A committed offset is never durable before the log is durable up to it.
//   - A transaction that can no longer be decided is aborted when its log is opened, before any append.
//   - A failed or damaged partition affects neither other partitions nor the host process.
//   - A failed partition or metadata store is reopened in the same process, with retries until it works (retrier).
//     Durable data survives, and the partition's leader epoch rises.
//   - A named producer's sequence is durably checkpointed before the records that carry it are removed.
//   - An append, wait or read uses one LogHandle, and never gets its result from a later one.
//
// # Opening and closing
//
// Open does the following, in order: take the lock, acquire the remote copy, read RUNNEL, write back the journal, open the
// metadata, remove the clean mark, finish interrupted deletions, set aside stray directories, recover dirty partitions.
// Other partitions open on first use.
//
// If the clean mark is missing, Open raises the incarnation, and finishes the decided transactions after the recovery.
//
// Close stops the cleaner, the servers and the queues, waits for running calls, and seals each open log. One
// synced batch saves the recovery points, removes the dirty marks, and sets the clean mark if every log closed without
// error. The journal is removed last, unless a failed log still needs it.
//
// # Committing offsets
//
//  1. Offsets.CommitOffsets checks each offset, and stages or syncs its log up to it.
//  2. Under the group's lock, it checks that the member is the owner, and applies one metadata batch. The offsets are now
//     visible, so the partition's next owner finds them.
//  3. It unlocks the group and waits for the sync. A later assignment is written after this batch, so no crash can keep
//     the assignment and lose the offsets.
//
// # Reopening a failed log
//
//  1. Partition.reopen raises the incarnation, and writes back what the log has staged in the journal.
//  2. It recovers the log. After a failed sync it trusts nothing after the durable end, since mapped pages can look clean
//     and not be on the disk.
//  3. It syncs the log, so that a partition on a broken disk stays offline instead of failing again and again.
//  4. It installs a new LogHandle.
//
// A failed store is reopened by meta.Store.Recover, and the broker then reconciles its topics with it.
//
// # Waiting for the remote copy
//
// With Remote.Sync, a call waits for the object store at the edge of the API, while it holds no lock (remote_sync.go). The durable end
// still refers only to the local disk, because the remote copy itself waits for it. So each call that promises durability must wait for
// the object store separately. A produced batch takes a Remote.Barrier when it is appended, and is acknowledged only once an upload
// covers that barrier.
//
// # Goroutines
//
// The broker runs the wheel's clock and its workers for timers and repairs, the flusher and its helpers, the cleaner, the
// leaders of syncs whose callers may return early, and the goroutines of the remote copy. Close waits for all of them.
//
// # Lock order
//
// This is the order for the whole engine. Take locks from left to right. No other lock is taken under one that is not
// listed. meta stands for any call of the store. Broker.lifecycle is held for reading here.
//
//	stream
//	  Engine.mu → producer.topicsMu → partitionProducer.mu
//	  partitionProducer.mu → NamedProducerState → Log.mu
//	  partitionProducer.mu → callbacks.mu, bufferPool.mu, workerPool.mu, syncCall.mu
//	  partitionProducer.mu → group.mu, Catalog.topics             a processor's append on a full disk
//	  consumer.mu → Broker.lifecycle
//
//	queue
//	  queue.Coordinator.admin → Broker.lifecycle → group.mu       claiming a name
//	  queue.Coordinator.admin → ledger.Mu → Broker.lifecycle, Catalog.topics, Log.mu, meta
//	  ledger.Mu → watchers.mu → Queue.inbox
//
//	broker, group, txn
//	  Broker.lifecycle → Catalog.admin → Catalog.topics
//	  Broker.lifecycle → Partition.mu                             opening a log
//	  Broker.lifecycle → group.mu → group.Coordinator.mu → meta
//	  Broker.lifecycle → group.mu → Subscriptions.mu → Catalog.topics, meta
//	  Broker.lifecycle → txn.busy → Partition.mu, group.mu → txn.Coordinator.mu → txn.mu
//	  Producers.names → NamedProducer.mu
//	  namedStates → NamedProducerState → NamedProducer.mu
//	  namedStates → Partition.mu                                  opening a log
//	  Partition.mu → Broker.epochMu → meta                        reopening a failed log
//	  Partition.mu → Log.segmentsMu                               closing a log
//	  Partition.mu, Log.mu → Partition.health → retrier.mu
//
//	log
//	  Log.compactMu → Log.segmentsMu → Log.mu → segment.mu → FileBudget.mu
//	  Log.compactMu → Broker.lifecycle → Log.segmentsMu           retention during a pause of compaction
//	  Log.compactMu → ledger.Mu → Log.segmentsMu                  GC asks a queue; a new queue waits for a swap
//	  Log.segmentsMu → namedStates, NamedProducerState, meta      checkpoints before records are removed
//	  Log.mu → Log.recoveryPoint → meta
//	  Partition.mu → Log.staging → Journal.mu
//
//	meta, vfs
//	  Store.current → Store.writes → ballast.mu → retrier.mu
//	  Sim.ops → Sim.mu
//
// There are four exceptions:
//
//   - Partition.ensureOpen takes namedStates under Partition.mu. The partition has a handle by then, so no holder of
//     namedStates needs to open the log.
//   - Partition.close does the same. Broker.Close has by then waited for all calls that take namedStates first.
//   - Broker.renewJournal holds Broker.lifecycle while it waits for syncs, since Close removes the same files.
//   - To close a cold file, a log may take another log's Log.mu, but only with TryLock.
//
// # Rules for locks
//
//   - groupCommit.running, Journal.turn, group.mu, txn.busy and consumer.polling are channels, because they are held
//     across syncs or waits. Virtual time advances while a goroutine waits for a channel, but not for a mutex.
//   - The doc of package log has the rules for its own locks. The log calls its events and checkpoints under Log.mu,
//     SetLogStart under Log.segmentsMu, and SetCleaned under Log.compactMu. So a callback of stream.Events that calls the
//     engine may wait a second for one of these locks.
//   - No goroutine waits for memory, a group commit or a callback under partitionProducer.mu. Only named producers and
//     the shortcut of ProduceSync hold it across an append.
//   - The group coordinator calls Local.Busy under group.mu, and Local.Notify after it. Neither takes a lock. Members'
//     requests do not hold Broker.lifecycle. The listener and an application's assignor run without locks.
//   - txn.Coordinator.mu and txn.mu are never held during a call to a log or the store.
//   - A metadata batch that is applied first and synced later holds Store.current for reading until the sync returns.
//   - Queues use the store without Broker.lifecycle, and Close stops them before it takes that lock. The broker never
//     takes ledger.Mu under a lock of its own: it posts to Queue.inbox. Only the cleaner takes Log.compactMu.
//   - A retrier runs its repair without retrier.mu, so a repair can be requested under any lock.
//   - Calls that use the store hold Broker.lifecycle for reading, but not while they wait for a log's sync. Open and
//     Close hold it for writing.
package broker
