package crash

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// producerIDs are the producer ids that histories use.
var producerIDs = []int64{1000, 1001, 1002}

const (
	root       = "d"
	quarantine = "d/q"
)

// shape holds the random settings of a history.
type shape struct {
	SegmentBytes  int64
	IndexBytes    int
	IndexInterval int64
	Clean         bool // the log is trimmed, retained and compacted
}

func (s *shape) options(fs vfs.FS, st *store, m marks) log.Options { return s.of(0, fs, st, m) }

// of returns the log options of partition i.
func (s *shape) of(i int, fs vfs.FS, st *store, m marks) log.Options {
	return log.Options{
		FS: fs, Dir: partitionDir(i), Quarantine: quarantine, Checkpoints: st,
		TopicPartition: kafka.TopicPartition{Topic: "t", Partition: int32(i)}, TopicID: "AAAAAAAAAAAAAAAAAAAAAA",
		Dirty: m.Dirty, RecoveryPoint: m.RecoveryPoint, Epoch: m.Epoch, LogStart: m.LogStart, Cleaned: m.Cleaned,
		TxnIndexes:   m.Txns,
		SegmentBytes: s.SegmentBytes, IndexBytes: s.IndexBytes, IndexInterval: s.IndexInterval,
		MinFree: 1, DefersNames: broker.FewLogs == 0,
	}
}

func partitionDir(i int) string { return fmt.Sprintf("d/t-%d", i) }

// A logState is the imageModel of LogWorkload.
type logState struct {
	Shape shape
	Marks marks
	Want  logModel
	Exact int64 // the end offset that recovery must find, or -1 if unknown
}

// maxDepth limits the nesting of images.
const maxDepth = 3

// newLogImage takes an image of a log's disk and checkpoint store.
func newLogImage(
	disk *vfs.Sim, st *store, w *logModel, s shape, keep float64, r *rand.Rand, depth int, place string,
) *image {
	im := newImage(disk, keep, r, depth, place)
	m := st.image(r, min(keep, 1)).now()
	if im.Cut && chance(r, 0.5) {
		m = st.image(r, keepRandom).now()
	}
	im.Want = &logState{Shape: s, Marks: m, Want: w.clone(), Exact: -1}
	return im
}

