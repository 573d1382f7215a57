package store

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// Entry is a record at its place. Data is its key and value.
type Entry struct {
	Partition int
	Offset    int64
	Data      []byte
}

// Table is a database or write-ahead log whose caller numbers and batches the records.
type Table interface {
	// Write stores a batch. It does not keep the entries.
	Write(entries []Entry) error
	// Read visits a partition from an offset to its end.
	Read(partition int, from int64, visit Visit) error
	// End returns the offset after a partition's last record.
	End(partition int) (int64, error)
	Getter() (Get, error)
	Close() error
}

// GroupCommitter is a Table that lets concurrent callers share a sync. Callers of any other Table take turns.
type GroupCommitter interface {
	WriteShared(e Entry) error
}

// Divided is a Table whose partitions share nothing, so that only the callers of one partition take turns.
type Divided interface {
	Divided()
}

type tableLog struct {
	Table
	group    GroupCommitter
	next     []atomic.Int64 // offsets, by partition
	appended chan struct{}  // wakes Follow
	turns    []turn         // one, or one for each partition
}

// A turn lets one caller write at a time.
type turn struct {
	sync.Mutex
	one [1]Entry
}

// NewLog adds to a table what a program would: offsets, batches, and a signal for a waiting reader.
func NewLog(t Table, c Config) (Log, error) {
	l := &tableLog{Table: t, next: make([]atomic.Int64, c.Partitions), appended: make(chan struct{}, 1)}
	l.turns = make([]turn, 1)
	if _, ok := t.(Divided); ok {
		l.turns = make([]turn, c.Partitions)
	}
	if c.Callers > 1 {
		l.group, _ = t.(GroupCommitter)
	}
	for p := range l.next {
		end, err := t.End(p)
		if err != nil {
			return nil, errors.Join(err, t.Close())
		}
		l.next[p].Store(end)
	}
	return l, nil
}

func (l *tableLog) Append(key, value []byte) error {
	p := PartitionOf(key, len(l.next))
	if l.group != nil {
		return l.group.WriteShared(Entry{p, l.next[p].Add(1) - 1, Join(key, value)})
	}
	turn := &l.turns[p%len(l.turns)]
	turn.Lock()
	defer turn.Unlock()
	turn.one[0] = Entry{p, l.next[p].Add(1) - 1, append(append(turn.one[0].Data[:0], key...), value...)}
	err := l.Write(turn.one[:])
	select {
	case l.appended <- struct{}{}:
	default:
	}
	return err
}

func (l *tableLog) Scan(partition int, visit Visit) error { return l.Read(partition, 0, visit) }
func (l *tableLog) Persist() error                        { return Persist(l.Table) }

func (l *tableLog) Follow(ctx context.Context, visit Visit) error {
	var next int64
	advance := func(key, value []byte, offset int64) error {
		next = offset + 1
		return visit(key, value, offset)
	}
	for {
		if err := l.Read(0, next, advance); err != nil {
			return err
		}
		select {
		case <-l.appended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *tableLog) Writer() (Writer, error) { return &tableWriter{log: l}, nil }

type tableWriter struct {
	log     *tableLog
	entries []Entry
	data    []byte
}

func (w *tableWriter) Add(partition int, key, value []byte) error {
	start := len(w.data)
	w.data = append(append(w.data, key...), value...)
	w.entries = append(w.entries, Entry{partition, w.log.next[partition].Add(1) - 1, w.data[start:]})
	if len(w.data) >= BatchBytes {
		return w.Flush()
	}
	return nil
}

func (w *tableWriter) Flush() error {
	if len(w.entries) == 0 {
		return nil
	}
	err := w.log.Write(w.entries)
	w.entries, w.data = w.entries[:0], w.data[:0]
	return err
}

// Copier gives readers their own bytes. It copies into shared blocks, which is faster than an allocation per record.
type Copier struct {
	Borrow bool // do not copy
	block  []byte
}

// Copy returns a copy of b, or b itself if Borrow is set.
func (c *Copier) Copy(b []byte) []byte {
	if c.Borrow {
		return b
	}
	if cap(c.block)-len(c.block) < len(b) {
		c.block = make([]byte, 0, max(len(b), min(2*cap(c.block), 32<<10)))
	}
	c.block = append(c.block, b...)
	return c.block[len(c.block)-len(b):]
}
