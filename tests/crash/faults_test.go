package crash

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A faultMode selects which operations fail, starting at a given one.
type faultMode uint8

const (
	faultOnce  faultMode = iota // only that operation
	faultEver                   // that operation and all later ones
	faultKind                   // that operation and later ones of its kind
	faultTorn                   // that operation, a write, after some of its bytes
	faultFull                   // none, but there is no space left
	faultModes                  // how many modes there are
)

func (m faultMode) String() string {
	return [...]string{"once", "for ever", "its kind for ever", "torn", "full disk"}[m]
}

// A fault makes operations of a disk fail. Safe for concurrent use.
type fault struct {
	At   int // first operation to fail, counted from 1; 0: none
	Mode faultMode
	Err  syscall.Errno
	Free int64  // remaining space for faultFull
	Path string // only paths that contain this count; "": all

	disk *vfs.Sim
	mu   struct {
		sync.Mutex
		n        int
		kind     vfs.OpKind
		healed   bool
		first    string // operation that failed
		lostSync bool   // a sync of a segment has failed
	}
}

func (f *fault) String() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return fmt.Sprintf("operation %d, %s: %s, %v", f.At, f.mu.first, f.Mode, f.Err)
}

// install makes the operations of disk fail.
func (f *fault) install(disk *vfs.Sim) {
	f.disk = disk
	disk.Inject(f.rule)
}

// disable ends the fault.
func (f *fault) disable() {
	f.mu.Lock()
	f.mu.healed = true
	f.mu.Unlock()
	f.disk.Inject(nil)
	f.disk.SetFree(-1)
}

// active reports whether operations may fail now.
func (f *fault) active() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.first != "" && !f.mu.healed
}

// hit reports whether something has failed, or was asked to.
func (f *fault) hit() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.first != ""
}

// syncLost reports whether a sync of a segment has failed since the last call.
func (f *fault) syncLost() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	lost := f.mu.lostSync
	f.mu.lostSync = false
	return lost
}

// matches reports whether operations on a name count.
func (f *fault) matches(name string) bool { return strings.Contains(name, f.Path) }

// rule is called before every operation.
func (f *fault) rule(op vfs.Op) error {
	if !f.matches(op.Name) {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.n++
	if f.At == 0 || f.mu.healed || f.mu.n < f.At {
		return nil
	}
	if f.mu.n == f.At {
		f.mu.first, f.mu.kind = op.String(), op.Kind
	}
	fails := f.mu.n == f.At
	switch f.Mode {
	case faultEver:
		fails = true
	case faultKind:
		fails = op.Kind == f.mu.kind
	case faultFull:
		if fails {
			f.disk.SetFree(f.Free)
		}
		return nil
	}
	if !fails {
		return nil
	}
	err := f.cause(op)
	if f.Mode == faultTorn && op.Kind == vfs.OpWrite && op.Len > 0 {
		return vfs.Torn{N: op.N % op.Len, Err: err}
	}
	if op.Kind == vfs.OpSync && isSegment(op.Name) {
		f.mu.lostSync = true
	}
	return err
}

// cause is the error as a file system would return it.
func (f *fault) cause(op vfs.Op) error {
	err := error(&fs.PathError{Op: op.Kind.String(), Path: op.Name, Err: f.Err})
	if f.Err == syscall.ENOSPC {
		err = fmt.Errorf("%w: %w", err, vfs.ErrNoSpace)
	}
	return err
}

// caused reports whether an error comes from the fault.
func (f *fault) caused(err error) bool {
	if f.Mode == faultFull {
		return errors.Is(err, vfs.ErrNoSpace) || errors.Is(err, kafka.ErrDiskFull)
	}
	return errors.Is(err, f.Err)
}

// count is the number of operations so far.
func (f *fault) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.n
}

func isSegment(name string) bool {
	return strings.HasSuffix(name, ".log") && !strings.Contains(name, "/meta/")
}

// A sendResult is the reported result of sending a record.
type sendResult uint8

const (
	fatePending sendResult = iota // no result yet, or an unknown outcome: the record may exist
	fateFailed                    // it has not been appended
	fateKept                      // it is stored at its offset
)

// A ledgerRecord is a record that was sent once, and perhaps again with the same name and sequence.
type ledgerRecord struct {
	id     uint64
	client int
	tp     stream.TopicPartition
	name   string // of a named producer
	fate   sendResult
	acks   stream.Acks
	offset int64 // -1 if it is not known
	fails  int   // failures of the partition before the record was sent
	again  bool  // sent more than once, so its order is unknown
	doubt  bool  // an earlier attempt had an unknown outcome
}

// A faultLedger records the results that clients got from an engine with a failing disk. A failed partition may lose
// unsynced records and reuse their offsets, so the book identifies records by their contents.
type faultLedger struct {
	mu struct {
		sync.Mutex
		records map[uint64]*ledgerRecord
		fails   map[stream.TopicPartition]int
		commits map[stream.TopicPartition]ledgerCommit
		last    map[ledgerName]int64 // last sequence sent by each named producer
		bad     []error
	}
}

type ledgerName struct {
	name string
	tp   stream.TopicPartition
}

// A ledgerCommit holds the possible values of a group's offset.
type ledgerCommit struct {
	acked int64
	may   []int64 // requested since, but not acknowledged
}

func newFaultLedger() *faultLedger {
	l := &faultLedger{}
	l.mu.records = map[uint64]*ledgerRecord{}
	l.mu.fails = map[stream.TopicPartition]int{}
	l.mu.commits = map[stream.TopicPartition]ledgerCommit{}
	l.mu.last = map[ledgerName]int64{}
	return l
}

