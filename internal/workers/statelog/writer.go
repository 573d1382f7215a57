package statelog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

var (
	// ErrReplaced says that another writer has claimed the log.
	ErrReplaced = errors.New("another instance has taken over")

	errEndLost     = errors.New("the cluster has lost the end of the topic, so recent jobs may run again")
	errStoreFailed = errors.New("the cache has failed")
)

const (
	// Changes that no call waits for are appended after lazyDelay, or when they have entryBytes.
	lazyDelay  = 100 * time.Millisecond
	entryBytes = 1 << 20
)

// Writer appends the changes of a store. It implements meta.Recorder, and is safe for concurrent use. It stops for good at its
// first error, because it cannot know then what the log has.
type Writer struct {
	ctx  context.Context // its cause is why the writer has stopped
	stop context.CancelCauseFunc
	log  Log

	// Start sets these.
	store *meta.Store
	term  Term

	hasChanges, isUrgent chan struct{} // capacity 1
	// deciding is a lock that keeps a rewrite or an extract from beginning while the log has a decision that the store lacks.
	deciding chan struct{}
	grown    chan struct{} // capacity 1; see Grown
	minBytes int64         // of changes that are worth a rewrite

	extracting chans.Mutex
	extractDue chan struct{} // capacity 1; see ExtractDue

	// Only Run uses these.
	serial, nextOffset int64
	lastKey            []byte // of the record before nextOffset

	mu struct {
		sync.Mutex
		open *commit // nil before Start
		base base

		extract      extract // the last one
		untilExtract int64   // bytes of the log after which the next one is due
		lastDrop     int64   // see Position

		expectedBytes int64 // Position.StoreBytes, until NoteHistory
	}
}

// commit is the entries of one append.
type commit struct {
	entries     []entry
	bytes       int           // of their payloads
	done        chan struct{} // closed when they are confirmed
	beginOffset int64         // of its entry of kindBegin or kindExtractBegin
}

type entry struct {
	kind    kind
	payload []byte
}

func newCommit() *commit { return &commit{done: make(chan struct{})} }

// NewWriter returns a writer that ignores all changes until Start. It stops when ctx ends, and ends ctx by stop if it fails.
// minBytes is the least amount of changes between two rewrites.
func NewWriter(ctx context.Context, stop context.CancelCauseFunc, log Log, minBytes int64) *Writer {
	minBytes = max(minBytes, 8*recordOverhead) // or the marks of one rewrite and its extract would call for the next
	return &Writer{
		ctx: ctx, stop: stop, log: log, minBytes: minBytes,
		hasChanges: make(chan struct{}, 1), isUrgent: make(chan struct{}, 1),
		deciding: make(chan struct{}, 1), grown: make(chan struct{}, 1),
		extracting: make(chans.Mutex, 1), extractDue: make(chan struct{}, 1),
	}
}

// Start makes the writer record the store's changes from now on. term is the result of Claim, and at is the result of
// Reader.Finish. The caller must then call Run, which appends the changes.
func (w *Writer) Start(store *meta.Store, term Term, at Position) {
	w.store = store
	w.term = term
	w.serial = at.serial
	w.nextOffset = term.Number + 1
	w.lastKey = term.claim()[0].Key
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.open = newCommit()
	w.mu.base = at.base
	w.mu.extract = at.extract
	w.mu.lastDrop = at.lastDrop
	w.mu.expectedBytes = at.StoreBytes()
}

// Record implements meta.Recorder.
func (w *Writer) Record(changes []byte, _ bool) {
	if meta.ChangesQueue(changes) {
		w.add(kindChanges, changes)
	}
}

// Invalidate implements meta.Recorder.
func (w *Writer) Invalidate() { w.stop(errStoreFailed) }

// add copies a payload into the next commit, and returns that commit.
func (w *Writer) add(k kind, payload []byte) *commit {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := w.mu.open
	if c == nil || w.ctx.Err() != nil {
		return c
	}
	if n := len(c.entries); n == 0 || c.entries[n-1].kind != k || len(c.entries[n-1].payload) >= entryBytes {
		c.entries = append(c.entries, entry{kind: k})
	}
	last := &c.entries[len(c.entries)-1]
	last.payload = append(last.payload, payload...)
	c.bytes += len(payload)
	chans.Signal(w.hasChanges)
	if len(last.payload) >= entryBytes {
		chans.Signal(w.isUrgent)
	}
	return c
}

// Confirm waits until the log has all changes so far, in an append that has begun after this call. Errors: why the writer has
// stopped, such as ErrReplaced; ctx's. Before Start it does nothing.
func (w *Writer) Confirm(ctx context.Context) error {
	if c := w.add(kindChanges, nil); c != nil {
		return w.await(ctx, c)
	}
	return nil
}

// AwaitRoom waits until the next append has room for changes that can wait, and returns for how many bytes. That keeps Confirm quick on
// a slow link. Errors: those of Confirm.
func (w *Writer) AwaitRoom(ctx context.Context, wanted int) (bytes int, _ error) {
	limit := w.bulkBytes(ctx, wanted)
	w.mu.Lock()
	c := w.mu.open
	room := gauge.Unlimited
	if c != nil {
		room = limit - c.bytes
	}
	w.mu.Unlock()
	if room > 0 {
		return room, nil
	}
	// It waits only once, since other changes may fill every append.
	err := w.await(ctx, c)
	return limit, err
}

