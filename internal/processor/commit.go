package processor

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// A batch takes no further call once it has reached one of these.
const (
	maxBatchCalls = 10_000
	maxBatchBytes = 4 << 20
	// maxBatchAge bounds the delay of the output behind a backlog.
	maxBatchAge = 100 * time.Millisecond
)

// batch is the calls that share a transaction.
type batch struct {
	// term.mu guards these until the batch is sealed.
	hasWork      bool
	calls, limit int
	output       []stream.Record
	outputBytes  int
	topics       map[string]bool // of output, and to be created if they are missing
	late, dead   int64
	fired        int64
	isErasure    bool
	hasUpdates   bool
	subject      subject // of the last handler
	hasCopy      bool    // that call has copied its subject, as late or dead

	sealed       chan struct{} // closed when it takes no more calls
	changes      []cache.Pair
	outputTopics []string
	offsets      stream.Offsets
	checkpoint   form.Checkpoint

	done            chan struct{} // closed when the fields below are set
	outcome         stream.TxnOutcome
	err             error // nil for a batch that was dropped because of the one before
	isRefused       bool  // a record of one of its calls will never be accepted
	hasLostProducer bool

	hasUnknownOutput atomic.Bool // see outputCallback
}

func newBatch(limit int) *batch {
	return &batch{limit: limit, sealed: make(chan struct{}), done: make(chan struct{})}
}

// isBatchFull reports whether the open batch has reached its limit of calls or of bytes. The caller holds mu.
func (t *term) isBatchFull() bool {
	return t.open.calls >= t.open.limit || t.open.outputBytes+t.work.changedBytes >= maxBatchBytes
}

// commitAll is the committer: it seals and commits one batch after the other, until the term ends. Its context outlasts the
// term's, for the last batch.
func (t *term) commitAll(ctx context.Context) {
	defer t.dropOpenBatch()
	limit := t.batchLimit
	for isLast := false; !isLast; {
		isLast = !t.awaitWork()
		t.callers.gather()
		limit = min(2*limit, maxBatchCalls)
		b, err := t.seal(limit, isLast)
		if b != nil {
			err = t.commit(ctx, b)
		}
		if err != nil {
			t.end(err)
			return
		}
	}
}

// awaitWork waits until the open batch should be committed. It reports false if the term has ended.
func (t *term) awaitWork() bool {
	select {
	case <-t.hasWork:
		return chans.SleepUnless(t.ctx, maxBatchAge, t.commitRequested)
	case <-t.ctx.Done():
		return false
	}
}

// seal completes the open batch with all that its transaction needs, returns it, and opens a new batch of at most limit calls. It
// returns nil if there is no work.
func (t *term) seal(limit int, isLast bool) (_ *batch, err error) {
	t.mu.Lock()
	defer t.unlock()
	t.isClosed = isLast
	b := t.open
	if !b.hasWork {
		return nil, nil
	}
	if b.offsets, err = t.inputs.storePositions(t.work); err != nil {
		return nil, err
	}
	b.changes = t.work.seal()
	b.outputTopics = topicsOf(b.output)

	last := t.checkpoint
	b.checkpoint = form.Checkpoint{
		Format: form.Format, Number: last.Number + 1, ID: rand.Uint64() | 1, Previous: last.ID, Records: len(b.changes),
		Digest: t.work.digest, Clock: t.clock.Clock, Owner: t.config.Address,
		Late: last.Late + b.late, Dead: last.Dead + b.dead, Erasures: last.Erasures, Outputs: t.recentOutputs(b, last.Outputs),
	}
	if b.isErasure {
		b.checkpoint.Erasures++
	}
	t.checkpoint = b.checkpoint
	t.sealed, t.open = b, newBatch(limit)
	t.callers.noteSeal()
	close(b.sealed)
	return b, nil
}

// dropOpenBatch ends the calls that no transaction will have.
func (t *term) dropOpenBatch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	close(t.open.sealed)
	close(t.open.done)
}

// commit runs a batch's transaction, and gives the cache its changes. After an error, the term must end.
func (t *term) commit(ctx context.Context, b *batch) error {
	changes := b.changes
	sortPairs(changes) // the cache takes them faster then
	offset, err := t.transact(ctx, b)
	if b.outcome != stream.TxnCommitted {
		b.err = err
		t.failed = b
		t.end(err) // before the callers wake up, and look for the next term
		t.releaseCallers(b)
		return err
	}

	// The callers continue while the cache applies the changes. A view waits until they are applied.
	t.hasCommitted = true
	t.noteOutputs(b)
	t.publish(func(s *status) {
		s.committed = b.checkpoint.Number
		s.fired += b.fired
		s.failure = nil
	})
	t.releaseCallers(b)
	return t.store.advance(changes, offset, b.checkpoint)
}

