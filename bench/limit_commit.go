package main

import (
	"os"
	"runtime"
	"sync"
	"time"
)

// commitLog is the minimum that a log does for AcksSynced. The first caller becomes the leader: it writes the records
// that gathered during the previous write, as one batch in one write, and syncs for all waiters.
type commitLog struct {
	f    *os.File
	open struct {
		sync.Mutex
		*commitGroup // nil if there are no waiters
	}
	write struct {
		sync.Mutex
		at   int64 // where the next batch goes
		base int64 // its first offset
	}
}

// A commitGroup is the records that go in one write. base and err are set before done is closed.
type commitGroup struct {
	batch []byte
	count int
	base  int64
	err   error
	done  chan struct{}
}

// AppendOne returns when the record is synced.
func (l *commitLog) AppendOne(key, value []byte) (int64, error) {
	l.open.Lock()
	g, first := l.open.commitGroup, false
	if g == nil {
		g, first = &commitGroup{done: make(chan struct{})}, true
		l.open.commitGroup = g
	}
	mine := int64(g.count)
	g.add(key, value)
	l.open.Unlock()
	if first {
		l.commit(g)
	} else {
		<-g.done
	}
	return g.base + mine, g.err
}

func (g *commitGroup) add(key, value []byte) {
	at := max(len(g.batch), batchHeader)
	if most := at + recordBound(len(key)+len(value)); cap(g.batch) < most {
		grown := make([]byte, at, max(2*most, batchTarget))
		copy(grown, g.batch)
		g.batch = grown
	}
	g.batch = g.batch[:putRecord(g.batch[:cap(g.batch)], at, g.count, key, value)]
	g.count++
}

func (l *commitLog) commit(g *commitGroup) {
	w := &l.write
	w.Lock()
	l.gather(g)
	g.base = w.base
	seal(g.batch, g.base, g.count, time.Now().UnixMilli())
	if _, g.err = l.f.WriteAt(g.batch, w.at); g.err == nil {
		g.err = datasync(l.f)
	}
	w.at += int64(len(g.batch))
	w.base += int64(g.count)
	w.Unlock()
	close(g.done)
}

// gather yields for as long as that brings in callers woken by the previous write, then closes the group. Otherwise the
// leader would sync for only a few callers and the others would wait for two syncs, which is a third slower.
func (l *commitLog) gather(g *commitGroup) {
	for before := 0; ; {
		l.open.Lock()
		count := g.count
		if count == before {
			l.open.commitGroup = nil // the next caller starts a new group
		}
		l.open.Unlock()
		if count == before {
			return
		}
		before = count
		runtime.Gosched()
	}
}
