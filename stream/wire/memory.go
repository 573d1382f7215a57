package wire

import (
	"context"
	"math/bits"
	"sync"
)

// budget limits the bytes that all connections hold together. Any reservation that fits is granted at once, so a huge request that
// waits does not hold up ordinary ones. A reservation fits if it leaves free either eight times its own size or a quarter of the
// budget, whichever is less. So a few clients that stall with huge reservations still leave room for ordinary requests.
type budget struct {
	size  int
	mu    sync.Mutex
	used  int
	freed chan struct{} // closed by the next call of free; nil without waiters
}

// counted limits a reservation to what fits into an unused budget.
func (b *budget) counted(n int) int { return min(n, b.size-b.size/4) }

// scarce reports whether more than half is taken.
func (b *budget) scarce() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used > b.size/2
}

// tryAcquire takes n bytes and returns nil, or returns a channel that says when to try again.
func (b *budget) tryAcquire(n int) <-chan struct{} {
	if n = b.counted(n); n == 0 {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if n+8*min(n, b.size/32) <= b.size-b.used {
		b.used += n
		return nil
	}
	if b.freed == nil {
		b.freed = make(chan struct{})
	}
	return b.freed
}

// acquire waits until it can take n bytes. The caller must hold no bytes of this budget, or two callers could wait for each other.
func (b *budget) acquire(ctx context.Context, n int) error {
	for freed := b.tryAcquire(n); freed != nil; freed = b.tryAcquire(n) {
		select {
		case <-freed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (b *budget) free(n int) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used -= b.counted(n)
	if b.freed != nil {
		close(b.freed)
		b.freed = nil
	}
}

const maxPooledBits = 25

// buffers[i] holds buffers of 1<<i bytes.
var buffers [maxPooledBits + 1]sync.Pool

func sizeClass(n int) int { return bits.Len(uint(n - 1)) }

// bufferSize is the length of getBuffer(n).
func bufferSize(n int) int {
	if n > 1<<maxPooledBits {
		return n
	}
	return 1 << sizeClass(n)
}

// getBuffer returns at least n bytes, which are not zeroed. n is positive.
func getBuffer(n int) *[]byte {
	if class := sizeClass(n); class <= maxPooledBits {
		if p, ok := buffers[class].Get().(*[]byte); ok {
			return p
		}
	}
	return new(make([]byte, bufferSize(n)))
}

func putBuffer(p *[]byte) {
	if class := sizeClass(len(*p)); class <= maxPooledBits {
		buffers[class].Put(p)
	}
}
