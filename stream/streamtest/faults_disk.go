package streamtest

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

const (
	topicsDir = dataDir + "/topics/"
	metaDir   = dataDir + "/meta/"
)

var (
	errDisk    = errors.New("input/output error (injected by streamtest)")
	errNoSpace = fmt.Errorf("%w (injected by streamtest)", vfs.ErrNoSpace)
)

// FillDisk fills the disk up to the reserve of Options.MinFree. Every record fails with ErrDiskFull and is not written.
// Reads, commits, the ends of transactions and changes of topics still work.
func FillDisk(t testing.TB, eng *stream.Engine) (lift func()) {
	t.Helper()
	// With a reserve, the engine refuses a record before it writes.
	isFull := func(_ stream.TopicPartition, state stream.PartitionState) bool {
		return state == stream.PartitionDiskFull
	}
	return setFault(t, eng, &fault{name: "FillDisk", full: true, firesAt: isFull, rule: func(op vfs.Op) error {
		if !writesRecords(op) {
			return nil
		}
		return errNoSpace
	}})
}

// writesRecords reports whether op appends a batch that is not the marker of a transaction.
func writesRecords(op vfs.Op) bool {
	return op.Kind == vfs.OpWrite && op.Len >= batch.HeaderSize && topicOf(op) != "" && !batch.Batch(op.Data).Control()
}

// UnknownNextWrite makes the next write of records to a topic fail. They get ErrPartitionFailed and ErrOutcomeUnknown. kept says whether
// they are in the log all the same, and a program has to be right in both cases. The partition recovers as after FailNextSync.
func UnknownNextWrite(t testing.TB, eng *stream.Engine, topic string, kept bool) (lift func()) {
	t.Helper()
	if topic == "" {
		t.Fatalf("streamtest: UnknownNextWrite needs a topic")
	}
	return setFault(t, eng, unknownWrite(topic, kept).named("UnknownNextWrite of topic %q", topic))
}

func unknownWrite(topic string, kept bool) *fault {
	return failedWrite(topic, func(size int) error {
		if !kept {
			size /= 2
		}
		return vfs.Torn{N: size, Err: errDisk}
	})
}

// refusedWrite fails the next write of records as a full disk would.
func refusedWrite() *fault { return failedWrite("", func(int) error { return errNoSpace }) }

// failedWrite fails the next write of records to topic, or to any if topic is empty. failure gets the number of its bytes.
func failedWrite(topic string, failure func(size int) error) *fault {
	var used atomic.Bool
	return &fault{rule: func(op vfs.Op) error {
		if writesRecords(op) && (topic == "" || topicOf(op) == topic) && !used.Swap(true) {
			return failure(op.Len)
		}
		return nil
	}}
}

// FailNextSync makes the next sync of one of the topic's partitions fail. That partition loses its unsynced records,
// even those acknowledged with AcksWritten. Records that wait for the sync get ErrPartitionFailed and
// ErrOutcomeUnknown. The engine reopens the partition by itself shortly afterwards; lift does so at once.
func FailNextSync(t testing.TB, eng *stream.Engine, topic string) (lift func()) {
	t.Helper()
	if topic == "" {
		t.Fatalf("streamtest: FailNextSync needs a topic")
	}
	return setFault(t, eng, failedSync(topic).named("FailNextSync of topic %q", topic))
}

// failedSync fails the next sync of a segment of topic, or of any if topic is empty.
func failedSync(topic string) *fault {
	var used atomic.Bool
	return &fault{rule: func(op vfs.Op) error {
		if op.Kind != vfs.OpSync {
			return nil
		}
		synced := topicOf(op)
		if synced != "" && (topic == "" || synced == topic) && !used.Swap(true) {
			return errDisk
		}
		return nil
	}}
}

// topicOf returns the topic whose segment op works on, or "" for any other file.
func topicOf(op vfs.Op) string {
	name, ok := strings.CutPrefix("/"+op.Name, topicsDir)
	if !ok || path.Ext(name) != ".log" {
		return ""
	}
	return name[:max(strings.LastIndexByte(name, '-'), 0)]
}

// FailMetadata makes all writes of the metadata store fail. The first write that fails stops the store, and its outcome is unknown. From
// then on commits, a queue's acknowledgements, changes of topics and a partition's first use get ErrMetaFailed, and queues deliver nothing.
// Other appends and reads still work.
func FailMetadata(t testing.TB, eng *stream.Engine) (lift func()) {
	t.Helper()
	s := new(failingStore)
	return setFault(t, eng, &fault{name: "FailMetadata", begin: s.begin, end: s.end, rule: s.fail})
}

// failingStore is the state of one FailMetadata.
type failingStore struct {
	mu sync.Mutex
	in *instance // nil once the fault is lifted
}

func (s *failingStore) begin(in *instance) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.in = in
	return nil
}

func (s *failingStore) end(*instance) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.in = nil
}

// fail fails a write of the store, and stops the store directly. The error of op alone would take a moment to stop it, and a lift in that
// moment would find nothing to recover.
func (s *failingStore) fail(op vfs.Op) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.in == nil || !changesStore(op) {
		return nil
	}
	internals.Broker(s.in.eng).Injection.FailStore(errDisk)
	return errDisk
}

