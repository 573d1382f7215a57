package jobtable

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A key begins with the number of an Index, or with one of these.
const (
	kindHistoryID = 'h'
	kindKeyQueue  = 'k'
	kindNote      = 'n'
	kindLink      = kindNote + 1
	kindVoucher   = 'r'

	// These kinds are stored under AllPartitions.
	kindOwner  = 'i'
	kindDeadID = 'd'
	kindDelta  = 'y'

	kindDeadFacts     = 'f'
	kindAcceptedKinds = 'j'

	// These kinds are under AllPartitions too. Package meta uses 'x'.
	kindMailbox        = 'b'
	kindBox            = 'c'
	kindClosedMailbox  = 'e'
	kindSendKey        = 'k'
	kindMessage        = 'm'
	kindSendKeyAge     = 't'
	kindUndoMark       = 'u'
	kindEndingID       = 'w'
	kindDueStart       = 'p'
	kindStart          = 's'
	kindDroppedMessage = 'z'
)

// maxOffset keeps sums of stored offsets from overflowing.
const maxOffset = 1 << 61

func corrupt(what string, value []byte) error {
	return fmt.Errorf("%w: metadata key %s holds %d unexpected bytes", kafka.ErrCorrupt, what, len(value))
}

// CheckKey returns kafka.ErrCorrupt if a key of a partition, or of AllPartitions, does not decode. The key lacks the prefix
// and is not empty.
func CheckKey(partition int32, key, value []byte) (err error) {
	switch kind := key[0]; {
	case partition == AllPartitions && kind == kindOwner:
		_, err = decodeOwner(value)
	case partition == AllPartitions && kind == kindDelta:
		err = decodeDelta(value, func(*op) error { return nil })
	case partition == AllPartitions && kind == kindDeadFacts:
		_, err = decodeDeadFacts(value)
	case partition == AllPartitions && kind == kindAcceptedKinds:
		_, _, err = decodeAcceptedKinds(value)
	case partition == AllPartitions:
		err = checkMailKey(key, value)
	case kind == kindKeyQueue:
		_, err = decodeKeyQueue(value)
	case kind == kindHistoryID:
	case kind == kindNote:
		err = checkNote(key, value)
	case kind == kindLink:
		_, err = decodeLink(value)
	case kind == kindVoucher:
		_, err = decodeVoucher(key, value)
	default:
		err = checkRow(key, value)
	}
	return err
}

func checkRow(key, value []byte) error {
	entries, err := appendRow(nil, key, value)
	for _, e := range entries {
		err = cmp.Or(err, checkEntry(Index(key[0]), e.Entry, e.value))
	}
	return err
}

func checkEntry(i Index, e Entry, value []byte) (err error) {
	switch i {
	case ByOffset:
		_, err = decodeJob(e.Offset, value)
	case Scheduled.Index(), Retrying.Index():
		if len(value) > 0 {
			_, err = decodeJob(e.Offset, value)
		}
	case Arrivals:
		_, err = decodeArrival(e, value)
	case Reports:
		_, err = decodeEnd(value)
	case History:
		_, err = decodeChunk(e, value)
	case HistoryByOffset:
		_, err = decodeRun(e, value)
	}
	return err
}

func appendVarints(v []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		v = binary.AppendVarint(v, n)
	}
	return v
}

func appendText(v []byte, text string) []byte {
	return append(appendVarints(v, int64(len(text))), text...)
}

// appendBytes appends b as appendText would, with a flag before it that distinguishes nil from empty.
func appendBytes(v, b []byte) []byte {
	if b == nil {
		return appendVarints(v, 0)
	}
	return appendText(appendVarints(v, 1), string(b))
}

// reader decodes signed varints. After a failure it returns zeros.
type reader struct {
	rest   []byte
	failed bool
}

func (r *reader) require(ok bool) { r.failed = r.failed || !ok }

