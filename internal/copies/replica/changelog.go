package replica

import (
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

const (
	// chunkBytes is how many bytes of changes are compressed together.
	chunkBytes = 1 << 20
	// maxChangeBytes limits the memory of changes that wait. Beyond it they are dropped, and the next capture sends all
	// metadata. Most are compressed by then, to about a fifth.
	maxChangeBytes = 48 << 20
)

// changeLog holds the changes of the metadata that the copy lacks. It implements meta.Recorder.
type changeLog struct {
	encoder batch.ZstdEncoder
	filled  chan struct{} // signals a chunk to compress

	mu struct {
		sync.Mutex
		valid  bool     // the copy's metadata and the chunks together are the store's contents
		chunks []*chunk // oldest first
		open   *chunk   // comes after chunks; nil: none
		bytes  int
	}
}

// chunk is the changes of whole batches. The log's lock guards it.
type chunk struct {
	data       []byte
	compressed bool
	matters    bool // not all of its changes are minor
	held       bool // it counts in the log's bytes
}

func (l *changeLog) Record(changes []byte, minor bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.valid {
		return
	}
	if l.mu.bytes+len(changes) > maxChangeBytes {
		l.dropAll()
		return
	}
	if l.mu.open == nil {
		l.mu.open = &chunk{held: true}
	}
	c := l.mu.open
	c.data = append(c.data, changes...)
	c.matters = c.matters || !minor
	l.mu.bytes += len(changes)
	if len(c.data) >= chunkBytes {
		l.closeChunk()
		chans.Signal(l.filled)
	}
}

func (l *changeLog) Invalidate() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropAll()
}

func (l *changeLog) dropAll() {
	l.closeChunk()
	l.dropFirst(len(l.mu.chunks))
	l.mu.valid = false
}

func (l *changeLog) closeChunk() {
	if l.mu.open != nil {
		l.mu.chunks = append(l.mu.chunks, l.mu.open)
		l.mu.open = nil
	}
}

func (l *changeLog) dropFirst(n int) {
	for _, c := range l.mu.chunks[:n] {
		c.held = false
		l.mu.bytes -= len(c.data)
	}
	l.mu.chunks = append([]*chunk(nil), l.mu.chunks[n:]...)
}

// restart drops all changes and records again. The caller then takes a snapshot, and calls Invalidate unless that reaches
// the copy.
func (l *changeLog) restart() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropAll()
	l.mu.valid = true
}

// state reports whether the log is valid, and whether the store has changes that the copy needs.
func (l *changeLog) state() (valid, changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	changed = !l.mu.valid || (l.mu.open != nil && l.mu.open.matters)
	for _, c := range l.mu.chunks {
		changed = changed || c.matters
	}
	return l.mu.valid, changed
}

// pending returns all changes so far. ok is false if some have been dropped.
func (l *changeLog) pending() (chunks []*chunk, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closeChunk()
	return l.mu.chunks, l.mu.valid
}

// drop forgets the chunks that pending has returned, now that the copy has them.
func (l *changeLog) drop(chunks []*chunk) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(chunks) > 0 && chunks[0].held { // otherwise all have been dropped since
		l.dropFirst(len(chunks))
	}
}

// frame returns a closed chunk as a zstd frame. It takes less memory from then on.
func (l *changeLog) frame(c *chunk) []byte {
	l.mu.Lock()
	data, compressed := c.data, c.compressed
	l.mu.Unlock()
	if compressed {
		return data
	}

	frame := append([]byte(nil), l.encoder.EncodeAll(data, nil)...) // without the spare capacity
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.held {
		l.mu.bytes += len(frame) - len(c.data)
	}
	c.data = frame
	c.compressed = true
	return frame
}

// compressClosed compresses the chunks that are full, so that more fit during a long upload or an outage.
func (l *changeLog) compressClosed() {
	l.mu.Lock()
	chunks := l.mu.chunks
	l.mu.Unlock()
	for _, c := range chunks {
		l.frame(c)
	}
}
