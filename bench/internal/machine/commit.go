package machine

import (
	"os"
	"runtime"
	"sync"
	"time"
)

// CommitLog is the minimum that a log does for AcksSynced. The first caller becomes the leader: it writes the records
// that gathered during the previous write, as one batch in one write, and syncs for all waiters.
type CommitLog struct {
	File *os.File
	open struct {
		sync.Mutex
		*CommitGroup // nil if there are no waiters
	}
	write struct {
		sync.Mutex
		at   int64 // where the next batch goes
		base int64 // its first offset
	}
}

// A CommitGroup is the records that go in one write. base and err are set before done is closed.
type CommitGroup struct {
	Batch []byte
	Count int
	base  int64
	err   error
	done  chan struct{}
}

// AppendOne returns when the record is synced.
func (l *CommitLog) AppendOne(key, value []byte) (int64, error) {
	l.open.Lock()
	g, first := l.open.CommitGroup, false
	if g == nil {
		g, first = &CommitGroup{done: make(chan struct{})}, true
		l.open.CommitGroup = g
	}
	mine := int64(g.Count)
	g.Add(key, value)
	l.open.Unlock()
	if first {
		l.commit(g)
	} else {
		<-g.done
	}
	return g.base + mine, g.err
}

func (g *CommitGroup) Add(key, value []byte) {
	at := max(len(g.Batch), BatchHeader)
	if most := at + RecordBound(len(key)+len(value)); cap(g.Batch) < most {
		grown := make([]byte, at, max(2*most, BatchTarget))
		copy(grown, g.Batch)
		g.Batch = grown
	}
	g.Batch = g.Batch[:putRecord(g.Batch[:cap(g.Batch)], at, g.Count, key, value)]
	g.Count++
}

func (l *CommitLog) commit(g *CommitGroup) {
	w := &l.write
	w.Lock()
	l.gather(g)
	g.base = w.base
	Seal(g.Batch, g.base, g.Count, time.Now().UnixMilli())
	if _, g.err = l.File.WriteAt(g.Batch, w.at); g.err == nil {
		g.err = Datasync(l.File)
	}
	w.at += int64(len(g.Batch))
	w.base += int64(g.Count)
	w.Unlock()
	close(g.done)
}

// gather yields for as long as that brings in callers woken by the previous write, then closes the group. Otherwise the
// leader would sync for only a few callers and the others would wait for two syncs, which is a third slower.
func (l *CommitLog) gather(g *CommitGroup) {
	for before := 0; ; {
		l.open.Lock()
		count := g.Count
		if count == before {
			l.open.CommitGroup = nil // the next caller starts a new group
		}
		l.open.Unlock()
		if count == before {
			return
		}
		before = count
		runtime.Gosched()
	}
}
