package ops

import (
	"errors"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/stream"
)

// recordCounter counts the records of a log. Offsets would not do: markers, aborted transactions and compaction leave
// offsets without a record.
type recordCounter struct {
	log        *broker.LogHandle // nil for a cluster
	backlog    func(from, to int64, committed bool) (records, firstTimestamp int64, _ error)
	committed  bool  // aborted records do not count
	start, end int64 // with committed, end is the last stable offset
}

func newRecordCounter(p *broker.Partition, committed bool) (recordCounter, error) {
	handle, err := p.Log()
	if err != nil {
		return recordCounter{}, err
	}
	c := recordCounter{log: handle, backlog: handle.Backlog, committed: committed}
	c.start, c.end, _ = handle.Bounds()
	if committed {
		c.end = min(c.end, handle.LastStableOffset())
	}
	return c, nil
}

// between counts the records in [from, to). Each damaged offset counts as one.
func (c recordCounter) between(from, to int64) (records int64, err error) {
	from, to = max(from, c.start), min(to, c.end)
	for from < to {
		n, _, err := c.backlog(from, to, c.committed)
		records += n
		damage, ok := errors.AsType[*stream.CorruptError](err)
		if !ok || damage.To <= from {
			return records, err
		}
		records += max(0, min(damage.To, to)-max(damage.From, from))
		from = damage.To
	}
	return records, nil
}

// shift returns the offset that is n records after at, which is the offset directly after the nth record. For a negative n it returns
// the offset of the record that is -n records before at. If there are too few records, it returns the end or the start of the log.
func (c recordCounter) shift(at, n int64) (int64, error) {
	at = max(at, c.start)
	if n >= 0 && at >= c.end {
		return at, nil
	}
	at = min(at, c.end)
	direction, room := int64(1), c.end-at
	if n < 0 {
		direction, room = -1, at-c.start
	}
	left := direction * min(max(n, -room), room)
	// The step doubles while it covers too few records, and halves once a step has covered enough. So a long gap takes few steps.
	step, overshot := left, false
	for left > 0 && room > 0 {
		step = min(max(step, left), room)
		next := at + direction*step
		records, err := c.between(min(at, next), max(at, next))
		if err != nil {
			return 0, err
		}
		if records >= left && step > left {
			step, overshot = step/2, true
			continue
		}
		at = next
		room -= step
		left -= records
		if !overshot {
			step *= 2
		}
	}
	return at, nil
}

// count returns a number with its noun, such as "1,200 records".
func count[N int | int64](n N, noun string) string {
	if strings.HasSuffix(noun, "undo") {
		return english.Plural(int(n), noun, noun+"s") // and not "undoes"
	}
	return english.Plural(int(n), noun, "")
}