func (s *logState) checkRecovery(im *image, inner *[]*image) error {
	r := random(im.Seed, 1)
	w := s.Want.clone()
	st := &store{Durable: s.Marks, claimed: w.markDurable}
	m := s.Marks
	m.Epoch++
	if !m.Dirty && chance(r, 0.3) {
		m.Dirty = true // recovering what was closed cleanly changes nothing
	}

	rate := 0.0 // share of operations that are followed by an image
	phase := ""
	reached := func(op string) {
		if chance(r, rate) {
			in := newLogImage(im.disk, st, &w, s.Shape, drawKeep(r), r, im.Depth+1, phase+op)
			*inner = append(*inner, in)
		}
	}
	im.disk.OnOp(func(op vfs.Op) { reached(op.String()) })
	st.reached = reached

	// If the first crash kept only durable data, a second crash during recovery changes nothing. (A7)
	if im.Depth < maxDepth && chance(r, 0.4) {
		rate, phase = 0.5, "recovering: "
		if im.Cut {
			w.Written = w.Synced
		}
	}
	l, err := log.Open(s.Shape.options(im.disk, st, m))
	rate = 0
	if err != nil {
		return fmt.Errorf("A1/A2: open (%+v): %w", m, err)
	}
	defer func() { l.Abandon() }()
	lower, upper := s.Want.Written, w.end()
	if im.Cut {
		lower = s.Want.Synced
	}
	if s.Exact >= 0 {
		lower, upper = s.Exact, s.Exact
	}
	if l.StartOffset() != m.LogStart {
		return fmt.Errorf("A11: the log starts at %d, kept was %d", l.StartOffset(), m.LogStart)
	}
	n, err := w.verify(l, lower, upper)
	if err == nil {
		err = checkFiles(im.disk, partitionDir(0), w.Start)
	}
	if err != nil {
		return err
	}
	end := l.EndOffset()
	for _, in := range *inner {
		nested := in.Want.(*logState)
		nested.Want.Sent = nested.Want.Sent[:n:n]
		nested.Want.Written = min(nested.Want.Written, end)
		if im.Cut || !in.Cut {
			nested.Exact = end
		}
	}
	lost := s.Want.Sent[n:]
	w = w.truncated(n)
	w.markDurable(l.DurableEnd())
	if end > 0 {
		if err := w.probe(l, r.Int64N(end)); err != nil {
			return err
		}
	}
	if im.Depth >= maxDepth || chance(r, 0.5) {
		return w.checkProducers(l, producerIDs)
	}

	// Overwrite the lost batches with others of the same sizes, then cut the power again. (A6)
	rate, phase = 0.04, "after recovery: "
	if s.Shape.Clean && chance(r, 0.3) {
		if err := w.cleanUp(l, r, activeBase(im.disk, partitionDir(0))); err != nil {
			return err
		}
	}
	same := chance(r, 0.4) // the client retries unacknowledged batches (C1)
	noise := func(n int) []byte { return fill(r, n) }
	lost = lost[:min(len(lost), between(r, 0, 4))]
	if same && len(lost) > 0 {
		if err := w.checkProducers(l, producerIDs); err != nil {
			return err
		}
	}
	for i := range len(lost) + r.IntN(3) {
		var b batch.Batch
		switch {
		case i >= len(lost):
			b = build(record{value: fill(r, r.IntN(2000))}, batch.NoProducer())
		case same:
			b = asSent(lost[i])
		default:
			if b, err = sameSizeBatch(lost[i], noise); err != nil {
				return err
			}
		}
		if err := appendTo(l, &w, b, m.Epoch); err != nil {
			return err
		}
		if chance(r, 0.3) {
			if err := l.WaitDurable(context.Background(), w.Written); err != nil {
				return fmt.Errorf("A2: wait: %w", err)
			}
			w.markDurable(w.Written)
		}
		if chance(r, 0.1) {
			if err := l.Flush(context.Background()); err != nil {
				return fmt.Errorf("A2: flush: %w", err)
			}
		}
		w.markDurable(l.DurableEnd())
	}
	if chance(r, 0.2) {
		end, err := l.Close()
		if err != nil || end != w.Written {
			return fmt.Errorf("A2: closed at %d of %d, error %v", end, w.Written, err)
		}
		w.markDurable(end)
		if err := st.closed(end, true); err != nil {
			return err
		}
		rate = 0
		m = st.now()
		if l, err = log.Open(s.Shape.options(im.disk, st, m)); err != nil {
			return fmt.Errorf("A2: open after close (%+v): %w", m, err)
		}
	}
	rate = 0
	if _, err := w.verify(l, w.Written, w.Written); err != nil {
		return err
	}
	if err := w.checkProducers(l, producerIDs); err != nil {
		return err
	}
	in := newLogImage(im.disk, st, &w, s.Shape, drawKeep(r), r, im.Depth+1, "after recovery")
	*inner = append(*inner, in)
	return nil
}

// appendTo appends a batch and checks the result.
func appendTo(l *log.Log, w *logModel, b batch.Batch, epoch int32) error {
	want := bytes.Clone(b)
	batch.Batch(want).SetOffset(w.end(), epoch)
	w.Sent = append(w.Sent, want)
	a, err := l.Append(b)
	if err != nil {
		return fmt.Errorf("A1: append of %s: %w", describe(want), err)
	}
	ok := log.Appended{Base: batch.Batch(want).BaseOffset(), Last: batch.Batch(want).LastOffset()}
	if a != ok || l.EndOffset() != ok.Last+1 {
		return fmt.Errorf("A5: append of %s was answered %+v, and the log ends at %d", describe(want), a, l.EndOffset())
	}
	if !bytes.Equal(b, want) {
		return fmt.Errorf("A5: append of %s made it %s", describe(want), describe(b))
	}
	w.Written = ok.Last + 1
	return nil
}