func topicsOf(records []stream.Record) (topics []string) {
	for i := range records {
		if !slices.Contains(topics, records[i].Topic) {
			topics = append(topics, records[i].Topic)
		}
	}
	return topics
}

func (t *term) releaseCallers(b *batch) {
	b.changes, b.output = nil, nil
	t.callers.noteOutcome()
	close(b.done)
}

// transact runs a batch's transaction, and sets the batch's outcome. It returns the offset of the batch's checkpoint.
func (t *term) transact(ctx context.Context, b *batch) (offset int64, err error) {
	if err := t.createTopics(ctx, b); err != nil {
		b.isRefused = t.isRefusal(ctx, b, err)
		return 0, err
	}
	txn, err := t.producer.Begin(t.planOf(b).Mark(ctx))
	if err != nil {
		b.hasLostProducer = true
		return 0, err
	}
	if offset, err = t.send(ctx, txn, b); err == nil {
		b.outcome, err = commitUntilKnown(ctx, txn)
	}
	if err == nil {
		return offset, nil
	}

	abortErr := txn.Abort(ctx)
	b.outcome = client.AfterAbort(b.outcome, abortErr)
	b.isRefused = b.outcome == stream.TxnAborted && t.isRefusal(ctx, b, err)
	if b.isRefused && errors.Is(err, stream.ErrUnknownTopic) {
		err = fmt.Errorf("%w; Tx.Produce needs a topic that exists", err)
	}
	b.hasLostProducer = stream.IsFatal(err) || abortErr != nil && b.outcome != stream.TxnCommitted
	if b.hasLostProducer && abortErr != nil {
		err = fmt.Errorf("%w; the abort has failed too: %w", err, abortErr)
	}
	return offset, err
}

// isRefusal reports whether an error is about one record or its topic, so that other calls would succeed without it.
func (t *term) isRefusal(ctx context.Context, b *batch, err error) bool {
	if errors.Is(err, stream.ErrUnknownTopic) {
		return t.lacksOutput(ctx, b)
	}
	return isAny(err, stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrInvalidTopic,
		stream.ErrTopicExists, stream.ErrInvalidPartitions, stream.ErrInvalidConfig, stream.ErrUnsupported, kafka.ErrAccessDenied)
}

func (t *term) createTopics(ctx context.Context, b *batch) error {
	for topic := range b.topics {
		if t.knownTopics[topic] {
			continue
		}
		t.expectOutputs(topic)
		if err := t.createIfMissing(ctx, topic, stream.TopicConfig{}); err != nil {
			return about("topic "+kafka.Printable(topic), err)
		}
		t.knownTopics[topic] = true
	}
	return nil
}

// send puts a batch into a transaction, and returns the offset of its checkpoint. A record that fails also fails the commit.
func (t *term) send(ctx context.Context, txn stream.Txn, b *batch) (int64, error) {
	var output stream.Sender = txn
	if sabotage.On(sabotage.OutputOutsideTxn) {
		output = t.sender()
	}
	callback := b.outputCallback()
	for i := range b.output {
		output.Produce(ctx, &b.output[i], callback)
	}
	record := stream.Record{Topic: t.config.StateTopic()}
	for _, change := range b.changes {
		record.Key = append(record.Key[:0], change.Key...)
		record.Value = change.Value
		txn.Produce(ctx, &record, nil)
	}
	if len(b.offsets) > 0 {
		if err := txn.SendOffsets(t.reader.Mark(ctx), t.election.consumer.Group(), b.offsets); err != nil {
			return 0, err
		}
	}

	record.Key = []byte(form.CheckpointKey)
	record.Value = b.checkpoint.Encode()
	receipt, err := txn.ProduceSync(ctx, &record)
	if err != nil {
		return 0, err
	}
	if first := receipt.Offset - int64(len(b.changes)); first <= t.store.mark.Offset {
		return 0, fmt.Errorf("%s has lost its end: it goes on at offset %d, and had a checkpoint at %d",
			record.Topic, first, t.store.mark.Offset)
	}
	return receipt.Offset, nil
}

// commitTries is how often a commit is tried while it is known not to have happened.
const commitTries = 3

// commitUntilKnown commits a transaction, and retries after transient errors. A retry also resolves an unknown outcome.
func commitUntilKnown(ctx context.Context, txn stream.Txn) (outcome stream.TxnOutcome, _ error) {
	for tries := 1; ; tries++ {
		err := txn.Commit(ctx)
		outcome = client.AfterCommit(outcome, err)
		mayPass := stream.IsRetriable(err) || errors.Is(err, stream.ErrOutcomeUnknown) && !stream.IsFatal(err) && !stream.NeedsAbort(err)
		if !mayPass || outcome == stream.TxnAborted && tries >= commitTries || !chans.Sleep(ctx, commitBackoff.After(tries)) {
			return outcome, err
		}
	}
}