// ledgerValue returns a record's value: its id and bytes derived from it.
func ledgerValue(id uint64) []byte {
	r := random(id, 11)
	return append(binary.BigEndian.AppendUint64(nil, id), fill(r, r.IntN(400))...)
}

func (l *faultLedger) wrong(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.bad = append(l.mu.bad, err)
}

func (l *faultLedger) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Join(l.mu.bad...)
}

// failed notes that a partition has failed, so records after its durable end may be lost.
func (l *faultLedger) failed(tp stream.TopicPartition) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.fails[tp]++
}

// sending adds a record that is about to be sent.
func (l *faultLedger) sending(client int, name string, tp stream.TopicPartition, acks stream.Acks) *ledgerRecord {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &ledgerRecord{
		id: uint64(len(l.mu.records) + 1), client: client, name: name, tp: tp, acks: acks, fails: l.mu.fails[tp],
	}
	l.mu.records[r.id] = r
	return r
}

// answered notes a record's result.
func (l *faultLedger) answered(r *ledgerRecord, rc stream.Receipt, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case r.acks == stream.AcksNone: // the result guarantees nothing
	case err == nil:
		r.fate, r.offset, r.acks = fateKept, rc.Offset, rc.Acks // a duplicate's offset is not known
	case errors.Is(err, stream.ErrOutcomeUnknown):
		r.fate, r.doubt = fatePending, true
	case r.fate == fatePending && !r.doubt:
		r.fate = fateFailed
	}
}

// nameOf is the name of the producer of a record that has been checked.
func (l *faultLedger) nameOf(r *stream.Record) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.records[binary.BigEndian.Uint64(r.Value)].name
}

// next returns a sequence greater than any that the named producer has sent.
func (l *faultLedger) next(name string, tp stream.TopicPartition) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := ledgerName{name, tp}
	l.mu.last[k]++
	return l.mu.last[k]
}

// committing and committed record offsets before and after a commit.
func (l *faultLedger) committing(o stream.Offsets) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, at := range o {
		c, known := l.mu.commits[tp]
		if !known {
			c.acked = -1
		}
		c.may = append(c.may, at.Offset)
		l.mu.commits[tp] = c
	}
}

func (l *faultLedger) committed(o stream.Offsets) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, at := range o {
		l.mu.commits[tp] = ledgerCommit{acked: at.Offset}
	}
}

// checkCommits compares a group's offsets with what was acknowledged. (E3)
func (l *faultLedger) checkCommits(got stream.Offsets, ends stream.Offsets) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, c := range l.mu.commits {
		is := int64(-1)
		if o, ok := got[tp]; ok {
			is = o.Offset
		}
		if is != c.acked && !slices.Contains(c.may, is) {
			return fmt.Errorf("E3: %v has committed offset %d, acknowledged was %d, without an answer %d", tp, is, c.acked, c.may)
		}
		if end, ok := ends[tp]; ok && is > end.Offset {
			return fmt.Errorf("E3: %v has committed offset %d beyond its end %d", tp, is, end.Offset)
		}
	}
	return nil
}

// checkRecords compares partitions with the acknowledgements. After a power cut, unsynced records may be missing.
func (l *faultLedger) checkRecords(got map[stream.TopicPartition][]stream.Record, cut bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for tp, rs := range got {
		seen := map[uint64]bool{}
		last := map[int]uint64{}
		epoch := int32(0)
		for i := range rs {
			r := &rs[i]
			if r.Offset != int64(i) || r.LeaderEpoch < epoch {
				return fmt.Errorf("A5: record %d of %v is at offset %d, epoch %d after %d", i, tp, r.Offset, r.LeaderEpoch, epoch)
			}
			epoch = r.LeaderEpoch
			if len(r.Value) < 8 || !bytes.Equal(r.Value, ledgerValue(binary.BigEndian.Uint64(r.Value))) {
				return fmt.Errorf("A4: record %d of %v is not what was sent", i, tp)
			}
			id := binary.BigEndian.Uint64(r.Value)
			sent := l.mu.records[id]
			switch {
			case sent == nil || sent.tp != tp:
				return fmt.Errorf("A4: record %d of %v was never sent there", i, tp)
			case sent.fate == fateFailed:
				return fmt.Errorf("F4: record %d of %v is there, but its append had failed: %+v", i, tp, *sent)
			case seen[id]:
				return fmt.Errorf("C1: record %d of %v is there twice: %+v", i, tp, *sent)
			case sent.fate == fateKept && sent.offset >= 0 && sent.offset != r.Offset:
				return fmt.Errorf("A1: record %d of %v was acknowledged otherwise: %+v", i, tp, *sent)
			case id < last[sent.client] && !sent.again:
				return fmt.Errorf("A3: record %d of %v, %+v, comes after number %d of the same client",
					i, tp, *sent, last[sent.client])
			}
			seen[id] = true
			if !sent.again {
				last[sent.client] = id
			}
		}
		for _, id := range slices.Sorted(maps.Keys(l.mu.records)) {
			r := l.mu.records[id]
			if r.tp != tp || r.fate != fateKept || seen[id] {
				continue
			}
			if r.acks == stream.AcksSynced {
				return fmt.Errorf("A2: of %d records in %v this one is missing: %+v", len(rs), tp, *r)
			}
			if !cut && r.fails == l.mu.fails[tp] {
				return fmt.Errorf("A1: of %d records in %v, which has failed %d times, this one is missing: %+v",
					len(rs), tp, r.fails, *r)
			}
		}
	}
	return nil
}
