package log

import (
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// markerLog is a log whose markers stay for an hour.
type markerLog struct {
	*env
	l *Log
}

func newMarkerLog(e *env) *markerLog {
	m := &markerLog{e, e.open()}
	e.t.Cleanup(func() { m.l.Abandon() })
	return m
}

// txn writes a transaction of producer 1, with its epoch as the value.
func (m *markerLog) txn(epoch int16, key string, commit bool) {
	mustAppend(m.t, m.l, txnBatch(1, epoch, 0, kv(key, strconv.Itoa(int(epoch)))))
	mustMark(m.t, m.l, ending(1, epoch, commit))
}

// roll seals the active segment, after a record that compaction removes.
func (m *markerLog) roll() {
	mustAppend(m.t, m.l, plain(record{value: []byte("-"), ts: 1000}))
	m.l.mu.Lock()
	defer m.l.mu.Unlock()
	kit.Check(m.t, m.l.rollNow(m.l.segments.Load().active))
}

func (m *markerLog) compactAt(times ...time.Duration) {
	for _, at := range times {
		m.roll()
		c := Compaction{Now: at.Milliseconds(), DeleteRetention: time.Hour, MapBytes: 1 << 16}
		kit.Must(m.l.Compact(m.t.Context(), c))(m.t)
	}
}

func (m *markerLog) markers() int {
	_, markers, err := (&txnRun{l: m.l}).contents(0)
	kit.Check(m.t, err)
	return len(markers)
}

// A transaction without records leaves nothing after its delete horizon: no marker, empty batch or index entry. The
// marker with a producer's epoch stays until the producer expires. (A12)
func TestCompactRemovesMarkers(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	m.txn(0, "kept", true)
	for epoch := int16(1); epoch < 100; epoch++ {
		m.txn(epoch, "k", epoch%2 == 0)
	}
	m.compactAt(0, time.Hour-time.Millisecond)
	kit.Eq(t, "markers before the horizon", m.markers(), 100)
	m.compactAt(time.Hour)
	kit.Eq(t, "markers at the horizon", m.markers(), 3)
	kit.Eq(t, "index entries", len(kit.Must(m.l.Aborted(nil, 0, m.l.EndOffset()))(t)), 1)
	if size := m.l.segments.Load().first().sealedSize.Load(); size > 600 {
		t.Errorf("%d bytes are left", size)
	}
	m.close(m.l)
	m.l = m.open()
	m.compactAt(ProducerExpiry + time.Hour)
	kit.Eq(t, "markers of an expired producer", m.markers(), 2)
	kit.Eq(t, "index entries", len(kit.Must(m.l.Aborted(nil, 0, m.l.EndOffset()))(t)), 0)
	kit.Eq(t, "rebuilt indexes", m.built, 0)
	wantValues(t, m.l, "0", "98")
}

// A reader that still holds a replaced segment gets no aborted record from it after the marker has gone. (B2)
func TestSlowReaderOutlivesAbortMarker(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	mustAppend(t, m.l, plain(kv("first", "")))
	m.txn(0, "a", false)
	m.txn(1, "b", true)
	m.txn(2, "c", false)
	m.txn(3, "d", true)
	end := m.l.EndOffset()
	c := m.l.NewCursor(0)
	defer c.Close()
	kit.Must(c.Next(end))(t)
	m.compactAt(0, time.Hour)
	kit.Eq(t, "markers", m.markers(), 2)
	got := kit.Must(readBy(c, new(AbortFilter), end))(t)
	kit.Eq(t, "records", got, []committed{{3, kv("b", "1")}, {7, kv("d", "3")}})
}

// A marker stays if its transaction may have records in a segment that cannot be read. (B2)
func TestMarkerStaysAfterUnreadableSegment(t *testing.T) {
	e, fsys := pickyEnv(t)
	m := newMarkerLog(e)
	mustAppend(t, m.l, txnBatch(1, 0, 0, kv("a", "aborted")))
	m.roll()
	mustMark(t, m.l, ending(1, 0, false))
	m.txn(1, "b", true)
	for range keptSnapshots {
		m.roll()
	}
	m.close(m.l)
	m.l = m.open()
	failing := true
	fsys.refuse = func(_, name string) error {
		if failing && strings.HasSuffix(name, fileName("", 0, suffixLog)) {
			return syscall.EIO
		}
		return nil
	}
	m.compactAt(0, time.Hour)
	failing = false
	wantValues(t, m.l, "-", "1")
}

// A marker stays while recovery can fall back to a snapshot in which its transaction is open. (B2)
func TestMarkerStaysForOlderSnapshot(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	mustAppend(t, m.l, txnBatch(1, 0, 0, kv("a", "aborted")))
	m.roll()
	older := m.l.EndOffset()
	mustMark(t, m.l, ending(1, 0, false))
	kit.Check(t, m.l.TrimTo(t.Context(), older))
	m.close(m.l)
	m.l = m.open()
	m.compactAt(2*ProducerExpiry, 3*ProducerExpiry)
	m.l.Abandon()
	kit.Check(t, m.fs.Remove(fileName(m.l.o.Dir, m.l.EndOffset(), suffixSnapshot)))
	m.l = m.open()
	kit.Eq(t, "last stable offset", m.l.LastStableOffset(), m.l.EndOffset())
}
