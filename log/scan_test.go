package log

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// placed returns a batch of one record at an offset.
func placed(offset int64, epoch int32) []byte {
	b := plain(val(int(offset), 20))
	b.SetOffset(offset, epoch)
	return b
}

// withSegments returns a partition whose directory has these segments, by base offset, and nothing else.
func withSegments(t testing.TB, segments map[int64][]byte) *env {
	e := memEnv(t)
	dir := e.options().Dir
	err := e.fs.Mkdir(dir)
	for base, b := range segments {
		err = errors.Join(err, writeFile(e.fs, fileName(dir, base, suffixLog), b, false))
	}
	kit.Check(t, err)
	return e
}

// afterKill opens the log as after a process crash. It returns the damage that recovery reports.
func (e *env) afterKill(readOnly bool) (l *Log, damage []Range) {
	e.t.Helper()
	e.cp.dirty = true
	e.opts = func(o *Options) {
		o.CacheIntact, o.ReadOnly = true, readOnly
		o.Events.Damaged = func(d *kafka.CorruptError) { damage = append(damage, Range{d.From, d.To}) }
	}
	defer func() { e.opts = nil }()
	l = e.open()
	return l, damage
}

// unreadable returns the offsets for which a reader gets a CorruptError. Verify has to report them too.
func unreadable(t testing.TB, l *Log) (damage []Range) {
	t.Helper()
	c := l.NewCursor(l.StartOffset())
	defer c.Close()
	for {
		b, err := c.Next(l.EndOffset())
		if d, ok := errors.AsType[*kafka.CorruptError](err); ok && d.To > c.Offset() {
			damage = append(damage, Range{d.From, d.To})
			c.MoveTo(d.To)
		} else if err != nil {
			t.Fatal(err)
		} else if b == nil {
			break
		}
	}
	var verified []Range
	err := l.Verify(t.Context(), func(d *kafka.CorruptError) { verified = append(verified, Range{d.From, d.To}) })
	if err != nil || len(verified) < len(damage) {
		t.Fatalf("readers find %v, Verify %v, error %v", damage, verified, err)
	}
	return damage
}

// With an intact page cache, any flipped bit of a batch costs that batch and no other, also after the next loss of
// power.
func TestFlippedBitAfterTheRecoveryPoint(t *testing.T) {
	want := []Range{{1, 2}}
	outer := plain(record{value: placed(5000, 0), ts: 1}) // the value must not be mistaken for the next batch
	outer.SetOffset(1, 0)
	for bit := range 8 * len(outer) {
		bad := bytes.Clone(outer)
		bad[bit/8] ^= 1 << (bit % 8)
		e := withSegments(t, map[int64][]byte{0: slices.Concat(placed(0, 0), bad, placed(2, 0), make([]byte, 600))})
		verify := func(how string, l *Log) {
			defer l.Abandon()
			if got := unreadable(t, l); l.EndOffset() != 3 || !slices.Equal(got, want) || len(e.cuts) > 0 {
				t.Fatalf("bit %d, %s: end %d, damage %v, cuts %v", bit, how, l.EndOffset(), got, e.cuts)
			}
		}
		for _, readOnly := range []bool{true, false} {
			l, reported := e.afterKill(readOnly)
			verify(fmt.Sprint("read only ", readOnly), l)
			if !slices.Equal(reported, want) {
				t.Fatalf("bit %d: recovery reports %v", bit, reported)
			}
		}
		verify("after a loss of power", e.open())
	}
}

// A flipped bit in the length of the last durable batch cuts nothing, and the log opens again after it was trimmed.
func TestLengthOfTheLastDurableBatch(t *testing.T) {
	for bit := range 32 {
		last := placed(1, 0)
		last[8+bit/8] ^= 1 << (bit % 8)
		e := withSegments(t, map[int64][]byte{0: slices.Concat(placed(0, 0), last, make([]byte, 4096))})
		e.cp.dirty, e.cp.recoveryPoint = true, 2
		for range 2 {
			l := e.open()
			kit.Eq(t, "damage", unreadable(t, l), []Range{{1, 2}})
			e.close(l)
		}
		kit.Eq(t, "cuts", e.cuts, nil)
	}
}

// Damage in two neighbours, also in their offsets or epochs, costs those two batches.
func TestDamageInNeighbours(t *testing.T) {
	for _, at := range [][2]int{{70, 5}, {5, 4}, {13, 13}} {
		a, b := placed(1, 0), placed(2, 0)
		a[at[0]] ^= 1
		b[at[1]] ^= 1
		e := withSegments(t, map[int64][]byte{0: slices.Concat(placed(0, 0), a, b, placed(3, 0), placed(4, 0))})
		for range 2 {
			l, _ := e.afterKill(false)
			rest := kit.Must(readAll(l, 3))(t)
			l.Abandon()
			kit.Eq(t, fmt.Sprint("records after damage in bytes ", at), rest, []record{val(3, 20), val(4, 20)})
		}
	}
}

