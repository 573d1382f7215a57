package log

import (
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/vfs"
)

// NextRun returns the batches that follow the last one in one piece, and advances the cursor. A log that was written a
// record at a time is read several times faster so. The run has at most the given records and bytes, and ends below the
// offset limit. Its batches have one leader epoch, are not compressed, and are no part of a transaction.
//
// The run may be empty. Whatever is unusual, errors included, is left to Next. The caller verifies the checksums, and
// treats the bytes as those of Next.
func (c *Cursor) NextRun(limit int64, records, bytes int) []byte {
	if c.s == nil || c.due != c.next || c.next < c.l.start.Load() || c.l.Err() != nil {
		return nil
	}
	limit = min(limit, c.l.end.Load())
	c.w.limit = c.s.written.Load()
	size := min(int64(bytes), c.w.limit-c.pos)
	if c.next >= limit || size < batch.HeaderSize {
		return nil
	}
	var fault error
	defer vfs.Catch(vfs.Arm(), c.w.f, &fault)
	p, err := c.w.bytes(c.pos, size)
	if err != nil || checkPlace(p, c.due, c.l.o.Epoch) != nil {
		return nil
	}
	end, due, epoch := 0, c.due, batch.Batch(p).LeaderEpoch()
	for len(p)-end >= batch.HeaderSize {
		b := batch.Batch(p[end:])
		n, err := batch.Peek(b)
		if err != nil || n > len(b) || b.Attributes()&^batch.AttrLogAppendTime != 0 || b.LeaderEpoch() != epoch ||
			b.BaseOffset() != due || b.LastOffset() >= limit || b.Count() < 1 || int(b.Count()) > records {
			break
		}
		end, due, records = end+n, b.LastOffset()+1, records-int(b.Count())
	}
	c.pos, c.due, c.next = c.pos+int64(end), due, due
	return p[:end:end]
}
