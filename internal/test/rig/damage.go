package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A batchLocation is the location of a batch on disk.
type batchLocation struct {
	File       string
	Pos, Size  int64
	Base, Next int64
}

// A DamagedDir is a directory on the disk that is damaged while no engine is open.
type DamagedDir struct {
	T    *testing.T
	Dir  string
	Eng  *stream.Engine
	Seen *CleanerEvents
}

func NewDamagedDir(t *testing.T) *DamagedDir {
	w := &DamagedDir{T: t, Dir: t.TempDir(), Seen: &CleanerEvents{}}
	t.Cleanup(func() { w.Close() })
	return w
}

func (w *DamagedDir) Open(change ...func(*stream.Options)) *stream.Engine {
	w.T.Helper()
	o := stream.Options{MinFree: -1, Events: w.Seen.Events()}
	for _, f := range change {
		f(&o)
	}
	w.Eng = kit.Must(stream.Open(w.Dir, &o))(w.T)
	return w.Eng
}

func (w *DamagedDir) Close() {
	w.T.Helper()
	if w.Eng != nil {
		kit.Check(w.T, w.Eng.Close())
		w.Eng = nil
	}
}

func (w *DamagedDir) Reopen(change ...func(*stream.Options)) *stream.Engine {
	w.T.Helper()
	w.Close()
	return w.Open(change...)
}

// Write appends the records [first, end), each a batch of its own, whose values are their numbers.
func (w *DamagedDir) Write(p stream.TopicPartition, first, end int) {
	w.T.Helper()
	pr := NewProducer(w.T, w.Eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	for i := first; i < end; i++ {
		kit.Must(pr.ProduceSync(w.T.Context(), &stream.Record{
			Topic: p.Topic, Partition: p.Partition, Key: fmt.Append(nil, i%5), Value: fmt.Appendf(nil, "%d", i),
		}))(w.T)
	}
	kit.Check(w.T, pr.Close(w.T.Context()))
}

// Path returns the path of a partition's file.
func (w *DamagedDir) Path(p stream.TopicPartition, name string) string {
	return filepath.Join(w.Dir, "topics", p.String(), name)
}

// Files returns the paths of a partition's files with a suffix, in order.
func (w *DamagedDir) Files(p stream.TopicPartition, suffix string) []string {
	w.T.Helper()
	names := kit.Must(filepath.Glob(w.Path(p, "*"+suffix)))(w.T)
	for i, name := range names {
		names[i] = vfs.NameOf(name) // as errors name it
	}
	slices.Sort(names)
	return names
}

// Batches walks a partition's segments.
func (w *DamagedDir) Batches(p stream.TopicPartition) (ps []batchLocation) {
	w.T.Helper()
	for _, file := range w.Files(p, ".log") {
		b := kit.Must(os.ReadFile(file))(w.T)
		for pos := 0; pos < len(b); {
			n, err := batch.Peek(b[pos:])
			if err != nil {
				break // reserved space
			}
			at := batch.Batch(b[pos : pos+n])
			ps = append(ps, batchLocation{file, int64(pos), int64(n), at.BaseOffset(), at.LastOffset() + 1})
			pos += n
		}
	}
	return ps
}

// Batch returns the location of the batch that contains an offset.
func (w *DamagedDir) Batch(p stream.TopicPartition, offset int64) batchLocation {
	w.T.Helper()
	bs := w.Batches(p)
	i := slices.IndexFunc(bs, func(b batchLocation) bool { return b.Base <= offset && offset < b.Next })
	if i < 0 {
		w.T.Fatalf("offset %d is in no file", offset)
	}
	return bs[i]
}

// Flip inverts a byte of a file, Zero clears some.
func (w *DamagedDir) Flip(file string, pos int64) {
	w.T.Helper()
	w.Change(file, func(b []byte) []byte { b[pos] ^= 0xff; return b })
}

func (w *DamagedDir) Zero(file string, pos, n int64) {
	w.T.Helper()
	w.Change(file, func(b []byte) []byte { clear(b[pos : pos+n]); return b })
}

func (w *DamagedDir) Change(file string, f func(b []byte) []byte) {
	w.T.Helper()
	b := kit.Must(os.ReadFile(file))(w.T)
	kit.Check(w.T, os.WriteFile(file, f(b), 0o600))
}

// A readResult is what a consumer gets of a partition from its start.
type readResult struct {
	Values []string
	Errs   []*stream.CorruptError
}

// Read reads a partition to its end, skipping any reported damage.
func (w *DamagedDir) Read(p stream.TopicPartition) (got readResult) {
	w.T.Helper()
	c := NewConsumer(w.T, w.Eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadUncommitted})
	defer func() { kit.Check(w.T, c.Close(w.T.Context())) }()
	kit.Check(w.T, c.Assign(p))
	for range 1000 {
		rs, err := c.Poll(w.T.Context(), 0)
		if err == nil && len(rs) == 0 {
			return got
		}
		got.Values = append(got.Values, Values(rs)...)
		if err != nil {
			ce := w.Corrupt(err)
			got.Errs = append(got.Errs, ce)
			kit.Check(w.T, c.Seek(p, ce.To))
		}
	}
	w.T.Fatal("a thousand polls did not come to the end")
	return got
}

// Corrupt returns the CorruptError in an error, and fails the test if there is none.
func (w *DamagedDir) Corrupt(err error) *stream.CorruptError {
	w.T.Helper()
	var ce *stream.CorruptError
	if !errors.Is(err, stream.ErrCorrupt) || !errors.As(err, &ce) {
		w.T.Fatalf("error %v", err)
	}
	return ce
}

// WithoutReason is a CorruptError without its reason.
func WithoutReason(e *stream.CorruptError) string {
	return fmt.Sprintf("%v [%d,%d) %s %d", e.TopicPartition, e.From, e.To, e.File, e.Pos)
}

// Verify returns what Verify reports, in order.
func (w *DamagedDir) Verify() (found []string) {
	w.T.Helper()
	kit.Check(w.T, w.Eng.Verify(w.T.Context(), func(e *stream.CorruptError) {
		if !errors.Is(e, stream.ErrCorrupt) || e.Reason == nil {
			w.T.Errorf("%v has no reason", e)
		}
		found = append(found, strings.TrimSpace(WithoutReason(e)))
	}))
	return found
}
