package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// MarkerWorkload updates a few keys in interleaved transactions, and compacts the log until markers are removed. It
// takes an image after every operation of each pass.
func MarkerWorkload(h *history) error {
	r := random(h.seed, 0)
	s := markerState{Shape: shape{SegmentBytes: int64(between(r, 400, 2000))}}
	disk, st := newDisk(r.Uint64()), &store{}
	if err := errors.Join(disk.Mkdir(root), disk.SyncDir(".")); err != nil {
		return err
	}
	l, err := log.Open(s.Shape.options(disk, st, marks{}))
	if err != nil {
		return err
	}
	defer l.Abandon()
	var txns logTxns
	for range 5 {
		if err := s.write(l, &txns, r); err != nil {
			return err
		}
		s.Now += markerRetention.Milliseconds() * int64(between(r, 1, 3)) / 2
		var ims []*image
		st.reached = func(op string) {
			h.ops.Add(1)
			im, want := newImage(disk, drawKeep(r), r, 0, "compact: "+op), s
			want.Marks, im.Want = st.image(r, keepRandom).now(), &want
			ims = append(ims, im)
		}
		disk.OnOp(func(op vfs.Op) { st.reached(op.String()) })
		err := s.compact(l)
		st.reached("done")
		disk.OnOp(nil)
		st.reached = nil
		if err := errors.Join(err, h.checkImages(ims...)); err != nil {
			return err
		}
	}
	removed, err := s.verify(l)
	h.stats.Markers += removed
	return err
}

const markerRetention = time.Second

// A markerState is the imageModel of MarkerWorkload. All of its batches are durable.
type markerState struct {
	Shape shape
	Marks marks
	Want  logModel
	Now   int64 // ms
}

// write appends markers and batches of one record, and syncs them.
func (s *markerState) write(l *log.Log, x *logTxns, r *rand.Rand) (err error) {
	for n := between(r, 20, 40); n > 0 && err == nil; n-- {
		if i := r.IntN(len(txnProducers)); x.open[i] && chance(r, 0.6) {
			err = x.mark(l, &s.Want, i, chance(r, 0.6))
		} else {
			err = x.append(l, &s.Want, i, []record{{[]byte{byte(r.IntN(12))}, []byte("v"), s.Now}})
		}
	}
	return errors.Join(err, l.Flush(context.Background()))
}

func (s *markerState) compact(l *log.Log) error {
	_, err := l.Compact(context.Background(), log.Compaction{Now: s.Now, DeleteRetention: markerRetention})
	return err
}

func (s *markerState) checkRecovery(im *image, _ *[]*image) error {
	r := random(im.Seed, 1)
	files, err := im.disk.List(partitionDir(0))
	if err != nil {
		return err
	}
	// Without these files, recovery has to derive the transactions from the remaining batches.
	loss := []float64{0, 0.5, 1}[r.IntN(3)]
	for _, f := range files {
		if ext := path.Ext(f.Name); (ext == ".snapshot" || ext == ".txnindex") && chance(r, loss) {
			if err := im.disk.Remove(path.Join(partitionDir(0), f.Name)); err != nil {
				return err
			}
		}
	}
	l, err := log.Open(s.Shape.options(im.disk, &store{Durable: s.Marks}, s.Marks))
	if err != nil {
		return fmt.Errorf("A2: open (%+v): %w", s.Marks, err)
	}
	defer l.Abandon()
	if _, err := s.verify(l); err != nil {
		return err
	}
	if err := s.compact(l); err != nil {
		return err
	}
	_, err = s.verify(l)
	return err
}

// verify checks the outcome of each record, the last committed record of each key, and the producers' epochs. It
// returns the number of markers that are gone.
func (s *markerState) verify(l *log.Log) (removed int, err error) {
	_, stable := s.Want.aborted()
	if l.LastStableOffset() != stable || l.EndOffset() != s.Want.end() {
		return 0, fmt.Errorf("B2: stable up to %d of %d, want %d of %d",
			l.LastStableOffset(), l.EndOffset(), stable, s.Want.end())
	}
	aborted, err := readOutcomes(l)
	if err != nil {
		return 0, err
	}
	markers := map[int64]batch.Batch{}
	epochs := map[int64]int16{}
	superseded := map[string]bool{}
	for at := s.Want.end() - 1; at >= 0; at-- {
		b := s.Want.Sent[at]
		id := b.ProducerID()
		epochs[id] = max(epochs[id], b.ProducerEpoch())
		isAborted, present := aborted[at]
		if b.Control() {
			markers[id] = b
			if !present {
				removed++
			}
		}
		if b.Control() || at >= stable {
			continue
		}
		var rec batch.Record
		it := b.Iter()
		it.Next(&rec)
		m, _ := markers[id].Marker()
		switch _, marked := aborted[markers[id].BaseOffset()]; {
		case present && (!marked || isAborted == m.Commit):
			return 0, fmt.Errorf("B2: record %d of %+v: has its marker %t, reads as aborted %t", at, m, marked, isAborted)
		case !present && m.Commit && !superseded[string(rec.Key)]:
			return 0, fmt.Errorf("A12: record %d, the last committed one of its key, is gone", at)
		case m.Commit:
			superseded[string(rec.Key)] = true
		}
	}
	known := map[int64]int16{}
	for _, p := range l.Producers() {
		known[p.ProducerID] = p.Epoch
	}
	if !maps.Equal(known, epochs) {
		return 0, fmt.Errorf("C2: the producers' epochs are %v, want %v", known, epochs)
	}
	return removed, nil
}

// readOutcomes returns whether each batch with a record reads as aborted, by base offset.
func readOutcomes(l *log.Log) (map[int64]bool, error) {
	aborted, stable := map[int64]bool{}, l.LastStableOffset()
	var filter log.AbortFilter
	c := l.NewCursor(0)
	defer c.Close()
	for {
		b, err := c.Next(l.EndOffset())
		switch {
		case b == nil || err != nil:
			return aborted, err
		case b.Empty():
		case b.BaseOffset() >= stable:
			aborted[b.BaseOffset()] = false
		default:
			if aborted[b.BaseOffset()], err = filter.Aborted(c, b, stable); err != nil {
				return nil, err
			}
		}
	}
}