// A record whose value is a batch does not turn into records of the log when its own batch is torn or damaged.
func TestBatchInsideARecordIsNotFound(t *testing.T) {
	outer := plain(record{value: slices.Concat(placed(2, 0), placed(3, 0), []byte("the end")), ts: 1})
	outer.SetOffset(1, 0)
	torn := slices.Concat(placed(0, 0), outer[:len(outer)-5], make([]byte, 5))

	l, damage := withSegments(t, map[int64][]byte{0: torn}).afterKill(false)
	defer l.Abandon()
	if l.EndOffset() != 1 || damage != nil {
		t.Fatalf("torn: end %d, damage %v", l.EndOffset(), damage)
	}

	next := one("next")
	next.SetOffset(2, 0)
	l, _ = withSegments(t, map[int64][]byte{0: slices.Concat(torn, next)}).afterKill(false)
	defer l.Abandon()
	if got, err := readAll(l, 2); err != nil || len(got) != 1 || string(got[0].value) != "next" {
		t.Fatalf("damaged: %v, error %v", got, err)
	}
}

// A damaged byte in an abort marker does not let the producer's next commit include the aborted records.
func TestFlippedBitInAMarker(t *testing.T) {
	for bit := range 8 * batch.MarkerSize {
		aborted := placedTxn(0, 0, false)
		aborted[len(aborted)-1-bit/8] ^= 3 << (bit % 8)
		l, _ := withSegments(t, map[int64][]byte{0: slices.Concat(aborted, placedTxn(2, 1, true))}).afterKill(false)
		got, err := l.Aborted(nil, 0, 4)
		l.Abandon()
		if err != nil || len(got) != 1 || got[0].LastOffset != 1 || l.LastStableOffset() != 4 {
			t.Fatalf("bit %d: aborted %v, last stable offset %d, error %v", bit, got, l.LastStableOffset(), err)
		}
	}
}

// Files that readers could not read are refused with the reason, and stay as they are.
func TestUnsupportedFilesAreRefused(t *testing.T) {
	legacy := make([]byte, 34) // format v1, with an empty key and value
	legacy[11], legacy[16] = 22, 1
	binary.BigEndian.PutUint32(legacy[12:], crc32.ChecksumIEEE(legacy[16:]))
	type files = map[int64][]byte
	cat := slices.Concat[[]byte]
	for _, c := range []struct {
		reason   string
		segments files
		orDamage bool // in a log that the engine was writing, one flipped bit or a stray file explains it
	}{
		{"gap from offset 1 to 5", files{0: cat(placed(0, 0), placed(5, 0), placed(6, 0))}, false},
		{"gap from offset 0 to 3", files{0: cat(placed(3, 0), placed(9, 0))}, false},
		{"gap from offset 1 to 7", files{0: placed(0, 0), 7: placed(7, 0)}, false},
		{"gap from offset 0 to 4", files{0: nil, 4: nil, 7: placed(7, 0)}, false},
		{"gap from offset 1 to 8", files{0: placed(0, 0), 8: nil}, true},
		{"gap from offset 1 to 9", files{0: cat(placed(0, 0), placed(9, 0))}, true},
		{"leader epoch 3", files{0: placed(0, 0), 1: cat(placed(1, 3), placed(2, 3)), 3: nil}, false},
		{"leader epoch -1", files{0: cat(placed(0, -1), placed(1, -1))}, false},
		{"leader epoch 1", files{0: placed(0, 1)}, true},
		{"before 0.11", files{0: legacy}, false},
	} {
		for _, how := range []string{"clean", "read only", "dirty"} {
			if how == "dirty" && c.orDamage {
				continue
			}
			e := withSegments(t, c.segments)
			o := e.options()
			o.Dirty, o.ReadOnly = how == "dirty", how == "read only"
			if _, err := Open(o); !errors.Is(err, kafka.ErrUnsupported) || !strings.Contains(err.Error(), c.reason) {
				t.Errorf("%s, %s: error %v", c.reason, how, err)
			}
			for base, want := range c.segments {
				if !bytes.Equal(e.read(fileName("", base, suffixLog)), want) || len(e.list("")) != len(c.segments) {
					t.Errorf("%s, %s: the files were changed", c.reason, how)
				}
			}
		}
	}
}

// Segments that were copied in keep the batches around their damage, and read the same at every Open.
func TestCopiedSegmentsAreAdopted(t *testing.T) {
	e := withSegments(t, map[int64][]byte{
		0: slices.Concat(placed(0, 0), batch.Filler(nil, 1, 5, 0), make([]byte, 100)),
		5: slices.Concat(placed(5, 0), placed(6, 0)[:70]),
		7: placed(7, 0),
	})
	for range 2 {
		l := e.open()
		got := unreadable(t, l)
		l.Abandon()
		if !slices.Equal(got, []Range{{6, 7}}) || l.EndOffset() != 8 || e.cp.recoveryPoint != 8 {
			t.Fatalf("damage %v, end %d, recovery point %d", got, l.EndOffset(), e.cp.recoveryPoint)
		}
	}
}

