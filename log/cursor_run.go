package log

import (
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// NextRun returns a run of consecutive batches, starting after the last batch read, as one slice, and advances the cursor. This is
// several times faster than Next for a log that was written one record at a time. The run has at most the given records and bytes, and
// ends below the offset limit. Its batches have the same leader epoch, are not compressed, and are not transactional.
//
// The run may be empty: NextRun leaves every unusual case, errors included, to Next. The caller must verify the checksums. The rules
// for the bytes that Next returns apply to the run too.
func (c *Cursor) NextRun(limit int64, records, bytes int) []byte {
	if c.s == nil || c.s.retired.Load() || c.due != c.next || c.next < c.l.start.Load() || c.l.Err() != nil {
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
	if err != nil || checkOffsetAndEpoch(p, c.due, c.l.o.Epoch) != nil {
		return nil
	}
	end := 0
	due := c.due
	epoch := batch.Batch(p).LeaderEpoch()
	for len(p)-end >= batch.HeaderSize {
		b := batch.Batch(p[end:])
		n, err := batch.Peek(b)
		if err != nil || n > len(b) || b.Attributes()&^batch.AttrLogAppendTime != 0 || b.LeaderEpoch() != epoch ||
			b.BaseOffset() != due || b.LastOffset() >= limit || b.Count() < 1 || int(b.Count()) > records {
			break
		}
		end = end + n
		due = b.LastOffset() + 1
		records = records - int(b.Count())
	}
	c.pos = c.pos + int64(end)
	c.due = due
	c.next = due
	return p[:end:end]
}

// Prefetch starts to load the first n bytes after the last batch into the processor's cache, skipping bytes that it has already
// prefetched. Checking a batch that comes from main memory takes several times as long as checking a cached one. A reader hides that
// wait by calling Prefetch now and then, with its position in the last batch as n. Without Prefetch, a consumer of borrowed records
// (the benchmark's row P8) loses more than a tenth of its speed.
func (c *Cursor) Prefetch(n int) {
	const (
		atOnce = 4 << 10  // the processor would stall on more
		inAll  = 64 << 10 // more would push the last batch out of the cache
	)
	from := max(c.w.prefetched, c.pos)
	to := min(c.pos+min(int64(n), inAll), from+atOnce, c.w.limit)
	if from < to && !c.w.copied {
		vfs.Prefetch(c.w.win, int(from-c.w.at), int(to-from))
		c.w.prefetched = to
	}
}
