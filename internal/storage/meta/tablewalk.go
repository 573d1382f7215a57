package meta

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// A table can be read without its index and footer: its blocks follow each other without gaps, data blocks first and
// the metaindex last, and each ends in its checksum.

// findBlocks splits data into valid blocks. It returns nil unless they fill it.
func findBlocks(data []byte) (blocks []block.Handle) {
	start, sum := 0, uint32(0)
	for i := 0; i+block.TrailerLen <= len(data); i++ {
		sum = crc32.Update(sum, castagnoli, data[i:i+1])
		if maskCRC(sum) == binary.LittleEndian.Uint32(data[i+1:]) {
			blocks = append(blocks, block.Handle{Offset: uint64(start), Length: uint64(i - start)})
			i += crc32.Size
			start, sum = i+1, 0
		}
	}
	if start != len(data) {
		return nil
	}
	return blocks
}

// The footer of the tables of PebbleFormat: checksum type, two block handles, attributes, checksum, version, magic.
const (
	footerAttributes = 41
	footerChecksum   = 45
	footerSize       = 61
)

// openWithNewFooter replaces the footer in memory and opens the table, whose index cannot be used then.
func (f *tableFile) openWithNewFooter(o sstable.ReaderOptions) (r *sstable.Reader, err error) {
	at := max(len(f.data)-footerSize, 0)
	blocks := findBlocks(f.data[:at])
	if blocks == nil {
		return nil, errChecksum
	}
	footer := f.data[at:]
	clear(footer)
	footer[0] = byte(block.ChecksumTypeCRC32c)
	blocks[len(blocks)-1].EncodeVarints(footer[1:])
	magic, version := PebbleFormat.MaxTableFormat().AsTuple()
	end := footer[footerChecksum+crc32.Size:]
	copy(end, append(binary.LittleEndian.AppendUint32(nil, version), magic...))
	for attributes := range 256 { // pebble accepts only those that match the table's properties
		footer[footerAttributes] = byte(attributes)
		sum := crc32.Update(crc32.Checksum(footer[:footerChecksum], castagnoli), castagnoli, end)
		binary.LittleEndian.PutUint32(footer[footerChecksum:], maskCRC(sum))
		if r, err = sstable.NewReader(context.Background(), f, o); err == nil {
			break
		}
	}
	return r, err
}

// readWithoutIndex reads all data blocks into t, if all are valid.
func readWithoutIndex(r *sstable.Reader, data []byte, t *table) error {
	props, err := r.ReadPropertiesBlock(context.Background(), nil)
	if err != nil {
		return err
	}
	blocks := findBlocks(data[:props.DataSize])
	if uint64(len(blocks)) != props.NumDataBlocks {
		return errChecksum
	}
	schema := tableOptions().KeySchemas[props.KeySchemaName]
	t.points = nil
	for _, h := range blocks {
		b, err := readBlock(r, h)
		if err != nil {
			return err
		}
		var decoder colblk.DataBlockDecoder
		decoder.Init(schema, b)
		var it colblk.DataBlockIter
		it.InitOnce(schema, r.Comparer, nil)
		if err := it.Init(&decoder, sstable.NoTransforms); err != nil {
			return err
		}
		for kv := it.First(); kv != nil; kv = it.Next() {
			t.addPoint(kv.K, kv.InPlaceValue())
		}
		if err := errors.Join(it.Error(), it.Close()); err != nil {
			return err
		}
	}
	return nil
}

// readBlock returns a block, decompressed.
func readBlock(r *sstable.Reader, h block.Handle) ([]byte, error) {
	buf, err := r.BlockReader().Read(context.Background(), block.NoReadEnv, nil, h, blockkind.Metadata,
		func(*block.Metadata, []byte) error { return nil })
	if err != nil {
		return nil, err
	}
	defer buf.Release()
	return bytes.Clone(buf.BlockData()), nil
}
