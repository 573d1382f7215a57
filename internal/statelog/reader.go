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
	term        int64
	at          Position
	isWhole     bool  // the store has the whole state
	rewrite     *base // that has begun in this term, and has not ended

	entry, decision assembly
	unapplied       []byte
}

// NewReader returns a reader for a store without queues.
func NewReader(log Log, store *meta.Store) *Reader { return &Reader{log: log, store: store} }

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
		*r = Reader{log: r.log, store: r.store, start: start, next: start}
	}
	return r.readUpTo(ctx, end)
}

// Finish reads up to the claim of a term. It follows a successful CatchUp, and has its errors.
func (r *Reader) Finish(ctx context.Context, term int64) (Position, error) {
	if term < r.next {
		return Position{}, errEndLost
	}
	err := r.readUpTo(ctx, term)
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

func (r *Reader) readUpTo(ctx context.Context, end int64) error {
	for r.next < end {
		records, next, err := r.log.Read(ctx, r.next, stream.ReadCommitted)
		if err != nil {
			return err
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
		r.beginTerm(record.Offset)
		return nil
	case h.kind <= kindCreation || h.term < r.term || record.Offset < h.minOffset:
		return nil
	case h.term > r.term && r.isWhole:
		return gapBefore(record)
	case h.term > r.term: // its claim has been trimmed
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
	if h.confirmed > r.at.serial {
		return gapBefore(record)
	}
	r.addPart(&h, record)
	return nil
}

func gapBefore(record *stream.Record) error {
	return fmt.Errorf("%w: the topic has been compacted or damaged before offset %d", ErrIncomplete, record.Offset)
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
func (r *Reader) beginTerm(term int64) {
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
	// The last append of a writer may have failed in its middle.
	if h.serial != r.at.serial+1 || !r.entry.add(h, record.Value) {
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
