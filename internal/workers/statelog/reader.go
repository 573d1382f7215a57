package statelog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// ErrIncomplete says that the log lacks a part of the state. It matches kafka.ErrCorrupt.
var ErrIncomplete = fmt.Errorf("%w: records are missing", kafka.ErrCorrupt)

// base is the place from which a log has the whole state: its creation, or the beginning of a rewrite.
type base struct {
	offset      int64
	time        time.Time
	stateBytes  int64 // of the rewrite's pieces
	changeBytes int64 // of all else since

	barsExtracts bool // see Writer.appendExtract
}

// Position is what a writer has to know of the log before it. The zero value is that of a log without a state.
type Position struct {
	serial int64 // of the last entry
	base   base

	extract  extract // at which the reader has begun
	lastDrop int64   // the offset of the last entry that deletes a range of keys
}

// scope is the part of the state that a reader loads.
type scope int8

const (
	wholeState     scope = iota
	withoutHistory       // it begins at an extract
	onlyHistory
)

// Reader fills a store from a log. It is not safe for concurrent use.
type Reader struct {
	log     Log
	store   *meta.Store
	maySkip bool
	scope   scope

	hasBegun    bool
	start, next int64 // offsets
	term        Term
	at          Position
	isWhole     bool  // the store has all of the scope
	rewrite     *base // that has begun in this term, and has not ended; withoutHistory, the extract stands for it

	// orphans holds, for each term, the serial of the first entry that did not fit the entries before it. Such an entry is normal
	// in a writer's last append, and means damage otherwise.
	orphans         map[Term]int64
	entry, decision assembly
	unapplied       []byte
}

// NewReader returns a reader for a store without queues.
func NewReader(log Log, store *meta.Store) *Reader {
	return &Reader{log: log, store: store, orphans: map[Term]int64{}}
}

// SkipHistory lets CatchUp begin at an extract, if the log has one. See Position.LacksHistory.
func (r *Reader) SkipHistory() { r.maySkip = true }

// These limit CatchUp, which would never reach the end while the previous writer is still appending. Finish reads the rest, while
// the queue stands still.
const (
	shortPass = 200 * time.Millisecond
	maxPasses = 8
)

// CatchUp reads until little is left. Errors: ErrIncomplete, kafka.ErrCorrupt, ErrUnsupported; those of the log and the store.
func (r *Reader) CatchUp(ctx context.Context) error {
	for passes := 1; ; passes++ {
		began := time.Now()
		err := r.readToEnd(ctx, stream.ReadCommitted)
		if err == nil && !r.isWhole { // an open transaction may hide the end of a rewrite
			r.hasBegun = r.scope == wholeState // or else the extract was not where the hint had it
			err = r.readToEnd(ctx, stream.ReadUncommitted)
		}
		switch {
		case errors.Is(err, kafka.ErrOffsetOutOfRange) && passes < maxPasses:
		case err != nil:
			return err
		case time.Since(began) < shortPass || passes >= maxPasses:
			return r.checkWhole()
		}
	}
}

func (r *Reader) readToEnd(ctx context.Context, visibleTo stream.Isolation) error {
	start, end, err := r.log.Bounds(ctx, visibleTo)
	if err != nil {
		return err
	}
	isTrimmed := start > r.next || (r.scope == withoutHistory && start > r.at.extract.base) // by the writer, after a rewrite
	if !r.hasBegun || isTrimmed {
		var hint extract
		if r.maySkip && visibleTo == stream.ReadCommitted { // so no open transaction hides a part of the extract
			if hint, err = findExtract(ctx, r.log, start, end); err != nil {
				return err
			}
		}
		if err := r.beginAt(start, hint); err != nil {
			return err
		}
	}
	return r.readUpTo(ctx, end)
}

// beginAt starts over: at the extract if the log still has its history, and otherwise at the log start.
func (r *Reader) beginAt(start int64, e extract) error {
	r.store.EndBackfill()
	if r.next > r.start {
		if err := r.store.ClearQueues(); err != nil {
			return err
		}
	}
	*r = Reader{log: r.log, store: r.store, maySkip: r.maySkip, hasBegun: true, start: start, next: start, orphans: map[Term]int64{}}
	if start <= e.base && e.base < e.offset {
		r.scope = withoutHistory
		r.at.extract = e
		r.next = e.offset
		r.store.BeginBackfill()
	}
	return nil
}

// Position returns how far CatchUp has read. A writer needs the position that Finish returns instead.
func (r *Reader) Position() Position { return r.at }

// Finish reads the rest of the log, up to the claim of the given term, and returns the position for Writer.Start. CatchUp must
// have succeeded before. Finish has the same errors.
func (r *Reader) Finish(ctx context.Context, term Term) (Position, error) {
	if term.Number < r.next {
		return Position{}, errEndLost
	}
	err := r.readUpTo(ctx, term.Number)
	if r.scope == withoutHistory {
		r.at.base = baseOf(r.at.extract)
	}
	return r.at, err
}

func (r *Reader) checkWhole() error {
	switch {
	case r.isWhole:
		return nil
	case r.start == 0:
		return fmt.Errorf("%w: the topic has been created again, or a move has not finished", ErrIncomplete)
	}
	return fmt.Errorf("%w: retention or DeleteRecords has cut the topic at offset %d", ErrIncomplete, r.start)
}

