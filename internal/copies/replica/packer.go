package replica

import (
	"context"
	"hash/crc32"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream/remote"
)

// maxInlineBytes is how many bytes of files and metadata an increment carries itself, which saves a request. The next base
// sends them again.
const maxInlineBytes = 1 << 20

// packer fills data objects with the bytes of many files, and uploads a few at a time. One goroutine uses it.
type packer struct {
	w      *Writer
	ctx    context.Context
	cancel context.CancelCauseFunc
	// check is called before each upload, after each failure, and while add waits. Its error ends the packer. It may be nil.
	check func() error
	// report gets the result of each attempt to upload. Its error ends the packer. It may be nil.
	report   func(error) error
	isUrgent bool // see retryPolicy

	// Large runs of segments go into lasting objects, where they stay until they are deleted. All other bytes go into temporary
	// ones, which the next base empties. So no records are sent twice because the metadata beside them is dead.
	lasting, temporary filling
	inlined            map[objectID]int64 // the objects that have become part of an increment, and their positions in it

	slots   chan struct{}
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		stored map[objectID]int64 // the sizes of the bodies
	}
}

// filling is the object of one kind that a packer is filling.
type filling struct {
	id      objectID
	object  []byte // nil: none
	sentAny bool
}

// newPacker returns a packer, which the caller closes.
func (w *Writer) newPacker(ctx context.Context, check func() error) *packer {
	p := &packer{w: w, check: check, inlined: map[objectID]int64{}, slots: make(chan struct{}, parallelData)}
	p.ctx, p.cancel = context.WithCancelCause(ctx)
	p.mu.stored = map[objectID]int64{}
	return p
}

// blob is a sequence of bytes on its way into extents.
type blob struct {
	extents   []extent
	isLasting bool
}

// add appends data to a blob.
func (p *packer) add(b *blob, data []byte) error {
	f := &p.temporary
	if b.isLasting {
		f = &p.lasting
	}
	for len(data) > 0 {
		if f.object == nil {
			f.id = p.w.nextObjectID()
			f.object = beginObject(nil, kindData)
		}
		at := len(f.object) - envelopeHead
		part := data[:min(len(data), maxBodyBytes-at)]
		data = data[len(part):]
		p.grow(f, len(part))
		f.object = append(f.object, part...)

		last := len(b.extents) - 1
		if last < 0 || b.extents[last].objectID != f.id || b.extents[last].At+b.extents[last].Length != int64(at) {
			b.extents = append(b.extents, extent{objectID: f.id, At: int64(at)})
			last++
		}
		b.extents[last].Length += int64(len(part))
		b.extents[last].CRC = crc32.Update(b.extents[last].CRC, crc32.IEEETable, part)

		if at+len(part) == maxBodyBytes {
			if err := p.send(f); err != nil {
				return err
			}
		}
	}
	return nil
}

// objectBuffer has room for the largest object.
type objectBuffer = [remote.MaxObjectBytes]byte

// grow moves an object that will be large into a buffer that is reused, and never has to grow again.
func (p *packer) grow(f *filling, more int) {
	if cap(f.object) >= remote.MaxObjectBytes || len(f.object)+more <= envelopeHead+maxInlineBytes {
		return
	}
	buf, _ := p.w.buffers.Get().(*objectBuffer)
	if buf == nil {
		buf = new(objectBuffer)
	}
	f.object = append(buf[:0], f.object...)
}

// send begins the upload of the object that is being filled, once fewer than parallelData are running.
func (p *packer) send(f *filling) error {
	if f.object == nil {
		return nil
	}
	id, object := f.id, f.object
	size := len(object) - envelopeHead
	f.object = nil
	f.sentAny = true
	if p.w.src.Store().HasRaisedFormat() {
		raiseObject(object)
	}
	if err := p.acquireSlot(); err != nil {
		return err
	}

	p.running.Go(func() {
		defer func() { <-p.slots }()
		if err := p.upload(id, endObject(object)); err != nil {
			p.cancel(err)
			return
		}
		// An abandoned attempt may still read the buffer.
		if cap(object) == remote.MaxObjectBytes && p.w.client.abandoned.Load() == 0 {
			p.w.buffers.Put((*objectBuffer)(object[:remote.MaxObjectBytes]))
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.stored[id] = int64(size)
	})
	return nil
}

// checkInterval bounds how long uploads that hang keep a packer's caller from giving up what it holds of the engine.
const checkInterval = time.Second

func (p *packer) acquireSlot() error {
	for {
		select {
		case p.slots <- struct{}{}:
			return nil
		case <-p.ctx.Done():
			return context.Cause(p.ctx)
		case <-time.After(checkInterval):
			if err := p.checkAbort(); err != nil {
				p.cancel(err)
			}
		}
	}
}

func (p *packer) upload(id objectID, object []byte) error {
	if err := p.checkAbort(); err != nil {
		return err
	}
	policy := longRetries
	policy.isUrgent = p.isUrgent
	policy.failed = func(err error) error {
		if err := p.tell(err); err != nil {
			return err
		}
		return p.checkAbort()
	}
	isStored, err := p.w.client.compete(p.ctx, policy, id.name(), object)
	if err != nil {
		return err
	}
	if !isStored { // the object store has lost the claim of an earlier writer, which had the same term
		return damaged(id.name(), "it exists already, with other bytes")
	}
	return p.tell(nil)
}

func (p *packer) tell(result error) error {
	if p.report == nil {
		return nil
	}
	return p.report(result)
}

func (p *packer) checkAbort() error {
	if p.check == nil {
		return nil
	}
	return p.check()
}

// flush waits until the object store has all that was added.
func (p *packer) flush() error {
	for _, f := range []*filling{&p.lasting, &p.temporary} {
		if err := p.send(f); err != nil {
			return err
		}
	}
	p.running.Wait()
	return context.Cause(p.ctx)
}

// flushOrInline is like flush, but does not upload a kind of object whose bytes all fit within limit. It returns these bytes
// instead, to begin the body of an increment. On a slow link the limit is lower, since no heartbeat can overtake an increment.
func (p *packer) flushOrInline(limit int) (inline []byte, err error) {
	limit = int(min(int64(limit), p.w.client.up.carries(p.w.lease()/retriesPerLease/2)))
	for _, f := range []*filling{&p.temporary, &p.lasting} {
		if f.object == nil || f.sentAny || len(inline)+len(f.object) > envelopeHead+limit {
			continue
		}
		p.inlined[f.id] = int64(len(inline))
		inline = append(inline, f.object[envelopeHead:]...)
		f.object = nil
	}
	return inline, p.flush()
}

// stored returns the first extents of a blob, as far as they are in the object store or inline.
func (p *packer) stored(b *blob) (extents []extent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range b.extents {
		size, isStored := p.mu.stored[e.objectID]
		position, isInlined := p.inlined[e.objectID]
		switch {
		case isInlined:
			e.objectID = objectID{}
			e.At += position
		case !isStored:
			return extents
		case b.isLasting:
			e.Of = size
		}
		extents = append(extents, e)
	}
	return extents
}

// close ends the uploads that are running.
func (p *packer) close() {
	p.cancel(nil)
	p.running.Wait()
}
