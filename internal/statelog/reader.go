package statelog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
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
}

// Position is what a writer has to know of the log before it. The zero value is that of a log without a state.
type Position struct {
	serial int64 // of the last entry
	base   base
}

// Reader fills a store from a log. It is not safe for concurrent use.
type Reader struct {
	log   Log
	store *meta.Store

	start, next int64 // offsets
	term        Term
	at          Position
	isWhole     bool  // the store has the whole state
	rewrite     *base // that has begun in this term, and has not ended

	// orphans has the first entry of each writer that has not fitted. That is normal for its last append, and damage otherwise.
	orphans         map[Term]int64
	entry, decision assembly
	unapplied       []byte
}

// NewReader returns a reader for a store without queues.
func NewReader(log Log, store *meta.Store) *Reader {
	return &Reader{log: log, store: store, orphans: map[Term]int64{}}
}

// A writer that is still at work keeps a reader from ever reaching the end. What is left is read while the queue stands still.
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
	if start > r.next { // the writer has trimmed the log after a rewrite
		*r = *NewReader(r.log, r.store)
		r.start = start
		r.next = start
	}
	return r.readUpTo(ctx, end)
}

// Finish reads up to the claim of a term. It follows a successful CatchUp, and has its errors.
func (r *Reader) Finish(ctx context.Context, term Term) (Position, error) {
	if term.Number < r.next {
		return Position{}, errEndLost
	}
	err := r.readUpTo(ctx, term.Number)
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
			return fmt.Errorf("%w at offset %d of %d: the topic has lost its end, or has a hanging transaction (see "+
				"Admin.AbortTransaction)", kafka.ErrTimeout, next, end)
		}
		for i := 0; i < len(records) && records[i].Offset < end; i++ {
			if err := r.add(&records[i]); err != nil {
				return err
			}
		}
		if err := r.store.Replay(bytes.NewReader(r.unapplied)); err != nil {
			return err
		}
		r.unapplied = r.unapplied[:0]
		r.next = min(next, end)
	}
	return nil
}

func (r *Reader) add(record *stream.Record) error {
	h, err := headerOf(record)
	if err != nil {
		return err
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
	case h.term.Number > r.term.Number && !r.isWhole: // its claim has been trimmed
		r.beginTerm(h.term)
	}

	if !r.isWhole && r.rewrite == nil {
		if h.kind != kindBegin {
			return nil // a broker that has crashed may show trimmed records again
		}
		r.at.serial = h.serial - 1
		r.unapplied = nil
		if err := r.store.ClearQueues(); err != nil {
			return err
		}
	}
	if h.term != r.term || h.kind != kindDecision && h.serial > r.at.serial+1 {
		return r.addOrphan(&h, record.Offset)
	}
	r.addPart(&h, record)
	return nil
}

// addOrphan passes over a record whose append has failed in its middle, or has followed a loss of the log's end. Its writer has
// stopped there. If that has gone on instead, the log has lost records in its middle.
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
	switch {
	case h.kind == kindChanges, h.kind == kindPiece && !r.isWhole:
		r.unapplied = append(r.unapplied, r.entry.payload...)
	case h.kind == kindBegin:
		r.rewrite = &base{offset: record.Offset, time: record.Timestamp}
	case h.kind == kindEnd && r.rewrite != nil:
		r.at.base = *r.rewrite
		r.rewrite = nil
		r.isWhole = true
	}
}
