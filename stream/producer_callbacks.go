package stream

import (
	"sync"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/base/wheel"
)

// callbacks runs a producer's callbacks one at a time, in queue order. Its goroutine exits when the queue is empty.
//
// A callback never runs inside Produce, even if the outcome is already known. A caller holding a lock that its callback
// also takes would sometimes deadlock, and the callbacks of two callers would run concurrently.
type callbacks struct {
	p  *producer
	mu struct {
		sync.Mutex
		queue   []callback
		running bool
		armed   bool          // timer is scheduled
		ended   chan struct{} // closed when the goroutine exits; created by idle
	}
	runner usercode.Mark  // the goroutine
	timer  wheel.Timer    // starts the goroutine
	cursor callbackCursor // owned by the goroutine
}

// callback is an item in the queue: an acknowledged batch, the outcome of a single record, or a barrier.
type callback struct {
	b       *producerBatch
	fn      func(Receipt, error)
	rec     Receipt
	err     error
	barrier func() // runs after all earlier items; see done
}

// bulkBatches is how many bulk batches are collected before the goroutine starts. Starting it for each would take
// longer than filling a batch.
const bulkBatches = 64

func (q *callbacks) enqueue(p callback) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.queue = append(q.mu.queue, p)
	switch {
	case q.mu.running:
	case p.b == nil || !p.b.bulk || len(q.mu.queue) >= bulkBatches || q.p.pool.numWaiters.Load() > 0,
		q.p.forceClose.Load(): // the wheel may have stopped
		q.startLocked()
	case !q.mu.armed:
		q.mu.armed = true
		q.p.e.b.Wheel().Schedule(&q.timer, busyDelay)
	}
}

// startLocked starts the goroutine if there is work. mu is held.
func (q *callbacks) startLocked() {
	if !q.mu.running && len(q.mu.queue) > 0 {
		q.mu.running = true
		go q.run()
	}
}

// startNow starts the goroutine without waiting for more batches.
func (q *callbacks) startNow() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.armed = false
	q.startLocked()
}

// callbackCursor is the goroutine's position, from which it resumes after a panic or runtime.Goexit.
type callbackCursor struct {
	work   []callback
	i      int   // index in work
	entry  int   // index in that item's batch
	offset int64 // the entry's offset, relative to the batch's base offset
}

// run is the callback goroutine. inAnyCallback looks for its name on the stack.
func (q *callbacks) run() {
	q.runner.Set()
	r := &q.cursor
	ended := false
	defer func() {
		if !ended { // a callback called runtime.Goexit: continue on a new goroutine
			go q.run()
		}
	}()
	for {
		for r.i < len(r.work) {
			q.runNext(r)
		}
		clear(r.work)
		r.work, r.i = r.work[:0], 0
		q.mu.Lock()
		if len(q.mu.queue) == 0 {
			q.runner.Clear()
			q.mu.running = false
			if q.mu.ended != nil {
				close(q.mu.ended)
				q.mu.ended = nil
			}
			q.mu.Unlock()
			ended = true
			return
		}
		r.work, q.mu.queue = q.mu.queue, r.work
		q.mu.Unlock()
	}
}

// callbackRunner is run's name in a stack trace.
const callbackRunner = "github.com/runnelmq/runnel/stream.(*callbacks).run"

// runNext runs the callbacks of the item at the cursor, until they are done or one panics.
func (q *callbacks) runNext(r *callbackCursor) {
	defer func() {
		if v := recover(); v != nil {
			q.p.e.o.Logger.Error("produce callback panicked", "panic", v)
		}
	}()
	w := &r.work[r.i]
	b := w.b
	switch {
	case w.barrier != nil:
		r.i++
		w.barrier()
		return
	case b == nil:
		r.i++
		q.invoke(w.fn, w.rec, w.err)
		return
	}
	if len(b.plain) > 0 {
		q.runPlain(r, b)
	}
	for r.entry < len(b.entries) {
		e := &b.entries[r.entry]
		r.entry++
		if e.dropped {
			continue
		}
		offset := b.base + r.offset
		if e.encoded {
			r.offset++
		}
		if e.call == nil && !e.reported {
			q.invoke(e.fn, b.receipt(e, offset), b.err)
		}
	}
	r.i = r.i + 1
	r.entry = 0
	r.offset = 0
	q.p.recycle(b)
}

// runPlain runs the callbacks of a batch's plain records. The position stays in a local variable until the loop ends
// or a callback panics, because the cursor shares a cache line with what callers of Produce use.
func (q *callbacks) runPlain(r *callbackCursor, b *producerBatch) {
	i, err := r.entry, b.err
	defer func() { r.entry = i }()
	rec := b.receipt(&batchEntry{ms: b.clock, acks: b.acks, encoded: true}, b.base+int64(i))
	intercept := len(q.p.c.Interceptors) > 0
	for _, fn := range b.plain[i:] {
		i++
		if intercept {
			q.p.interceptAck(rec, err)
		}
		if fn != nil {
			fn(rec, err)
		}
		if err == nil {
			rec.Offset++
		}
	}
}

// invoke runs the interceptors and then the callback of one record.
func (q *callbacks) invoke(fn func(Receipt, error), rec Receipt, err error) {
	if len(q.p.c.Interceptors) > 0 {
		q.p.interceptAck(rec, err)
	}
	if fn != nil {
		fn(rec, err)
	}
}

// done returns a channel that is closed when everything added before has run.
func (q *callbacks) done() chan struct{} {
	done := make(chan struct{})
	q.enqueue(callback{barrier: func() { close(done) }})
	return done
}

// idle returns a channel that is closed when the goroutine has exited. Close calls it, when only rejected records can
// still be queued.
func (q *callbacks) idle() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.startLocked()
	if !q.mu.running {
		closed := make(chan struct{})
		close(closed)
		return closed
	}
	if q.mu.ended == nil {
		q.mu.ended = make(chan struct{})
	}
	return q.mu.ended
}

// recycle frees a batch and its buffer memory after all its records have been reported.
func (p *producer) recycle(b *producerBatch) {
	p.pool.free(b.memory)
	clear(b.entries)
	clear(b.plain)
	*b = producerBatch{plain: b.plain[:0], entries: b.entries[:0]}
	p.batches.Put(b)
}

// reportRecord reports the outcome of one record, independently of any batch.
func (p *producer) reportRecord(e *batchEntry, rec Receipt, err error) {
	if e.call != nil {
		e.call.resolve(int(e.index), rec, err)
		return
	}
	if err != nil {
		p.keepUnreported(e, err)
	}
	p.queueCallback(e.fn, rec, err)
}

// queueCallback passes an outcome to the interceptors and to fn, which may be nil.
func (p *producer) queueCallback(fn func(Receipt, error), rec Receipt, err error) {
	if fn != nil || len(p.c.Interceptors) > 0 {
		p.callbacks.enqueue(callback{fn: fn, rec: rec, err: err})
	}
}

// keepUnreported leaves a record's failure to Flush or Close, unless a callback, a call or a transaction reports it, or its Acks asks
// for no report.
func (p *producer) keepUnreported(e *batchEntry, err error) {
	if e.fn == nil && e.call == nil && e.acks != AcksNone && p.c.TransactionalID == "" {
		p.unreported.Add(p.e.o.Logger, err)
	}
}
