package meta

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A remote copy gets the store's contents as a stream of changes. Each is a kind, and then one or two strings with their
// lengths as varints. That is also how pebble encodes a batch, so recording one is a copy.
const (
	changeDelete      = byte(pebble.InternalKeyKindDelete)      // key
	changeSet         = byte(pebble.InternalKeyKindSet)         // key, value
	changeDeleteRange = byte(pebble.InternalKeyKindRangeDelete) // first key, key after the last
)

// Recorder receives the changes of a store. Its methods are called with locks held, and must not block.
type Recorder interface {
	// Record receives the changes of a batch just before they become visible, in the order in which they take effect. It must not
	// keep the slice. Minor changes need not go to the remote copy until there are other changes.
	Record(changes []byte, minor bool)
	// Invalidate says that the store may differ from what has been recorded.
	Invalidate()
}

// recording says how a batch reaches the Recorder.
type recording int8

const (
	recorded recording = iota
	recordedAsMinor
	notRecorded
)

// apply makes a batch visible, and with sync durable.
func (s *Store) apply(db database, b *Batch, sync bool) error {
	if s.o.Recorder == nil {
		return db.Apply(b.b, writeOptions(sync))
	}
	sync = sync && !s.o.IsCache
	if err := s.applyNoWait(db, b, sync); err != nil || !sync {
		return err
	}
	return b.b.SyncWait()
}

// applyNoWait makes a batch visible without waiting for the disk. With sync, the caller must then call the batch's SyncWait.
func (s *Store) applyNoWait(db database, b *Batch, sync bool) error {
	if recorder := s.o.Recorder; recorder != nil {
		s.order.Lock()
		defer s.order.Unlock()
		if s.backfill != nil && !b.b.Empty() {
			if err := s.backfill.note(b.Changes()); err != nil {
				return err
			}
		}
		if b.recording != notRecorded && !b.b.Empty() {
			recorder.Record(b.Changes(), b.recording == recordedAsMinor)
		}
	}
	if sync {
		return db.ApplyNoSyncWait(b.b, pebble.Sync)
	}
	return db.Apply(b.b, pebble.NoSync)
}

// Changes returns what the Recorder will get. It is valid until the batch is changed or committed.
func (b *Batch) Changes() []byte { return b.b.Repr()[batchrepr.HeaderLen:] }

// invalidateRecording tells the Recorder that the store's contents have changed other than by a batch.
func (s *Store) invalidateRecording() {
	if s.o.Recorder != nil {
		s.o.Recorder.Invalidate()
	}
}

// RecordedSnapshot returns a Snapshot that includes all changes which the Recorder got before the call.
func (s *Store) RecordedSnapshot() (*Snapshot, error) {
	s.order.Lock()
	defer s.order.Unlock()
	return s.Snapshot()
}

// changeChunkBytes is how many bytes of changes are handled at a time.
const changeChunkBytes = 1 << 20

// Export calls emit with the changes that make an empty store equal to the snapshot, and closes the snapshot. emit must not
// keep its argument.
func (snap *Snapshot) Export(emit func(changes []byte) error) (err error) {
	defer func() { err = errors.Join(err, snap.Close()) }()
	var chunk []byte
	it := snap.it
	for it.First(); it.Valid(); it.Next() {
		if isLocalKey(it.Key()) {
			continue
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return readError(err)
		}
		chunk = appendString(append(chunk, changeSet), it.Key())
		chunk = appendString(chunk, value)
		if len(chunk) < changeChunkBytes {
			continue
		}
		if err := errors.Join(snap.source.Err(), emit(chunk)); err != nil {
			return err
		}
		chunk = chunk[:0]
	}
	return emit(chunk)
}

func appendString(dst, s []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// Replay applies a stream of changes, without a sync. After an error the store has a part of them.
//
// Errors: kafka.ErrCorrupt for a stream that is not valid; r's; those of a commit.
func (s *Store) Replay(r io.Reader) error {
	b := s.NewBatch()
	err := readChanges(r, func(kind byte, key, value []byte) error {
		switch kind {
		case changeSet:
			b.set(key, value)
		case changeDelete:
			b.delete(key)
		case changeDeleteRange:
			b.deleteRange(key, value)
		}
		if len(b.b.Repr()) < changeChunkBytes {
			return nil
		}
		full := b
		b = s.NewBatch()
		if err := full.Commit(false); err != nil {
			return err
		}
		return s.awaitFlushes()
	})
	if err != nil {
		return err
	}
	return b.Commit(false)
}

const maxUnflushedTables = 8

// awaitFlushes flushes the memtables if too many have piled up, which keeps a replay from running ahead of the disk. The store
// never stalls a commit, so the changes of ten million jobs would otherwise take gigabytes of memory.
func (s *Store) awaitFlushes() error {
	return s.write(func(db database) error {
		if db.Usage().memTables <= maxUnflushedTables {
			return nil
		}
		return db.Flush()
	})
}

// CheckChanges validates a stream of changes by reading it to its end. It returns the same errors as Replay.
func CheckChanges(r io.Reader) error {
	return readChanges(r, func(byte, []byte, []byte) error { return nil })
}

// maxChangeString limits keys and values in a stream. The largest real ones are the states of groups, of some megabytes.
const maxChangeString = 256 << 20

var errInvalidChange = fmt.Errorf("%w: a change of the metadata is not valid", kafka.ErrCorrupt)

// readChanges calls fn with each change. Key and value are valid during the call.
func readChanges(r io.Reader, fn func(kind byte, key, value []byte) error) error {
	in := bufio.NewReader(r)
	var key, value bytes.Buffer
	for {
		kind, err := in.ReadByte()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if kind != changeSet && kind != changeDelete && kind != changeDeleteRange {
			return fmt.Errorf("%w: its kind is %d", errInvalidChange, kind)
		}

		value.Reset()
		err = readString(in, &key)
		if err == nil && kind != changeDelete {
			err = readString(in, &value)
		}
		switch {
		case err == io.EOF || err == io.ErrUnexpectedEOF:
			return fmt.Errorf("%w: it is incomplete", errInvalidChange)
		case err != nil:
			return err
		case key.Len() == 0:
			return fmt.Errorf("%w: its key is empty", errInvalidChange)
		case kind == changeDeleteRange && bytes.Compare(key.Bytes(), value.Bytes()) >= 0:
			continue // the range is empty, which pebble's tables cannot hold
		}
		if err := fn(kind, key.Bytes(), value.Bytes()); err != nil {
			return err
		}
	}
}

// readString reads a length and that many bytes, which replace the contents of into. The buffer grows only as bytes arrive, so a
// wrong length allocates nothing.
func readString(in *bufio.Reader, into *bytes.Buffer) error {
	into.Reset()
	head, err := in.Peek(binary.MaxVarintLen32)
	length, n := binary.Uvarint(head)
	if n == 0 && err != nil {
		return err
	}
	if n <= 0 || length > maxChangeString {
		return fmt.Errorf("%w: a length exceeds %d bytes", errInvalidChange, maxChangeString)
	}
	_, _ = in.Discard(n) // Peek has buffered them

	for left := int(length); left > 0; {
		part, err := in.Peek(min(left, in.Size()))
		if err != nil {
			return err
		}
		into.Write(part)
		_, _ = in.Discard(len(part))
		left -= len(part)
	}
	return nil
}
