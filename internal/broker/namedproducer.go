package broker

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Producers hands out producer ids, and opens named producers.
type Producers struct {
	b     *Broker
	ids   *meta.ProducerIDs
	names namedProducers
}

// NewProducerID returns a producer id that was never used.
func (ps *Producers) NewProducerID() (int64, error) {
	if err := ps.b.beginWriteCall(); err != nil {
		return 0, err
	}
	defer ps.b.endCall()
	return ps.ids.Next()
}

// SequenceHeader is the record header in which a named producer's sequence travels: int64, big-endian.
const SequenceHeader = "runnel.seq"

// namedProducers holds the named producers opened in this run of the engine.
type namedProducers struct {
	chans.Mutex
	byName map[string]*NamedProducer
}

// NamedProducer is a producer whose identity survives restarts. It has one producer id, an epoch for each instance, and
// the last source sequence in each partition.
type NamedProducer struct {
	b    *Broker
	name string

	// mu is taken after the lock of a NamedProducerState: an append needs both.
	mu struct {
		sync.Mutex
		id    int64
		epoch int16
	}
}

func (n *NamedProducer) set(id int64, epoch int16) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.id, n.mu.epoch = id, epoch
}

// OpenNamedProducer makes the caller the only live instance of the named producer: earlier ones get kafka.ErrFenced
// from now on. The log alone would fence them only after the new instance's first write. The epoch is durable by the return.
func (ps *Producers) OpenNamedProducer(name string) (n *NamedProducer, id int64, epoch int16, err error) {
	if err := ps.b.beginWriteCall(); err != nil {
		return nil, 0, 0, err
	}
	defer ps.b.endCall()
	ps.names.Lock()
	defer ps.names.Unlock()
	n = ps.names.byName[name]
	if n == nil {
		n = &NamedProducer{b: ps.b, name: name}
	}
	last, known, err := ps.b.meta.Name(name)
	if err != nil {
		return nil, 0, 0, err
	}
	next := meta.ProducerIdentity{ProducerID: last.ProducerID, Epoch: last.Epoch + 1}
	if known && last.Epoch == math.MaxInt16 {
		// The epochs are used up, so the name needs a new producer id. Replay finds records by id, so first fence the old
		// id and checkpoint its sequences.
		n.set(last.ProducerID, kafka.NoEpoch)
		if err := ps.checkpointProducer(name, last.ProducerID); err != nil {
			return nil, 0, 0, err
		}
		known = false
	}
	if !known {
		id, err := ps.ids.Next()
		if err != nil {
			return nil, 0, 0, err
		}
		next = meta.ProducerIdentity{ProducerID: id}
	}
	if err := ps.b.meta.SetName(name, next); err != nil {
		return nil, 0, 0, err
	}
	n.set(next.ProducerID, next.Epoch)
	if ps.names.byName == nil {
		ps.names.byName = map[string]*NamedProducer{}
	}
	ps.names.byName[name] = n
	return n, next.ProducerID, next.Epoch, nil
}