// bulkBytes limits the copies of records and the pieces of the state in an append. Confirm waits for up to two appends.
func (w *Writer) bulkBytes(ctx context.Context, wanted int) int {
	return w.log.LinkBytes(ctx, wanted) / 2
}

// IsSlow reports whether the link is too slow for a batch of the default size, or for the wanted bytes.
func (w *Writer) IsSlow(wanted int) bool { return w.log.LinkBytes(w.ctx, wanted) < max(wanted, 1<<20) }

func (w *Writer) await(ctx context.Context, c *commit) error {
	chans.Signal(w.isUrgent)
	select {
	case <-c.done:
		return context.Cause(w.ctx) // a commit that was open when the writer stopped lacks the later changes
	case <-w.ctx.Done():
		return context.Cause(w.ctx)
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// Run appends until the writer stops.
func (w *Writer) Run() {
	for w.awaitWork() {
		w.mu.Lock()
		c := w.mu.open
		w.mu.open = newCommit()
		w.mu.Unlock()
		if err := w.append(c); err != nil {
			w.stop(err)
			return
		}
		close(c.done)
	}
}

func (w *Writer) awaitWork() bool {
	select {
	case <-w.isUrgent:
	case <-w.ctx.Done():
	case <-w.hasChanges:
		select {
		case <-w.isUrgent:
		case <-w.ctx.Done():
		case <-time.After(lazyDelay):
		}
	}
	return w.ctx.Err() == nil
}

func (w *Writer) append(c *commit) error {
	if err := w.store.Err(); err != nil {
		return fmt.Errorf("%w: %w", errStoreFailed, err)
	}
	if len(c.entries) == 0 {
		return nil
	}
	var records []stream.Record
	var begin, changeBytes, pieceBytes int
	drop := -1
	w.mu.Lock()
	h := header{term: w.term, confirmed: w.serial, extract: w.mu.extract, isRaised: w.store.HasRaisedFormat()}
	w.mu.Unlock()
	for _, e := range c.entries {
		if e.kind == kindBegin || e.kind == kindExtractBegin {
			begin = len(records)
		}
		if e.kind == kindChanges && meta.DeletesRange(e.payload) {
			drop = len(records)
		}
		if e.kind == kindPiece {
			pieceBytes += len(e.payload)
		} else {
			changeBytes += len(e.payload) + recordOverhead
		}
		w.serial++
		h.kind = e.kind
		h.serial = w.serial
		records = append(records, h.records(e.payload)...)
	}

	offsets, err := w.log.Append(w.ctx, records)
	if err != nil {
		return err
	}
	for i, offset := range offsets {
		// A decision may have taken the place of a record that the log has lost.
		if offset != w.nextOffset || (i == 0 && len(w.deciding) > 0) {
			if err := w.checkUpTo(offset); err != nil {
				return err
			}
		}
		w.nextOffset = offset + 1
		w.lastKey = records[i].Key
	}
	c.beginOffset = offsets[begin]
	if drop >= 0 {
		w.mu.Lock()
		w.mu.lastDrop = offsets[drop]
		w.mu.Unlock()
	}
	w.noteGrowth(int64(changeBytes), int64(pieceBytes))
	return nil
}

// checkUpTo makes sure that the log still has the writer's last record, and no claim between that and an offset.
func (w *Writer) checkUpTo(end int64) error {
	if end < w.nextOffset {
		return errEndLost
	}
	last := w.nextOffset - 1
	for from := last; from < end; {
		records, next, err := w.log.Read(w.ctx, from, stream.ReadUncommitted)
		switch isTrimmed := errors.Is(err, kafka.ErrOffsetOutOfRange); {
		case isTrimmed && from == last:
			next = w.nextOffset
		case isTrimmed: // a later writer has trimmed its own claim
			return ErrReplaced
		case err != nil:
			return err
		case from == last && next > last && (len(records) == 0 || !bytes.Equal(records[0].Key, w.lastKey)):
			return errEndLost
		}
		for i := range records {
			if r := &records[i]; last < r.Offset && r.Offset < end && w.isOfSuccessor(r) {
				return ErrReplaced
			}
		}
		from = next
	}
	return nil
}

func (w *Writer) isOfSuccessor(r *stream.Record) bool {
	h, err := headerOf(r)
	return h.kind == kindClaim || h.term.Number > w.term.Number || err != nil // a later release may claim in its own format
}

// Decide commits a batch of the store together with an open transaction. produce appends records to the log in that
// transaction. After an error the caller aborts it: it is not committed, or else the writer has stopped.
func (w *Writer) Decide(b *meta.Batch, produce func([]stream.Record) error, commit func() error) error {
	w.deciding <- struct{}{}
	defer func() { <-w.deciding }()
	h := header{kind: kindDecision, term: w.term, serial: rand.Int64(), isRaised: w.store.HasRaisedFormat()}
	if err := produce(h.records(b.Changes())); err != nil {
		return err
	}
	if err := w.Confirm(w.ctx); err != nil {
		return err
	}

	err := commit()
	if err == nil {
		err = b.Commit(false)
	} else if replaced := w.Confirm(w.ctx); replaced != nil { // that is the usual cause
		err = replaced
	}
	if err != nil {
		w.stop(err) // the next reader finds out
	}
	return err
}
