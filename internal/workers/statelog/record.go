package statelog

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Log is the partition that holds the state. Only Bounds and Trim are called concurrently with other methods.
type Log interface {
	// Append returns the offsets once the replicas have the records. After an error, any of them may be there.
	Append(ctx context.Context, records []stream.Record) (offsets []int64, err error)
	// Read waits for records from an offset on. It may return none. Errors: kafka.ErrOffsetOutOfRange.
	Read(ctx context.Context, from int64, isolation stream.Isolation) (records []stream.Record, next int64, err error)
	// Bounds returns the log start, and the end that is visible after that.
	Bounds(ctx context.Context, isolation stream.Isolation) (start, end int64, err error)
	// LinkBytes returns how many bytes reach the log in a few seconds. It may measure that first, if many are wanted.
	LinkBytes(ctx context.Context, wanted int) int
	// Trim removes the records below an offset.
	Trim(ctx context.Context, before int64) error
}

const (
	magic = "runnel.state"
	// The format of a record also covers the keys and values of the store. Entries and decisions have raisedFormat once the store may
	// have the forms of meta.Store.RaiseFormat. A creation and a claim hold nothing of the store, and keep firstFormat.
	firstFormat  = 1
	raisedFormat = 2
	// partBytes fits into the smallest request that a client can be limited to.
	partBytes = 64 << 10
	// recordOverhead is about what a record in a batch of its own takes beside its value.
	recordOverhead = 100
)

// kind says what a record belongs to. The numbers are stored.
type kind int64

const (
	kindCreation kind = 1
	kindClaim    kind = 2
	kindDecision kind = 3 // changes that are part of a transaction
	// The others are entries, which have serial numbers.
	kindChanges kind = 4
	kindBegin   kind = 5 // of a rewrite
	kindPiece   kind = 6
	kindEnd     kind = 7
	// A key stores these as kindChanges, and has their real numbers among its laterFields.
	kindExtractBegin kind = 8
	kindExtractEnd   kind = 9
)

// Term is the time of one writer.
type Term struct {
	Number int64 // the offset of its claim
	writer int64 // random, since a log that has lost its end gives that offset to another record
}

func (t Term) claim() []stream.Record {
	return header{kind: kindClaim, term: Term{writer: t.writer}}.records(nil)
}

// header is the key of a record.
type header struct {
	kind        kind
	term        Term
	serial      int64 // random for a creation and a decision
	part, parts int64
	confirmed   int64 // the last entry that the writer knew to be in the log
	extract     extract
	isRaised    bool // it has raisedFormat
}

func (h *header) fields() [7]*int64 {
	return [...]*int64{(*int64)(&h.kind), &h.term.Number, &h.term.writer, &h.serial, &h.part, &h.parts, &h.confirmed}
}

// laterFields returns the optional fields of a key, which are encoded after those of fields. A key may end before them.
func (h *header) laterFields(laterKind *kind) [3]*int64 {
	return [...]*int64{(*int64)(laterKind), &h.extract.offset, &h.extract.base}
}

func (h header) encode() []byte {
	var laterKind kind
	if h.kind > kindEnd {
		laterKind = h.kind
		h.kind = kindChanges
	}
	key := append([]byte(magic), firstFormat)
	if h.isRaised {
		key[len(magic)] = raisedFormat
	}
	for _, field := range h.fields() {
		key = binary.AppendVarint(key, *field)
	}
	if laterKind != 0 || h.extract != (extract{}) {
		for _, field := range h.laterFields(&laterKind) {
			key = binary.AppendVarint(key, *field)
		}
	}
	if h.extract.storeBytes > 0 {
		key = binary.AppendVarint(key, h.extract.storeBytes)
	}
	return key
}

// headerOf returns the zero header for a record that another program has put into the topic.
func headerOf(r *stream.Record) (h header, err error) {
	rest, ok := bytes.CutPrefix(r.Key, []byte(magic))
	if !ok || len(rest) == 0 {
		return header{}, nil
	}
	h.isRaised = rest[0] == raisedFormat
	if rest[0] != firstFormat && !h.isRaised {
		return header{}, fmt.Errorf("%w: offset %d has the format %d of a later Runnel, and this program reads up to %d; upgrade it",
			kafka.ErrUnsupported, r.Offset, rest[0], raisedFormat)
	}
	rest = rest[1:]
	read := func(field *int64) {
		value, size := binary.Varint(rest)
		ok = ok && size > 0 && value >= 0
		*field = value
		rest = rest[max(size, 0):]
	}
	for _, field := range h.fields() {
		read(field)
	}
	var laterKind kind
	if len(rest) > 0 {
		for _, field := range h.laterFields(&laterKind) {
			read(field)
		}
	}
	if len(rest) > 0 {
		read(&h.extract.storeBytes)
	}
	if !ok || h.kind < kindCreation || h.kind > kindEnd || h.part >= h.parts {
		return header{}, fmt.Errorf("%w: the key at offset %d is not valid", kafka.ErrCorrupt, r.Offset)
	}
	if h.kind == kindChanges && (laterKind == kindExtractBegin || laterKind == kindExtractEnd) {
		h.kind = laterKind
	}
	return h, nil
}

// records divides a payload, which may be empty, into its parts.
func (h header) records(payload []byte) []stream.Record {
	records := make([]stream.Record, max((len(payload)+partBytes-1)/partBytes, 1))
	h.parts = int64(len(records))
	for i := range records {
		size := min(len(payload), partBytes)
		records[i] = stream.Record{Key: h.encode(), Value: payload[:size]}
		if size == 0 {
			records[i].Value = []byte{} // compaction would remove a tombstone
		}
		payload = payload[size:]
		h.part++
	}
	return records
}

// Create marks an empty log as that of a new queue. In any other log it has no effect.
func Create(ctx context.Context, log Log) error {
	_, err := log.Append(ctx, header{kind: kindCreation, serial: rand.Int64()}.records(nil))
	return err
}

// Claim stops all earlier writers, and returns the new term.
func Claim(ctx context.Context, log Log) (Term, error) {
	term := Term{writer: rand.Int64()}
	offsets, err := log.Append(ctx, term.claim())
	if err == nil {
		term.Number = offsets[0]
	}
	return term, err
}

// assembly joins the parts of a payload.
type assembly struct {
	serial, next int64
	payload      []byte
}

// add reports whether the payload is whole. It ignores a part that is not the next one.
func (a *assembly) add(h *header, value []byte) (isWhole bool) {
	if h.part == 0 && h.serial != a.serial {
		*a = assembly{serial: h.serial, payload: a.payload[:0]}
	}
	if h.serial != a.serial || h.part != a.next {
		return false
	}
	a.payload = append(a.payload, value...)
	a.next++
	return a.next == h.parts
}
