package replica

import (
	"context"
	"hash/crc32"
	"sync"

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
	// check is called before each upload and after each failure. Its error ends the packer. It may be nil.
	check func() error

	id      objectID // of the object that is being filled
	object  []byte   // nil: none is
	sentAny bool
	inlined objectID // the object that has become part of an increment

	slots   chan struct{}
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		stored map[objectID]int64 // the sizes of the bodies
	}
}

// newPacker returns a packer, which the caller closes.
func (w *Writer) newPacker(ctx context.Context, check func() error) *packer {
	p := &packer{w: w, check: check, slots: make(chan struct{}, parallelData)}
	p.ctx, p.cancel = context.WithCancelCause(ctx)
	p.mu.stored = map[objectID]int64{}
	return p
}

// blob is a sequence of bytes on its way into extents.
type blob struct{ extents []extent }

// add appends data to a blob.
func (p *packer) add(b *blob, data []byte) error {
	for len(data) > 0 {
		if p.object == nil {
			p.id = p.w.nextObjectID()
			p.object = beginObject(nil, kindData)
		}
		at := len(p.object) - envelopeHead
		part := data[:min(len(data), maxBodyBytes-at)]
		data = data[len(part):]
		p.grow(len(part))
		p.object = append(p.object, part...)

		last := len(b.extents) - 1
		if last < 0 || b.extents[last].objectID != p.id || b.extents[last].At+b.extents[last].Length != int64(at) {
			b.extents = append(b.extents, extent{objectID: p.id, At: int64(at)})
			last++
		}
		b.extents[last].Length += int64(len(part))
		b.extents[last].CRC = crc32.Update(b.extents[last].CRC, crc32.IEEETable, part)

		if at+len(part) == maxBodyBytes {
			if err := p.send(); err != nil {
				return err
			}
		}
	}
	return nil
}

// objectBuffer has room for the largest object.
type objectBuffer = [remote.MaxObjectBytes]byte

// grow moves an object that will be large into a buffer that is reused, and never has to grow again.
func (p *packer) grow(more int) {
	if cap(p.object) >= remote.MaxObjectBytes || len(p.object)+more <= envelopeHead+maxInlineBytes {
		return
	}
	buf, _ := p.w.buffers.Get().(*objectBuffer)
	if buf == nil {
		buf = new(objectBuffer)
	}
	p.object = append(buf[:0], p.object...)
}

// send begins the upload of the object that is being filled, once fewer than parallelData are running.
func (p *packer) send() error {
	id, object := p.id, p.object
	size := len(object) - envelopeHead
	p.object = nil
	p.sentAny = true
	select {
	case p.slots <- struct{}{}:
	case <-p.ctx.Done():
		return context.Cause(p.ctx)
	}

	p.running.Go(func() {
		defer func() { <-p.slots }()
		if err := p.upload(id, endObject(object)); err != nil {
			p.cancel(err)
			return
		}
		if cap(object) == remote.MaxObjectBytes {
			p.w.buffers.Put((*objectBuffer)(object[:remote.MaxObjectBytes]))
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.stored[id] = int64(size)
	})
	return nil
}

func (p *packer) upload(id objectID, object []byte) error {
	if err := p.mayGoOn(); err != nil {
		return err
	}
	policy := patiently
	policy.failed = func(err error) error {
		p.w.health.set(storeFault, err)
		return p.mayGoOn()
	}
	return p.w.client.create(p.ctx, policy, id.name(), object)
}

func (p *packer) mayGoOn() error {
	if p.check == nil {
		return nil
	}
	return p.check()
}

// flush waits until the store has all that was added.
func (p *packer) flush() error {
	if p.object != nil {
		if err := p.send(); err != nil {
			return err
		}
	}
	p.running.Wait()
	return context.Cause(p.ctx)
}

// flushOrInline is flush, unless at most limit bytes were added. It then returns them, to begin the body of an increment.
func (p *packer) flushOrInline(limit int) (inline []byte, err error) {
	if p.sentAny || len(p.object) > envelopeHead+limit {
		return nil, p.flush()
	}
	if p.object != nil {
		inline = p.object[envelopeHead:]
		p.inlined = p.id
		p.object = nil
	}
	return inline, nil
}

// stored returns the first extents of a blob, as far as they are in the store or inline.
func (p *packer) stored(b *blob) (extents []extent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range b.extents {
		size, isStored := p.mu.stored[e.objectID]
		switch {
		case e.objectID == p.inlined:
			e.objectID = objectID{}
		case isStored:
			e.Of = size
		default:
			return extents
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