// maxStall is longer than the transaction of a writer that has died stays open.
const maxStall = 90 * time.Second

func (r *Reader) readUpTo(ctx context.Context, end int64) error {
	for moved := time.Now(); r.next < end; {
		records, next, err := r.log.Read(ctx, r.next, stream.ReadCommitted)
		if err != nil {
			return err
		}
		if next > r.next {
			moved = time.Now()
		} else if time.Since(moved) > maxStall {
			return fmt.Errorf("%w at offset %d of %d: the topic has lost its end, or has a hanging transaction, "+
				"whose producer Admin.Producers shows for Admin.AbortTransaction", kafka.ErrTimeout, next, end)
		}
		for i := 0; i < len(records) && records[i].Offset < end; i++ {
			if err := r.add(&records[i]); err != nil {
				return err
			}
		}
		if err := r.apply(); err != nil {
			return err
		}
		r.unapplied = r.unapplied[:0]
		r.next = min(next, end)
	}
	return nil
}

func (r *Reader) apply() error {
	if r.scope == onlyHistory {
		return r.store.Backfill(r.unapplied)
	}
	return r.store.Replay(bytes.NewReader(r.unapplied))
}

// isBegin reports whether an entry begins a rewrite or an extract from which the reader's whole scope can be read.
func (r *Reader) isBegin(h *header, offset int64) bool {
	if r.scope == withoutHistory {
		return h.kind == kindExtractBegin && offset == r.at.extract.offset
	}
	return h.kind == kindBegin
}

func (r *Reader) isEnd(h *header) bool {
	if r.scope == withoutHistory {
		return h.kind == kindExtractEnd
	}
	return h.kind == kindEnd
}

func (r *Reader) add(record *stream.Record) error {
	h, err := headerOf(record)
	if err != nil {
		return err
	}
	if h.isRaised { // even a void record counts, since it stops an earlier release too
		r.store.InheritRaisedFormat()
	}
	r.count(h.kind, int64(len(record.Value))+recordOverhead)
	switch {
	case h.kind == kindCreation && record.Offset == 0:
		r.isWhole = true
		r.at.base.time = record.Timestamp
		return nil
	case h.kind == kindClaim:
		r.beginTerm(Term{record.Offset, h.term.writer})
		return nil
	case h.kind <= kindCreation || h.term.Number < r.term.Number:
		return nil
	case !r.isWhole && (h.term.Number > r.term.Number || r.term == Term{}): // its claim has been trimmed; that of a move is at 0
		r.beginTerm(h.term)
	}

	if !r.isWhole && r.rewrite == nil {
		if !r.isBegin(&h, record.Offset) {
			return nil // a broker that has crashed may show trimmed records again
		}
		r.at.serial = h.serial - 1
		r.unapplied = nil
		if r.scope == wholeState { // an earlier term may have left a rewrite unfinished
			if err := r.store.ClearQueues(); err != nil {
				return err
			}
		}
	}
	if h.term != r.term || (h.kind != kindDecision && h.serial > r.at.serial+1) {
		return r.addOrphan(&h, record.Offset)
	}
	r.addPart(&h, record)
	return nil
}

// addOrphan skips a record whose append has failed halfway, or was made after the log had lost its end. The record's writer must
// have stopped there. If the writer has continued instead, the log has lost records in its middle, and addOrphan returns
// ErrIncomplete.
func (r *Reader) addOrphan(h *header, offset int64) error {
	switch first, ok := r.orphans[h.term]; {
	case h.kind == kindDecision:
	case !ok:
		r.orphans[h.term] = h.serial
	case h.confirmed >= first:
		return fmt.Errorf("%w: the topic has been compacted or damaged before offset %d", ErrIncomplete, offset)
	}
	return nil
}

func (r *Reader) count(k kind, size int64) {
	r.at.base.changeBytes += size
	switch {
	case r.rewrite != nil && k == kindPiece:
		r.rewrite.stateBytes += size
	case r.rewrite != nil:
		r.rewrite.changeBytes += size
	}
}

// beginTerm drops what the last writer has left unfinished.
func (r *Reader) beginTerm(term Term) {
	r.term = term
	r.rewrite = nil
	r.entry = assembly{}
}

func (r *Reader) addPart(h *header, record *stream.Record) {
	if h.kind == kindDecision {
		if r.decision.add(h, record.Value) {
			r.unapplied = append(r.unapplied, r.decision.payload...)
		}
		return
	}
	if h.serial <= r.at.serial || !r.entry.add(h, record.Value) {
		return
	}

	r.at.serial++
	if h.kind == kindChanges && meta.DeletesRange(r.entry.payload) {
		r.at.lastDrop = record.Offset
	}
	switch {
	case h.kind == kindChanges, h.kind == kindPiece && !r.isWhole:
		r.unapplied = append(r.unapplied, r.entry.payload...)
	case r.isBegin(h, record.Offset):
		r.rewrite = &base{offset: record.Offset, time: record.Timestamp}
	case r.isEnd(h) && r.rewrite != nil:
		r.at.base = *r.rewrite
		r.rewrite = nil
		r.isWhole = true
	}
}
