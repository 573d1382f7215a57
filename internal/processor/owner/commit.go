package owner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// commitBackoff delays the input after a commit has failed through no fault of a call. Calls of Update continue meanwhile.
var commitBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 5 * time.Second}

// committer runs the transactions of a term. The owner reads its last two fields when it has ended.
type committer struct {
	host        *host
	term        *term
	producer    stream.Producer
	member      stream.Consumer // of the processor's group
	store       *follower.Store
	outputs     expectedOutputs
	turns       *bound.Turns
	knownTopics map[string]bool

	hasCommitted bool
	failed       *batch
}

// commitAll seals and commits one batch after the other, until the term ends. Its context outlasts the
// term's, for the last batch.
func (c *committer) commitAll(ctx context.Context, limit int) {
	defer c.term.dropOpenBatch()
	for isLast := false; !isLast; {
		isLast = !c.awaitWork()
		c.term.callers.gather()
		limit = min(2*limit, maxBatchCalls) // a term that has begun with a small batch, to find a refused call, speeds up again
		b, err := c.term.seal(limit, isLast)
		if b != nil {
			err = c.commit(ctx, b)
		}
		if err != nil {
			c.term.end(err)
			return
		}
	}
}

// awaitWork waits until the open batch should be committed. It reports false if the term has ended.
func (c *committer) awaitWork() bool {
	select {
	case <-c.term.hasWork:
		age := MaxBatchAge
		if time.Since(c.term.callers.lastSeen) < updateMemory {
			age = shortBatchAge
		}
		return chans.SleepUnless(c.term.ctx, age, c.term.commitRequested)
	case <-c.term.ctx.Done():
		return false
	}
}

// commit runs a batch's transaction, and gives the cache its changes. After an error, the term must end.
func (c *committer) commit(ctx context.Context, b *batch) error {
	records, digest := b.changes.Records(c.store.Mark().Checkpoint.Digest)
	b.records = records
	b.checkpoint.Records = records.Len()
	b.checkpoint.Digest = digest
	c.turns.Ask(ctx, b.outputTopics...) // an Update cannot wait for its turn, but a later one can use it
	began := time.Now()
	offset, err := c.transact(ctx, b)
	c.host.txnSize.Ended(b.bytes, time.Since(began), err)
	if b.outcome != stream.TxnCommitted {
		// The cache must not get changes that the log may lack. If they were committed after all, the next term loads them.
		b.err = err
		c.failed = b
		c.term.end(err) // before the callers wake up, and look for the next term
		c.releaseCallers(b)
		return err
	}

	// The callers continue while the cache applies the changes. A view waits until they are applied.
	c.hasCommitted = true
	b.subject = nil // it keeps a whole poll in memory
	c.outputs.noteWritten(b.outputTopics)
	c.turns.Done(b.outputTopics...)
	c.host.Monitor.Commit(b.checkpoint.Number, b.fired)
	c.releaseCallers(b)
	return c.store.Advance(records, offset, b.checkpoint)
}

func (c *committer) releaseCallers(b *batch) {
	b.records, b.output = nil, nil
	c.term.callers.noteOutcome()
	close(b.done)
}

// transact runs a batch's transaction, and sets the batch's outcome. It returns the offset of the batch's checkpoint.
func (c *committer) transact(ctx context.Context, b *batch) (offset int64, err error) {
	if err := c.createTopics(ctx, b); err != nil {
		b.isRefused = c.isRefusal(ctx, b, err)
		return 0, err
	}
	plan := c.planOf(b)
	txn, err := c.producer.Begin(plan.Mark(ctx))
	if err != nil {
		// No transaction of this producer is open, so there is nothing to abort that could make it usable again.
		b.hasLostProducer = true
		return 0, err
	}
	if offset, err = c.send(ctx, txn, b, plan.Unconfirmed); err == nil {
		b.outcome, err = c.commitUntilKnown(ctx, txn)
	}
	if err == nil {
		return offset, nil
	}

	// The abort can settle an unknown outcome either way. If it finds the transaction committed, the batch counts.
	abortErr := txn.Abort(ctx)
	b.outcome = client.AfterAbort(b.outcome, abortErr)
	// A call is blamed only if the batch is known to have had no effect.
	b.isRefused = b.outcome == stream.TxnAborted && c.isRefusal(ctx, b, err)
	if b.isRefused && errors.Is(err, stream.ErrUnknownTopic) {
		err = fmt.Errorf("%w; Tx.Produce needs a topic that exists", err)
	}
	// After a failed abort the transaction may still be open, and only a new producer ends it.
	b.hasLostProducer = stream.IsFatal(err) || (abortErr != nil && b.outcome != stream.TxnCommitted)
	if b.hasLostProducer && abortErr != nil {
		err = fmt.Errorf("%w; the abort has failed too: %w", err, abortErr)
	}
	return offset, err
}