// unknownStoreWrite stops the metadata store once: at its next write, which is lost, or during its next sync, which succeeds. The
// engine reopens the store by itself.
func unknownStoreWrite(in *instance, kept bool) *fault {
	var used atomic.Bool
	return &fault{rule: func(op vfs.Op) error {
		if !changesStore(op) || (kept && op.Kind != vfs.OpSync) || used.Swap(true) {
			return nil
		}
		internals.Broker(in.eng).Injection.FailStore(errDisk)
		if kept {
			return nil
		}
		return errDisk
	}}
}

// changesStore reports whether op changes a file of the metadata store.
func changesStore(op vfs.Op) bool {
	return op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow && strings.HasPrefix("/"+op.Name, metaDir)
}

// TakeOffline puts a partition into the state PartitionFailed, as a failed write does. Appends get ErrPartitionFailed.
// Reads and commits work up to the durable end. Other partitions are not affected. After lift the partition has
// recovered, with a higher leader epoch. A consumer that has got its PartitionError reads it again within a second.
func TakeOffline(t testing.TB, eng *stream.Engine, topic string, partition int32) (lift func()) {
	t.Helper()
	var release func()
	return setFault(t, eng, &fault{
		begin: func(in *instance) error {
			p, err := internals.Broker(in.eng).Catalog.Partition(stream.TopicPartition{Topic: topic, Partition: partition})
			if err == nil {
				release, err = p.TakeOffline(errDisk)
			}
			return err
		},
		end: func(*instance) {
			if release != nil {
				release()
			}
		},
	})
}

// FlipBit syncs a partition, and then flips a stored bit of the batch that holds offset. Readers get the records before that batch, and
// then a CorruptError. To damage only one record, write it with Produce, which gives each record a batch of its own. A reader that has
// already fetched the batch notices nothing. lift flips the bit back, and resumes the consumers that the damage has paused.
func FlipBit(t testing.TB, eng *stream.Engine, topic string, partition int32, offset int64) (lift func()) {
	t.Helper()
	f := &flippedBit{tp: stream.TopicPartition{Topic: topic, Partition: partition}, offset: offset}
	name := fmt.Sprintf("FlipBit at offset %d of %s", offset, f.tp)
	return setFault(t, eng, &fault{name: name, begin: f.flip, end: f.restore, firesAt: f.isFound})
}

// flippedBit is the state of one FlipBit. The bit is in the last byte of the batch.
type flippedBit struct {
	tp      stream.TopicPartition
	offset  int64
	damaged []byte // the batch after the flip
}

func (f *flippedBit) flip(in *instance) error {
	if f.damaged != nil && !f.isRepaired(in.disk) {
		return nil // the disk has kept it
	}
	p, err := internals.Broker(in.eng).Catalog.Partition(f.tp)
	if err != nil {
		return err
	}
	if err := p.Checkpoint(); err != nil {
		return err
	}
	name, end, b := f.find(in.disk)
	switch {
	case b == nil:
		return fmt.Errorf("%s has no record at offset %d", f.tp, f.offset)
	case batch.Check(b) != nil:
		return fmt.Errorf("the batch at offset %d of %s is already damaged", f.offset, f.tp)
	}
	b[len(b)-1] ^= 1
	f.damaged = b
	defer p.ForgetChecks()
	return in.disk.FlipBit(name, end-1)
}

func (f *flippedBit) isFound(tp stream.TopicPartition, state stream.PartitionState) bool {
	return tp == f.tp && state == stream.PartitionDamaged
}

// isRepaired reports whether the batch is whole again. Recovery repairs a batch that the engine's journal still has.
func (f *flippedBit) isRepaired(disk *vfs.Sim) bool {
	_, _, b := f.find(disk)
	if b == nil {
		return false
	}
	b[len(b)-1] ^= 1
	return bytes.Equal(b, f.damaged)
}

func (f *flippedBit) restore(in *instance) {
	name, end, b := f.find(in.disk)
	if b == nil || !bytes.Equal(b, f.damaged) || in.disk.FlipBit(name, end-1) != nil {
		return // the batch has been removed
	}
	if p, err := internals.Broker(in.eng).Catalog.Partition(f.tp); err == nil {
		p.ResumeAfterDamage()
	}
}

// find returns the batch's file, the position after it, and a copy of it; nil if there is none.
func (f *flippedBit) find(disk *vfs.Sim) (name string, end int64, b batch.Batch) {
	dir := topicsDir + f.tp.String()
	files, _ := disk.List(dir) // an empty partition has no directory
	for _, file := range files {
		if name = path.Join(dir, file.Name); path.Ext(name) == ".log" {
			if end, b = findBatch(disk, name, f.offset); b != nil {
				break
			}
		}
	}
	return name, end, b
}

func findBatch(disk *vfs.Sim, name string, offset int64) (end int64, b batch.Batch) {
	file, err := disk.OpenRead(name)
	if err != nil {
		return 0, nil
	}
	defer file.Close()
	h := make(batch.Batch, batch.HeaderSize)
	for pos := int64(0); ; pos = end {
		if _, err := file.ReadAt(h, pos); err != nil || h.Size() < len(h) || h.BaseOffset() > offset {
			return 0, nil
		}
		end = pos + int64(h.Size())
		if h.LastOffset() >= offset {
			b = make(batch.Batch, h.Size())
			if _, err := file.ReadAt(b, pos); err != nil {
				return 0, nil
			}
			return end, b
		}
	}
}