// checkpointProducer checkpoints a named producer in every partition.
func (ps *Producers) checkpointProducer(name string, id int64) error {
	for _, t := range ps.b.Catalog.sortedTopics() {
		for _, p := range t.UsedPartitions() {
			if err := p.checkpointProducer(name, id); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *Partition) checkpointProducer(name string, id int64) error {
	st, err := p.namedState(name, id)
	if err != nil {
		return err
	}
	st.Lock()
	defer st.Unlock()
	if err := st.f.l.Flush(context.Background()); err != nil {
		return err
	}
	return p.saveNamed([]savedState{{name, meta.Sequence{Sequence: st.last, Next: st.next}}})
}

// checkpointProducers durably checkpoints every named producer that has written to the partition. It runs before
// records that carry their sequences are removed.
func (p *Partition) checkpointProducers() error {
	f := p.handle.Load()
	if f == nil {
		return nil
	}
	names, err := p.b.meta.Names()
	if err != nil || len(names) == 0 {
		return err
	}
	for _, n := range names {
		last := f.l.LastOffset(n.ProducerID)
		if last < 0 {
			continue
		}
		cp, err := p.b.meta.Sequence(p.id, n.Name)
		if err != nil {
			return err
		}
		if cp.Next > last {
			continue
		}
		if err := p.loadStateDespiteDamage(n.Name, n.ProducerID); err != nil {
			return err
		}
	}
	states := p.named.snapshot(f)
	if len(states) == 0 {
		return nil
	}
	// Flush moves the recovery point too. Data after that may be cut as a torn tail, and a checkpoint must not be ahead
	// of the log.
	if err := f.l.Flush(context.Background()); err != nil && !errors.Is(err, kafka.ErrDiskFull) {
		// ErrDiskFull is tolerated: it concerns index files, which can wait.
		return err
	}
	if err := p.saveNamed(states); err != nil {
		return err
	}
	return p.b.meta.Sync()
}

// CheckEpoch returns the producer id, or kafka.ErrFenced if epoch is not the live instance's epoch.
func (n *NamedProducer) CheckEpoch(epoch int16) (id int64, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if epoch != n.mu.epoch {
		return 0, fmt.Errorf("%w: producer %q", kafka.ErrFenced, n.name)
	}
	return n.mu.id, nil
}

// NamedProducerState is a named producer's position in one partition, valid for one LogHandle. It is locked during an
// append, so that checking the sequence, appending the batch and advancing the sequence are one step.
type NamedProducerState struct {
	sync.Mutex
	f    *LogHandle
	last int64 // sequence of the last record in the log
	next int64 // first offset that last does not account for
}

// namedStates holds the states of the named producers in one partition.
type namedStates struct {
	sync.Mutex
	byName map[string]*NamedProducerState
}

// State returns the producer's position in p. A fenced instance gets kafka.ErrFenced.
func (n *NamedProducer) State(p *Partition, epoch int16) (*NamedProducerState, error) {
	if err := p.b.beginCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	id, err := n.CheckEpoch(epoch)
	if err != nil {
		return nil, err
	}
	return p.namedState(n.name, id)
}

// LastSequence returns the sequence of a named producer's last record in p, or 0. It fences no instance, and writes nothing.
func (p *Partition) LastSequence(name string) (int64, error) {
	if err := p.b.beginCall(); err != nil {
		return 0, err
	}
	defer p.b.endCall()
	identity, isKnown, err := p.b.meta.Name(name)
	if err != nil || !isKnown {
		return 0, err
	}
	state, err := p.namedState(name, identity.ProducerID)
	if err != nil {
		return 0, err
	}
	state.Lock()
	defer state.Unlock()
	return state.last, nil
}

// Log returns the handle that the state belongs to.
func (s *NamedProducerState) Log() *LogHandle { return s.f }

// LastSequence is the sequence of the producer's last record in the partition, or 0. The caller holds the lock.
func (s *NamedProducerState) LastSequence() int64 { return s.last }

// NextOffset is the offset after the producer's last record, or a later one. The caller holds the lock.
func (s *NamedProducerState) NextOffset() int64 { return s.next }

// Append appends a batch for the instance with this epoch. sequence is the last sequence in the batch, or 0 if no
// record has one. The caller holds the lock of s.
func (n *NamedProducer) Append(
	s *NamedProducerState, epoch int16, b batch.Batch, sequence int64, o log.AppendOptions,
) (log.Appended, error) {
	if _, err := n.CheckEpoch(epoch); err != nil {
		return log.Appended{}, err
	}
	a, err := s.f.AppendWith(b, o)
	if err != nil || a.Duplicate {
		return a, err
	}
	s.next = a.Last + 1
	if sequence != 0 {
		s.last = sequence
	}
	return a, nil
}

// namedState returns a named producer's state, and loads it on first use.
func (p *Partition) namedState(name string, id int64) (*NamedProducerState, error) {
	f, err := p.ensureOpen()
	if err != nil {
		return nil, err
	}
	p.named.Lock()
	defer p.named.Unlock()
	if p.handle.Load() != f {
		return nil, f.explainClosed(kafka.ErrClosed) // reopened meanwhile
	}
	if st := p.named.byName[name]; st != nil && st.f == f {
		return st, nil
	}
	st, err := p.readState(f, name, id, nil)
	if err != nil {
		if ferr := f.l.Err(); ferr != nil {
			return nil, ferr // it has failed meanwhile, and recovery may be cutting what was read
		}
		return nil, kafka.Storage(f.explainClosed(err))
	}
	if p.named.byName == nil {
		p.named.byName = map[string]*NamedProducerState{}
	}
	p.named.byName[name] = st
	return st, nil
}

// readState loads a named producer's state. The checkpoint may lag, so the headers of later records are replayed, up to
// the last offset that the log knows for the producer id. See replay for onDamage.
func (p *Partition) readState(f *LogHandle, name string, id int64, onDamage func(err error)) (*NamedProducerState, error) {
	cp, err := p.b.meta.Sequence(p.id, name)
	if err != nil {
		return nil, err
	}
	l := f.l
	st := &NamedProducerState{f: f, last: cp.Sequence, next: max(cp.Next, l.StartOffset())}
	end := l.LastOffset(id) + 1
	if cp.Next > l.EndOffset() { // the log has lost its end: replay all that is left
		st.last = 0
		st.next = l.StartOffset()
		end = l.EndOffset()
	}
	if err := st.replay(l, id, end, onDamage); err != nil {
		return nil, err
	}
	if st.last == 0 {
		st.last = cp.Sequence
	}
	return st, nil
}

// loadStateDespiteDamage loads a named producer's state. Damage must not block retention forever, so it is reported and
// skipped. The result is then checkpointed: the damaged records are lost, and the readable ones are about to be
// removed.
func (p *Partition) loadStateDespiteDamage(name string, id int64) error {
	_, err := p.namedState(name, id)
	f := p.handle.Load()
	if !errors.Is(err, kafka.ErrCorrupt) || f == nil {
		return err
	}
	st, err := p.readState(f, name, id, func(err error) { _ = f.ReadError(err) })
	if err != nil {
		return f.explainClosed(err)
	}
	if err := f.l.WaitDurable(context.Background(), st.next); err != nil {
		return err
	}
	return p.saveNamed([]savedState{{name, meta.Sequence{Sequence: st.last, Next: st.next}}})
}

// replay reads the records after the checkpoint, up to the producer's last one. If onDamage is set, damage is passed to
// it and skipped. Otherwise damage is an error.
func (s *NamedProducerState) replay(l *log.Log, id, end int64, onDamage func(err error)) error {
	c := l.NewCursor(s.next)
	defer c.Close()
	var decompressor batch.Decompressor
	for s.next < end {
		b, err := c.Next(l.EndOffset())
		var damaged *kafka.CorruptError
		switch {
		case onDamage != nil && errors.As(err, &damaged) && damaged.To > s.next:
			onDamage(err)
			s.next = damaged.To
			c.MoveTo(s.next)
			continue
		case errors.Is(err, kafka.ErrOffsetOutOfRange) && s.next < l.StartOffset():
			s.next = l.StartOffset()
			c.MoveTo(s.next)
			continue
		}
		if b == nil || err != nil {
			return err
		}
		if err := s.replayBatch(c, b, id, &decompressor); err != nil {
			return err
		}
		s.next = c.Offset()
	}
	return nil
}

func (s *NamedProducerState) replayBatch(
	c *log.Cursor, b batch.Batch, id int64, decompressor *batch.Decompressor,
) (err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	if b.ProducerID() != id {
		return nil
	}
	_, err = decompressor.EachRecord(b, new([]byte), log.MaxDecompressed, func(r *batch.Record) bool {
		if v, ok := r.Header(SequenceHeader); ok && len(v) == 8 {
			s.last = max(s.last, int64(binary.BigEndian.Uint64(v)))
		}
		return true
	})
	return err
}

type savedState struct {
	name string
	seq  meta.Sequence
}

// snapshot copies the states before a sync that will cover them. A locked state has no append in flight, so it is valid
// up to the log end.
func (ns *namedStates) snapshot(f *LogHandle) []savedState {
	ns.Lock()
	defer ns.Unlock()
	var out []savedState
	for name, st := range ns.byName {
		if st.f != f {
			continue
		}
		st.Lock()
		out = append(out, savedState{name, meta.Sequence{Sequence: st.last, Next: f.EndOffset()}})
		st.Unlock()
	}
	return out
}

// saveNamed checkpoints states whose records are durable. It does not sync: a checkpoint may lag, but never lead.
func (p *Partition) saveNamed(states []savedState) error {
	if len(states) == 0 {
		return nil
	}
	b := p.b.meta.NewBatch()
	for _, s := range states {
		b.SetSequence(p.id, s.name, s.seq)
	}
	return b.Commit(false)
}

// LastSequences returns the last sequence of each named producer that has one in the partition. It does not fence any producer.
func (p *Partition) LastSequences() (map[string]int64, error) {
	if err := p.b.beginWriteCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	f, err := p.ensureOpen()
	if err != nil {
		return nil, err
	}
	names, err := p.b.meta.Names()
	if err != nil {
		return nil, err
	}
	last := map[string]int64{}
	for _, n := range names {
		st, err := p.readState(f, n.Name, n.ProducerID, nil)
		if err != nil {
			return nil, f.explainClosed(err)
		}
		if st.last > 0 {
			last[n.Name] = st.last
		}
	}
	return last, nil
}