// A failed log reopens even if its hints and everything after its durable end are unreadable, and the quarantine is
// unwritable. A new process does not know the durable end, so it cuts no unreadable batch. (F4)
func TestRecoveryNeedsNothingAfterTheDurableEnd(t *testing.T) {
	for _, failing := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite} {
		sim := vfs.NewSim(1)
		e := newEnv(t, sim, "/")
		l := e.open()
		mustAppend(t, l, plain(val(0, 5000)))
		mustAppend(t, l, plain(val(1, 5000)))
		e.close(l)
		durable := int64(len(e.read(first + suffixLog)))
		l = e.open()
		mustAppend(t, l, one("only written"))
		failIf := func(fails func(op vfs.Op) bool) {
			sim.Inject(func(op vfs.Op) error {
				if fails(op) {
					return syscall.EIO
				}
				return nil
			})
		}
		failIf(func(op vfs.Op) bool { return op.Kind == failing })
		_, err := l.Append(one("fails"))
		if errors.Join(err, l.Flush(t.Context())) == nil {
			t.Fatal("the log has not failed")
		}
		failIf(func(op vfs.Op) bool {
			ext := path.Ext(op.Name)
			needed := ext == ".metadata" || ext == suffixLog && op.Off+int64(op.Len) <= durable
			return op.Kind >= vfs.OpRead && !needed || strings.Contains(op.Name, "quarantine")
		})
		if _, err := Open(e.options()); !errors.Is(err, syscall.EIO) || len(e.cuts) > 0 {
			t.Fatalf("a new process: error %v, cuts %v", err, e.cuts)
		}
		second, err := e.reopenFailed(l)
		l.Abandon()
		if err != nil {
			t.Fatalf("after a failed %v: %v", failing, err)
		}
		wantRecords(t, second, []record{val(0, 5000), val(1, 5000)})
		second.Abandon()
	}
}

// Whatever a segment holds: recovery and readers agree on what is damaged, and a second recovery finds the same end.
func FuzzScan(f *testing.F) {
	f.Add(slices.Concat(placed(0, 0), placed(1, 0), placed(2, 0), placed(3, 0), make([]byte, 80)))
	f.Add(slices.Concat(placed(0, 0), placed(4, 0), placed(2, 1), placed(3, 0)[:70]))
	f.Fuzz(func(t *testing.T, segment []byte) {
		e := withSegments(t, map[int64][]byte{0: segment})
		e.cp.dirty = true
		o, damaged := e.options(), false
		o.CacheIntact, o.Events.Damaged = true, func(*kafka.CorruptError) { damaged = true }
		l, err := Open(o)
		if errors.Is(err, kafka.ErrUnsupported) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
		if got := unreadable(t, l); damaged != (got != nil) {
			t.Errorf("recovery reports damage: %t; readers find %v", damaged, got)
		}
		l.Abandon()
		again := e.open()
		defer again.Abandon()
		if again.EndOffset() != l.EndOffset() {
			t.Errorf("the log ends at %d, then at %d", l.EndOffset(), again.EndOffset())
		}
	})
}

// placedTxn returns a transaction of one record at an offset, and its marker.
func placedTxn(offset int64, epoch int16, commit bool) []byte {
	data := makeBatch([]record{val(0, 5)},
		batch.Stamp{ProducerID: 7, ProducerEpoch: epoch, Attributes: batch.AttrTransactional})
	marker := batch.Marker{Commit: commit}.Seal(nil, 7, epoch+1, 1)
	data.SetOffset(offset, 0)
	marker.SetOffset(offset+1, 0)
	return slices.Concat(data, marker)
}

// If damage ruins a marker, the producer's next commit does not commit that transaction too, and keeps its own records.
func TestRuinedMarker(t *testing.T) {
	size := len(placedTxn(0, 0, false))
	for want, ruined := range map[string]int{"[2 4]": 10, "[4]": batch.MarkerSize} { // with the next record, or without
		segment := slices.Concat(placedTxn(0, 0, false), placedTxn(2, 1, true), placedTxn(4, 2, true))
		copy(segment[size-20:], bytes.Repeat([]byte{0xff}, ruined))
		e := withSegments(t, map[int64][]byte{0: segment, 6: placed(6, 0)})
		for range 2 { // the second time, the transaction index is rebuilt
			l, _ := e.afterKill(false)
			var committed []int64
			var filter AbortFilter
			for offset := int64(0); offset < 6; offset += 2 {
				c := l.NewCursor(offset)
				if b, err := c.Next(6); err == nil && !kit.Must(filter.Aborted(c, b, 6))(t) {
					committed = append(committed, offset)
				}
				c.Close()
			}
			kit.Eq(t, "committed offsets", fmt.Sprint(committed), want)
			e.close(l)
		}
	}
}
