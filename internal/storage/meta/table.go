package meta

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/bits"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// table is what can be read of one of pebble's table files.
type table struct {
	points    []point
	deletions []rangeDeletion
	damage    []damage // without File
}

// point is a key's value or its deletion.
type point struct {
	key     string
	value   []byte
	seq     pebble.SeqNum
	deleted bool
}

type rangeDeletion struct {
	span
	seq pebble.SeqNum
}

// readTable decodes a table file whose keys lie within bounds. It corrects one flipped bit per block, and skips data blocks with
// worse damage. It tolerates a damaged index or footer if all data blocks are valid. Any other damage loses the whole table.
func readTable(data []byte, bounds span) table {
	f := &tableFile{data: data, corrected: map[int64]bool{}}
	t, err := f.decode(bounds)
	if err != nil {
		return table{damage: []damage{{Pos: f.failedAt, Reason: err.Error(), Lost: []span{bounds}}}}
	}
	for pos := range f.corrected {
		t.damage = append(t.damage, damage{Pos: pos, Reason: "a flipped bit was corrected"})
	}
	return t
}

// tableFile serves a table from memory. Pebble reads it one block at a time, so each read can be checked and corrected.
type tableFile struct {
	data      []byte
	corrected map[int64]bool // positions of bytes with a flipped bit
	failedAt  int64          // position of the last block that could not be corrected
}

var errChecksum = errors.New("checksum mismatch")

func (f *tableFile) ReadAt(_ context.Context, p []byte, off int64) error {
	end := off + int64(len(p))
	if off < 0 || end > f.Size() || len(p) < block.TrailerLen {
		return io.ErrUnexpectedEOF
	}
	copy(p, f.data[off:])
	if end == f.Size() {
		return nil // the footer is not a block
	}
	at, ok := correctBlock(p)
	if !ok {
		f.failedAt = off
		return errChecksum
	}
	if at >= 0 {
		f.corrected[off+int64(at)] = true
	}
	return nil
}

func (f *tableFile) Close() error { return nil }
func (f *tableFile) Size() int64  { return int64(len(f.data)) }

func (f *tableFile) NewReadHandle(objstorage.ReadBeforeSize) objstorage.ReadHandle {
	h := objstorage.MakeNoopReadHandle(f)
	return &h
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const maskRotation, maskDelta = 17, 0xa282ead8

// maskCRC turns a CRC-32C into the form that pebble stores.
func maskCRC(sum uint32) uint32 { return bits.RotateLeft32(sum, maskRotation) + maskDelta }

// correctBlock checks a block that ends in its checksum. If one flipped bit explains a mismatch, it flips that bit
// back and returns the byte's index; otherwise at is -1. ok reports whether the block is valid now.
func correctBlock(b []byte) (at int, ok bool) {
	n := len(b) - crc32.Size
	stored, sum := binary.LittleEndian.Uint32(b[n:]), crc32.Checksum(b[:n], castagnoli)
	masked := maskCRC(sum)
	switch bits.OnesCount32(stored ^ masked) {
	case 0:
		return -1, true
	case 1:
		binary.LittleEndian.PutUint32(b[n:], masked)
		return n + bits.TrailingZeros32(stored^masked)/8, true
	}
	// A CRC is linear: the change that a flipped bit makes depends only on its distance from the end.
	syndrome := sum ^ bits.RotateLeft32(stored-maskDelta, -maskRotation)
	change := uint32(1)
	for bit := 8*n - 1; bit >= 0; bit-- {
		change = change>>1 ^ (change&1)*crc32.Castagnoli
		if change == syndrome {
			b[bit/8] ^= 1 << (bit % 8)
			return bit / 8, true
		}
	}
	return -1, false
}

func tableOptions() *pebble.Options {
	o := &pebble.Options{}
	o.EnsureDefaults()
	return o
}

func (f *tableFile) decode(bounds span) (t table, err error) {
	defer func() {
		if v := recover(); v != nil { // pebble trusts a block whose checksum matches
			err = fmt.Errorf("malformed table: %v", v)
		}
	}()
	o := tableOptions().MakeReaderOptions()
	footer := max(f.Size()-footerSize, 0)
	f.failedAt = footer
	r, err := sstable.NewReader(context.Background(), f, o)
	badFooter := err != nil
	if badFooter {
		r, err = f.openWithNewFooter(o)
	}
	if err != nil {
		return t, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	if err := readDeletions(r, &t); err != nil {
		return t, err
	}
	if badFooter {
		t.damage = []damage{{Pos: footer, Reason: "invalid footer"}}
	} else if _, err := r.Layout(); err != nil {
		t.damage = []damage{{Pos: f.failedAt, Reason: "invalid index block"}}
	}
	if len(t.damage) > 0 {
		err := readWithoutIndex(r, f.data, &t)
		return t, err
	}
	for from := bounds.From; ; {
		if err := readPoints(r, from, &t); !errors.Is(err, errChecksum) {
			return t, err
		}
		lost, err := blockSpan(r, f.failedAt, bounds)
		if err != nil {
			return t, err
		}
		t.damage = append(t.damage, damage{Pos: f.failedAt, Reason: errChecksum.Error(), Lost: []span{lost}})
		if from = lost.To; !bounds.contains(from) {
			return t, nil
		}
	}
}

func (t *table) addPoint(k pebble.InternalKey, v []byte) {
	set := k.Kind() == pebble.InternalKeyKindSet || k.Kind() == pebble.InternalKeyKindSetWithDelete
	t.points = append(t.points, point{string(k.UserKey), bytes.Clone(v), k.SeqNum(), !set})
}

// readPoints reads into t from a key on, up to the end or the first damaged block.
func readPoints(r *sstable.Reader, from []byte, t *table) error {
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	for kv := it.SeekGE(from, 0); kv != nil; kv = it.Next() {
		v, _, err := kv.Value(nil)
		if err != nil {
			return errors.Join(err, it.Close())
		}
		t.addPoint(kv.K, v)
	}
	return errors.Join(it.Error(), it.Close())
}

func readDeletions(r *sstable.Reader, t *table) error {
	it, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if it == nil || err != nil {
		return err
	}
	defer it.Close()
	s, err := it.First()
	for ; s != nil; s, err = it.Next() {
		keys := span{bytes.Clone(s.Start), bytes.Clone(s.End)}
		t.deletions = append(t.deletions, rangeDeletion{keys, s.LargestSeqNum()})
	}
	return err
}

// blockSpan returns the keys that the table's index assigns to the data block at pos.
func blockSpan(r *sstable.Reader, pos int64, bounds span) (span, error) {
	layout, err := r.Layout()
	if err != nil {
		return span{}, err
	}
	from := bounds.From
	for _, h := range layout.Index {
		index, err := readBlock(r, h)
		if err != nil {
			return span{}, err
		}
		var it colblk.IndexIter
		if err := it.Init(r.Comparer, index, sstable.NoTransforms); err != nil {
			return span{}, err
		}
		for ok := it.First(); ok; ok = it.Next() {
			data, err := it.BlockHandleWithProperties()
			if err != nil {
				return span{}, err
			}
			to := keyAfter(it.Separator())
			if int64(data.Offset) == pos {
				return span{from, to}.intersect(bounds), nil
			}
			from = to
		}
	}
	return span{}, errChecksum
}