// isRefusal reports whether an error is about one record or its topic, so that other calls would succeed without it.
func (c *committer) isRefusal(ctx context.Context, b *batch, err error) bool {
	if errors.Is(err, stream.ErrUnknownTopic) {
		return c.lacksOutput(ctx, b)
	}
	return fault.IsAny(err, stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrInvalidTopic,
		stream.ErrTopicExists, stream.ErrInvalidPartitions, stream.ErrInvalidConfig, stream.ErrUnsupported, kafka.ErrAccessDenied)
}

func (c *committer) createTopics(ctx context.Context, b *batch) error {
	for topic := range b.topics {
		if c.knownTopics[topic] {
			continue
		}
		c.outputs.expect(topic)
		if err := c.host.CreateIfMissing(ctx, topic, stream.TopicConfig{}); err != nil {
			return fault.About("topic "+kafka.Printable(topic), err)
		}
		c.knownTopics[topic] = true
	}
	return nil
}

// send puts a batch into a transaction, and returns the offset of its checkpoint. A record that fails also fails the commit.
func (c *committer) send(ctx context.Context, txn stream.Txn, b *batch, unconfirmed *client.Unconfirmed) (int64, error) {
	var output stream.Sender = txn
	if sabotage.On(sabotage.OutputOutsideTxn) {
		output = c.host.Sender()
	}
	callback := b.outputCallback()
	var starts outputStarts
	if unconfirmed.IsNeeded {
		callback = starts.callback(callback)
	}
	for i := range b.output {
		output.Produce(ctx, &b.output[i], callback)
	}
	record := stream.Record{Topic: c.host.Config.StateTopic()}
	if b.freesSpace(c.store.Mark().Checkpoint.Digest) { // the header lets these records through when the disk is nearly full
		record.Headers = []stream.Header{{Key: kafka.HeaderDeletes}}
	}
	for record.Key, record.Value = range b.records.All() {
		txn.Produce(ctx, &record, nil)
	}
	if len(b.offsets) > 0 {
		if err := txn.SendOffsets(c.term.reader.Mark(ctx), c.member.Group(), b.offsets); err != nil {
			return 0, err
		}
	}
	if unconfirmed.IsNeeded {
		if len(b.output) > 0 { // the checkpoint needs the offsets of the output, which only the callbacks tell
			if err := c.producer.Flush(ctx); err != nil {
				return 0, err
			}
		}
		b.checkpoint.Unconfirmed = starts.after(unconfirmed)
	}

	// The checkpoint comes last, so that a reader which has it has the whole transaction.
	record.Key = []byte(form.CheckpointKey)
	record.Value = b.checkpoint.Encode()
	receipt, err := txn.ProduceSync(ctx, &record)
	if err != nil {
		return 0, err
	}
	// The batch must lie after the last checkpoint. Otherwise the log no longer has the state on which these changes build.
	if first := receipt.Offset - int64(b.checkpoint.Records); first <= c.store.Mark().Offset {
		return 0, fmt.Errorf("%s has lost its end: it continues at offset %d, and had a checkpoint at %d",
			record.Topic, first, c.store.Mark().Offset)
	}
	return receipt.Offset, nil
}

// commitTries is how often a commit is tried while it is known not to have happened.
const commitTries = 3

// slowCommit is the time after which each further try of a commit is logged.
const slowCommit = 10 * time.Second

// commitUntilKnown commits a transaction, and retries after transient errors. A retry also resolves an unknown outcome.
func (c *committer) commitUntilKnown(ctx context.Context, txn stream.Txn) (outcome stream.TxnOutcome, _ error) {
	began := time.Now()
	for tries := 1; ; tries++ {
		err := txn.Commit(ctx)
		outcome = client.AfterCommit(outcome, err)
		mayPass := stream.IsRetriable(err) || (errors.Is(err, stream.ErrOutcomeUnknown) && !stream.IsFatal(err) && !stream.NeedsAbort(err))
		// An unknown outcome has no limit of tries, since giving up would leave the callers of Update without an answer.
		isOutOfTries := outcome == stream.TxnAborted && tries >= commitTries
		if !mayPass || isOutOfTries {
			return outcome, err
		}
		if !chans.Sleep(ctx, commitBackoff.After(tries)) {
			return outcome, err
		}
		if elapsed := time.Since(began); elapsed > slowCommit {
			c.host.Logger.Warn("processor waits for the outcome of a commit", "elapsed", elapsed.Round(time.Second), "error", err)
		}
	}
}
