package owner

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// A batch takes no further call once it has reached one of these, form.MaxBatchBytes, or its linkBytes.
const (
	maxBatchCalls = 50_000
	// MaxBatchAge bounds the delay of the output behind a backlog.
	MaxBatchAge = 100 * time.Millisecond
	// An Update waits for all calls of its batch to be committed. So for updateMemory after one, batches have at most shortBatchAge.
	shortBatchAge = 15 * time.Millisecond
	updateMemory  = time.Minute
)

// batch is the calls that share a transaction.
type batch struct {
	// term.mu guards these until the batch is sealed.
	hasWork      bool
	calls, limit int
	linkBytes    int // what the link carries in time
	output       []stream.Record
	outputBytes  int
	topics       map[string]bool // of output, and to be created if they are missing
	late, dead   int64
	fired        int64
	erasedAt     int64 // the latest of its calls, or 0
	hasUpdates   bool
	subject      subject // of the last handler
	hasCopy      bool    // that call has copied its subject, as late or dead

	hasHandlerOutput, hasUpdateOutput bool

	sealed       chan struct{} // closed when it takes no more calls
	bytes        int
	changes      tables.Changes
	records      *cache.Batch // of the changes; the committer makes them, and counts them in checkpoint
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

func (h *host) newBatch(limit int) *batch {
	return &batch{limit: limit, linkBytes: h.txnSize.Limit(), sealed: make(chan struct{}), done: make(chan struct{})}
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
	if b.offsets, err = t.inputs.storePositions(t.state); err != nil {
		return nil, err
	}
	b.bytes = t.openBytes()
	b.changes = t.state.Seal()
	b.outputTopics = topicsOf(b.output)

	last := t.checkpoint
	b.checkpoint = form.Checkpoint{
		Format: last.Format, Number: last.Number + 1, ID: form.NewID(), Previous: last.ID,
		Clock: t.clock.Clock, Owner: t.host.Config.Address, History: last.History, Parent: last.Parent, Origin: last.Origin,
		Late: last.Late + b.late, Dead: last.Dead + b.dead, Erasures: last.Erasures, ErasedAt: last.ErasedAt,
		StartedAt: last.StartedAt, Outputs: t.recentOutputs(b, last.Outputs), RuledOut: last.RuledOut, Erased: last.Erased,
		Fields: t.state.Fields(),
	}
	// The format is raised only when a feature needs it, so that an older release can still open any other state.
	if t.state.HasUsedWall() || t.clock.Drain != "" {
		b.checkpoint.Format = max(last.Format, form.TimeFormat)
	}
	b.checkpoint.SetShards(t.host.Shard.Count)
	if last.Number == 0 { // the first commit of a new state
		b.checkpoint.History = form.NewID()
		b.checkpoint.StartedAt = t.host.Wall()
	}
	if b.erasedAt != 0 {
		b.checkpoint.CountErasure(b.erasedAt)
	}
	t.checkpoint = b.checkpoint
	t.lastOutputs = len(b.output)
	t.sealed, t.open = b, t.host.newBatch(limit)
	t.callers.noteSeal()
	close(b.sealed)
	return b, nil
}

// freesSpace reports whether a batch erases keys or leaves fewer than before, and writes little else. It needs the batch's records.
func (b *batch) freesSpace(before form.Digest) bool {
	const mostValueBytes = 4 << 10 // room for positions and counters, but not for a state that grows
	if len(b.output) > 0 || (b.checkpoint.Digest.Keys >= before.Keys && b.erasedAt == 0) {
		return false
	}
	bytes := 0
	for _, value := range b.records.All() {
		if bytes += len(value); bytes > mostValueBytes {
			return false
		}
	}
	return true
}

func topicsOf(records []stream.Record) (topics []string) {
	for i := range records {
		if !slices.Contains(topics, records[i].Topic) {
			topics = append(topics, records[i].Topic)
		}
	}
	return topics
}

// maxOutputs is how many topics a checkpoint lists.
const maxOutputs = 16

// recentOutputs returns the Outputs of a batch's checkpoint, given those of the last.
func (t *term) recentOutputs(b *batch, last []string) []string {
	if t.host.IsEmbedded {
		return nil
	}
	recent := slices.Clone(b.outputTopics)
	for _, topic := range last {
		if !slices.Contains(recent, topic) {
			recent = append(recent, topic)
		}
	}
	return recent[:min(len(recent), maxOutputs)]
}

// dropOpenBatch ends the calls that no transaction will have.
func (t *term) dropOpenBatch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	close(t.open.sealed)
	close(t.open.done)
}
