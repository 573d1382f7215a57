package journal

import (
	"hash/crc32"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// copies describes the bytes that the journal holds for one target. In Contents, both lists are sorted by position in the target.
type copies struct {
	runs    []run
	extents []extent // all of them, or only the last one of each file
}

// run is a range of a target, with the checksum of its bytes. The checksum shows whether the target's file has these bytes.
type run struct {
	pos, end int64
	checksum uint32
}

// add notes a patch whose bytes are in one of the journal's files, from this position on.
func (c *copies) add(p vfs.Patch, file int, at int64, keepAll bool) {
	e := extent{pos: int32(p.Pos), size: int32(len(p.Data)), at: int32(at), file: int8(file)}
	if keepAll || len(c.extents) == 0 {
		c.extents = append(c.extents, e)
	} else if e.pos >= c.extents[0].pos {
		c.extents[0] = e
	}
	if len(c.runs) == 0 || c.runs[len(c.runs)-1].end != p.Pos {
		c.runs = append(c.runs, run{pos: p.Pos})
	}
	last := &c.runs[len(c.runs)-1]
	last.end = p.End()
	last.checksum = crc32.Update(last.checksum, castagnoli, p.Data)
}

// extent says where the journal has some bytes of a target.
type extent struct {
	pos, size int32 // in the target
	at        int32 // in the journal's file
	file      int8
}
