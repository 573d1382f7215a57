package log

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Random logs with interleaved transactions keep every needed record through GC, kills and lost snapshots. No
// aborted record shows, no transaction opens again, and Backlog counts what is there. Once all is finished and the
// producers have expired, the markers are gone too. (A15, B2)
func TestGCAsAModel(t *testing.T) {
	r := kit.Rand(t)
	for range kit.Rounds(15, 2000) {
		synctest.Test(t, func(t *testing.T) {
			m := newGCModel(t, r)
			defer func() { m.l.Abandon() }()
			for range 150 {
				m.step()
			}
			m.drain()
		})
	}
}

// gcModel is a log with one reader, which finishes the committed records in any order.
type gcModel struct {
	t *testing.T
	r *rand.Rand
	e *env
	l *Log

	producers   [3]gcProducer
	committed   map[int64]string // values by offset
	open        map[int64]bool   // committed, and not finished
	from        int64            // the reader has finished nothing from here on
	gcWatermark int64
}

type gcProducer struct {
	epoch    int16
	sequence int32
	pending  map[int64]string // of its open transaction
}

func newGCModel(t *testing.T, r *rand.Rand) *gcModel {
	m := &gcModel{t: t, r: r, e: memEnv(t), committed: map[int64]string{}, open: map[int64]bool{}}
	m.e.opts = func(o *Options) {
		o.SegmentBytes = 1 << 10
		o.GCWatermark = m.gcWatermark
	}
	m.l = m.e.open()
	return m
}

func (m *gcModel) step() {
	id := m.r.IntN(len(m.producers))
	switch n := m.r.IntN(40); {
	case n < 8:
		m.commit(m.append(-1))
	case n < 20:
		values := m.append(id)
		maps.Copy(values, m.producers[id].pending)
		m.producers[id].pending = values
	case n < 29:
		m.end(id, m.r.IntN(3) > 0)
	case n < 37:
		m.from += m.r.Int64N(m.l.LastStableOffset() - m.from + 1)
		for _, o := range slices.Sorted(maps.Keys(m.open)) {
			if o < m.from && m.r.IntN(4) > 0 {
				delete(m.open, o)
			}
		}
		m.collectGarbage(m.r.IntN(2) == 0)
	case n < 39:
		time.Sleep(9 * time.Hour)
	default:
		m.kill()
	}
}

// append appends a batch in the transaction of a producer; -1: in none.
func (m *gcModel) append(id int) (values map[int64]string) {
	values = map[int64]string{}
	var records []record
	for i := range 1 + m.r.Int64N(4) {
		offset := m.l.EndOffset() + i
		values[offset] = fmt.Sprintf("%0*d", m.r.IntN(80), offset)
		records = append(records, record{nil, []byte(values[offset]), time.Now().UnixMilli()})
	}
	if id < 0 {
		mustAppend(m.t, m.l, plain(records...))
		return values
	}
	p := &m.producers[id]
	mustAppend(m.t, m.l, txnBatch(int64(id), p.epoch, p.sequence, records...))
	p.sequence += int32(len(records))
	return values
}

func (m *gcModel) commit(values map[int64]string) {
	for offset, value := range values {
		m.committed[offset] = value
		m.open[offset] = true
	}
}

func (m *gcModel) end(id int, commit bool) {
	p := &m.producers[id]
	if p.pending == nil {
		return
	}
	mustMark(m.t, m.l, ending(int64(id), p.epoch, commit))
	if commit {
		m.commit(p.pending)
	}
	*p = gcProducer{epoch: p.epoch + 1}
}

func (m *gcModel) collectGarbage(quiet bool) {
	var ranges []Range
	for o := range m.open {
		ranges = append(ranges, Range{o, o + 1})
	}
	done, err := m.l.CollectGarbage(m.t.Context(), GC{
		Needed: NewNeeded(m.from, ranges), Quiet: quiet, Now: time.Now().UnixMilli(), DeleteRetention: time.Hour,
		Confirm: func(_, to int64) error {
			m.gcWatermark = max(m.gcWatermark, to)
			return nil
		},
		Ready: func() error { return nil },
	})
	kit.Check(m.t, err)
	kit.Eq(m.t, "damaged segments", len(done.Damaged), 0)
	m.check()
}

// kill reopens the log without closing it, and without some of the files that it can rebuild. Transactions that are
// open at the log start are known only from the snapshot there, so that one stays.
func (m *gcModel) kill() {
	stable, first := m.l.LastStableOffset(), m.l.segments.Load().first()
	m.l.Abandon()
	dir := m.e.options().Dir
	infos, _ := m.e.fs.List(dir) // there is none before the first append
	for _, info := range slices.DeleteFunc(infos, func(vfs.Info) bool { return m.r.IntN(2) == 0 }) {
		base, suffix, _ := parseName(info.Name)
		if suffix == suffixTxnIndex || suffix == suffixSnapshot && base != first.base {
			kit.Check(m.t, m.e.fs.Remove(path.Join(dir, info.Name)))
		}
	}
	m.l = m.e.open()
	kit.Eq(m.t, "last stable offset", m.l.LastStableOffset(), stable)
	m.check()
}

func (m *gcModel) check() {
	start, stable := m.l.StartOffset(), m.l.LastStableOffset()
	found := map[int64]bool{}
	for _, r := range kit.Must(readCommitted(m.l, start, stable))(m.t) {
		if want, ok := m.committed[r.offset]; !ok || want != string(r.value) {
			m.t.Fatalf("B2: offset %d has %q, which was not committed", r.offset, r.value)
		}
		found[r.offset] = true
	}
	for o := range m.open {
		if o < stable && !found[o] {
			m.t.Fatalf("A15: offset %d is needed and gone", o)
		}
	}
	records, _, err := m.l.Backlog(start, stable, true)
	kit.Check(m.t, err)
	kit.Eq(m.t, "backlog", records, int64(len(found)))
}

// drain finishes all but the oldest open record, which keeps the log start from moving.
func (m *gcModel) drain() {
	for id := range m.producers {
		m.end(id, false)
	}
	m.commit(m.append(-1))
	m.from = m.l.EndOffset()
	m.open = map[int64]bool{slices.Min(slices.Collect(maps.Keys(m.open))): true}
	for range 5 {
		m.collectGarbage(true)
		time.Sleep(estimateLife + time.Hour)
	}
	m.kill()
	kit.Eq(m.t, "records", len(values(m.t, m.l)), 1)
	if n := m.l.BatchBytes(); n > 1000 {
		m.t.Fatalf("%d bytes are left in %d segments", n, m.l.Segments())
	}
}