func (r *reader) number() int64 {
	n, size := binary.Varint(r.rest)
	r.require(size > 0)
	if r.failed {
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

// upTo reads a number from 0 to limit.
func (r *reader) upTo(limit int64) int64 {
	n := r.number()
	r.require(0 <= n && n <= limit)
	if r.failed {
		return 0
	}
	return n
}

// slice reads a length of at most limit, and that many bytes, which it does not copy.
func (r *reader) slice(limit int64) []byte {
	n := r.upTo(limit)
	r.require(n <= int64(len(r.rest)))
	if r.failed {
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// text is like slice, but returns a copy.
func (r *reader) text(limit int64) string { return string(r.slice(limit)) }

// bytes reads a result of appendBytes, and copies it.
func (r *reader) bytes() []byte {
	if r.upTo(1) == 0 {
		return nil
	}
	return append([]byte{}, r.slice(math.MaxInt32)...)
}

const entryKeyLength = 17

// key returns the key of an entry.
func (e Entry) key(i Index) string { return string(e.appendKey(make([]byte, 0, entryKeyLength), i)) }

// appendKey appends the key of an entry. The sign bit is flipped, so that negative numbers come first.
func (e Entry) appendKey(k []byte, i Index) []byte {
	k = binary.BigEndian.AppendUint64(append(k, byte(i)), uint64(e.At)^1<<63)
	return binary.BigEndian.AppendUint64(k, uint64(e.Offset))
}

func decodeEntry(k []byte) (Entry, error) {
	if len(k) != entryKeyLength {
		return Entry{}, corrupt("index of jobs", k)
	}
	return Entry{int64(binary.BigEndian.Uint64(k[1:]) ^ 1<<63), int64(binary.BigEndian.Uint64(k[9:]))}, nil
}

func (s State) isStored() bool { return slices.Contains(States, s) }

// extendedJob is a bit in the stored byte of a job's state. It says that the job's numbers begin with two extra ones: Followers,
// and the flags above the lowest eight.
const extendedJob = 0x80

func (j *Job) appendTo(v []byte) []byte {
	state := len(v)
	v = append(v, byte(j.State), byte(j.Flags), j.Crashes)
	if further := int64(j.Flags >> 8); j.Followers > 0 || further != 0 {
		v[state] |= extendedJob
		v = appendVarints(v, j.Followers, further)
	}
	v = appendVarints(v, int64(j.Attempts), j.Key, j.NotBefore, j.Since, j.ReadyBatch, j.RetryAt, j.Time, int64(len(j.ID)))
	return append(append(v, j.ID...), j.Reason...)
}

// decodeJob decodes the span that ends at the offset last.
func decodeJob(last int64, v []byte) (Job, error) {
	if len(v) < 3 {
		return Job{}, corrupt("job", v)
	}
	j := Job{State: State(v[0] &^ extendedJob), Flags: Flags(v[1]), Crashes: v[2]}
	r := reader{rest: v[3:]}
	if v[0]&extendedJob != 0 {
		j.Followers = r.upTo(last)
		j.Flags |= Flags(r.upTo(math.MaxUint16)) << 8
	}
	j.Offset = last - j.Followers
	j.Attempts = int32(r.upTo(math.MaxInt32))
	for _, field := range [...]*int64{&j.Key, &j.NotBefore, &j.Since, &j.ReadyBatch, &j.RetryAt, &j.Time} {
		*field = r.number()
	}
	j.ID = r.text(MaxID)
	j.Reason = string(r.rest)
	if r.failed || !j.State.isStored() {
		return Job{}, corrupt("job", v)
	}
	return j, nil
}

func keyQueueKey(key int64) string {
	return string(binary.BigEndian.AppendUint64([]byte{kindKeyQueue}, uint64(key)))
}

func (q *KeyQueue) encode() []byte {
	return appendVarints(make([]byte, 0, 8), q.Slots, q.Held, q.heldFrom)
}

func decodeKeyQueue(v []byte) (KeyQueue, error) {
	r := reader{rest: v}
	q := KeyQueue{Slots: r.number(), Held: r.number(), heldFrom: r.number()}
	if r.failed {
		return KeyQueue{}, corrupt("queue of a key", v)
	}
	return q, nil
}

func ownerKey(id string) string { return string(rune(kindOwner)) + id }

func (o *Owner) encode() []byte {
	v := appendVarints(make([]byte, 0, 24), int64(o.Partition), o.Offset)
	if !o.IsOpen() {
		v = appendVarints(v, o.Time, int64(o.Attempts), int64(o.List), o.Event)
	}
	return v
}

func decodeOwner(v []byte) (o Owner, err error) {
	r := reader{rest: v}
	o.Partition = int32(r.upTo(math.MaxInt32))
	o.Offset = r.number()
	if len(r.rest) > 0 {
		o.List = AcceptedIDs
		o.Time = r.number()
		o.Attempts = int32(r.upTo(math.MaxInt32))
	}
	if len(r.rest) > 0 { // a stored owner may end before these fields
		o.List = Index(r.upTo(int64(indexCount)))
		o.Event = r.number()
		r.require(o.List == AcceptedIDs || o.List == FreedIDs)
	}
	if r.failed {
		return Owner{}, corrupt("owner of a job id", v)
	}
	return o, nil
}

func deadIDPrefix(id string) string { return string([]byte{kindDeadID, byte(len(id))}) + id }

func deadIDKey(id string, at Location) string {
	k := binary.BigEndian.AppendUint32([]byte(deadIDPrefix(id)), uint32(at.Partition))
	return string(binary.BigEndian.AppendUint64(k, uint64(at.Offset)))
}

func decodeLocation(k []byte) (Location, error) {
	if len(k) != 12 {
		return Location{}, corrupt("id of a dead job", k)
	}
	return Location{int32(binary.BigEndian.Uint32(k)), int64(binary.BigEndian.Uint64(k[4:]))}, nil
}

func deltaKey(number int64) string {
	return string(binary.BigEndian.AppendUint64([]byte{kindDelta}, uint64(number)))
}

// maxDeltas is far above what Limits.DeltaBytes allows.
const maxDeltas = 1 << 24

func decodeDeltaKey(k []byte) (int64, error) {
	if len(k) != len(deltaKey(0)) || binary.BigEndian.Uint64(k[1:]) > maxDeltas {
		return 0, corrupt("delta of jobs", k)
	}
	return int64(binary.BigEndian.Uint64(k[1:])), nil
}

// heldBackTag marks Arrival.HeldBack in a stored arrival. The pair is stored like an open transaction, with the tag in place of
// the producer id. No transaction has this id.
const heldBackTag = -1

func (a *Arrival) encode() []byte {
	v := appendVarints(make([]byte, 0, 16), int64(a.Epoch), a.From, a.To-a.From)
	for _, txn := range a.OpenTxns {
		v = appendVarints(v, txn.ProducerID, txn.First)
	}
	if a.HeldBack > 0 {
		v = appendVarints(v, heldBackTag, a.HeldBack)
	}
	return v
}

func decodeArrival(e Entry, v []byte) (Arrival, error) {
	r := reader{rest: v}
	a := Arrival{Event: e.At, End: e.Offset, Epoch: int32(r.upTo(math.MaxInt32)), From: r.number()}
	a.To = a.From + r.number()
	for len(r.rest) > 0 && !r.failed {
		if producerID := r.number(); producerID == heldBackTag {
			a.HeldBack = r.upTo(maxOffset)
		} else {
			a.OpenTxns = append(a.OpenTxns, OpenTxn{producerID, r.number()})
		}
	}
	a.End += a.HeldBack
	if r.failed {
		return Arrival{}, corrupt("arrival of jobs", v)
	}
	return a, nil
}

// A stored summary begins with a fixed part for the indexes up to this one. The rest is an extension, which a stored
// summary may lack.
const lastFixedIndex = FreedSlots

// The flags of a summary's extension.
const (
	summaryHasDeltas = 1 << iota
	summaryHasKeyIndex
	summaryHasPages
)

// AppendTo appends the stored form of the summary.
func (s *Summary) AppendTo(v []byte) []byte {
	v = appendVarints(v, s.Next, s.PerKey, s.Steady, s.Wall, s.sequence, s.unreadable, s.keyQueues)
	rest := s.indexes
	for i := Index(1); i <= lastFixedIndex; i++ {
		var x indexSummary
		if len(rest) > 0 && rest[0].index == i {
			x = rest[0]
			rest = rest[1:]
		}
		v = appendVarints(v, x.entries, x.from.At, x.from.Offset)
	}

	var flags int64
	if s.hasDeltas {
		flags |= summaryHasDeltas
	}
	if s.hasKeyIndex {
		flags |= summaryHasKeyIndex
	}
	if len(s.lastPages) > 0 {
		flags |= summaryHasPages
	}
	v = appendVarints(v, flags, s.Event, s.sharedIDsUntil)
	if len(s.lastPages) > 0 {
		v = appendVarints(v, int64(len(s.lastPages)))
		for _, last := range s.lastPages {
			v = appendVarints(v, int64(last.index), last.At, last.Offset)
		}
	}
	for _, x := range s.indexes {
		if x.index > lastFixedIndex || x.followers > 0 {
			v = appendVarints(v, int64(x.index), x.followers, x.entries, x.from.At, x.from.Offset)
		}
	}
	return v
}

// DecodeSummary reads what AppendTo has written.
func DecodeSummary(v []byte) (_ *Summary, ok bool) {
	r := reader{rest: v}
	s := new(Summary)
	for _, field := range [...]*int64{&s.Next, &s.PerKey, &s.Steady, &s.Wall, &s.sequence, &s.unreadable, &s.keyQueues} {
		*field = r.number()
	}
	var all [indexCount]indexSummary
	readIndex := func(i Index, followers int64) {
		all[i] = indexSummary{i, r.upTo(maxOffset), followers, Entry{r.number(), r.number()}}
	}
	for i := Index(1); i <= lastFixedIndex; i++ {
		readIndex(i, 0)
	}

	s.sharedIDsUntil = s.Wall
	if len(r.rest) > 0 {
		flags := r.upTo(summaryHasDeltas | summaryHasKeyIndex | summaryHasPages)
		s.hasDeltas = flags&summaryHasDeltas != 0
		s.hasKeyIndex = flags&summaryHasKeyIndex != 0
		s.Event = r.number()
		s.sharedIDsUntil = r.number()
		if flags&summaryHasPages != 0 {
			for range r.upTo(int64(indexCount)) {
				s.lastPages = append(s.lastPages, indexed{Index(r.upTo(int64(indexCount - 1))), Entry{r.number(), r.number()}})
			}
		}
	}
	for len(r.rest) > 0 && !r.failed {
		i := Index(r.upTo(int64(indexCount - 1)))
		r.require(i != noIndex)
		readIndex(i, r.upTo(maxOffset))
	}
	for _, x := range all {
		if x.entries > 0 {
			s.indexes = append(s.indexes, x)
		}
	}
	return s, !r.failed
}
