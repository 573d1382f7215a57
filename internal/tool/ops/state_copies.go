package ops

import (
	"context"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// copyLifetime is how long an unused copy of a processor's state is kept.
const copyLifetime = time.Minute

// withState calls fn with the latest state of a processor. Unless the processor runs with the client, the state comes from a copy that
// is kept for a while. Its load continues if ctx ends.
func (b backendClient) withState(ctx context.Context, name string, o Observer, fn func(*look.Snapshot) error) error {
	s, err := look.Running(ctx, b.client, name)
	if err != nil {
		return err
	}
	if s != nil {
		defer s.Close()
		return fn(s)
	}

	topic, err := b.stateTopic(ctx, name)
	if err != nil {
		return err
	}
	copies := b.stateCopies()
	if copies == nil {
		return stream.ErrClosed
	}
	kept, err := copies.acquire(b, name, topic.ID)
	if err != nil {
		return err
	}
	defer copies.release(kept)
	if s, err = copies.snapshot(ctx, kept, o); err != nil {
		return err
	}
	defer s.Close()
	return fn(s)
}

// stateCopies returns the copies of the Directory that has opened the client, or else those that close with the client. They are nil if
// the client is closed.
func (b backendClient) stateCopies() *stateCopies {
	if b.shared != nil {
		return b.shared.directory.copies
	}
	copies, _ := internals.ProcessorsOf(b.client).Copies(func() client.StateCopies { return newStateCopies() }).(*stateCopies)
	return copies
}

// stateCopies keeps the copies of the states that were looked at lately. It is safe for concurrent use.
type stateCopies struct {
	ctx     context.Context // of the loads; Close ends it
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu   sync.Mutex
	byID map[copyID]*keptCopy
}

// copyID says which requests can share a copy. A copy keeps reading through the engine of its first request, and a read-only engine does
// not notice every change.
type copyID struct {
	name  string
	topic [16]byte
	era   int // see sharedTarget
}

// keptCopy is a copy with the goroutine that loads it, and closes it in the end.
type keptCopy struct {
	id      copyID
	copy    *look.Copy
	loaded  chan struct{} // is closed when the first load has ended
	loadErr error         // of that load

	// These are guarded by stateCopies.mu.
	users    int // the first load is one
	idle     *time.Timer
	progress Progress // of the first load
}

func newStateCopies() *stateCopies {
	ctx, cancel := context.WithCancel(context.Background())
	return &stateCopies{ctx: ctx, cancel: cancel, byID: map[copyID]*keptCopy{}}
}

// acquire returns a copy that lasts until release or Close.
func (cs *stateCopies) acquire(b backendClient, name string, topic [16]byte) (*keptCopy, error) {
	id := copyID{name: name, topic: topic}
	if b.shared != nil {
		id.era = b.shared.era
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.ctx.Err() != nil {
		return nil, stream.ErrClosed
	}
	k := cs.byID[id]
	if k == nil {
		k = &keptCopy{id: id, copy: look.NewCopy(b.client, name, nil), loaded: make(chan struct{}), users: 1, idle: time.NewTimer(copyLifetime)}
		cs.byID[id] = k
		releaseClient := b.shared.hold()
		cs.running.Go(func() {
			cs.load(k)
			cs.awaitIdle(k)
			k.copy.Close()
			releaseClient()
		})
	}
	k.users++
	return k, nil
}

func (cs *stateCopies) release(k *keptCopy) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	k.users--
	k.idle.Reset(copyLifetime)
}

// load makes the first load, which is the long one, independent of any request.
func (cs *stateCopies) load(k *keptCopy) {
	defer cs.release(k)
	defer close(k.loaded)
	s, err := k.copy.Snapshot(cs.ctx, func(stage string, done, total int64) {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		k.progress = Progress{What: stage, Done: done, Total: total}
	})
	if err == nil {
		s.Close()
	}
	k.loadErr = err
}

// awaitIdle returns once no request can acquire the copy any more.
func (cs *stateCopies) awaitIdle(k *keptCopy) {
	for isIdle := false; !isIdle; {
		select {
		case <-cs.ctx.Done():
			return
		case <-k.idle.C:
		}
		cs.mu.Lock()
		if isIdle = k.users == 0; isIdle {
			delete(cs.byID, k.id)
		}
		cs.mu.Unlock()
	}
}

// snapshot waits for the first load, and then reads what is new.
func (cs *stateCopies) snapshot(ctx context.Context, k *keptCopy, o Observer) (*look.Snapshot, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(cs.ctx, cancel)()
	for !chans.IsClosed(k.loaded) {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-k.loaded:
			if k.loadErr != nil {
				return nil, k.loadErr
			}
		case <-time.After(progressInterval):
			cs.reportProgress(k, o)
		}
	}
	return k.copy.Snapshot(ctx, progressTo(o))
}

func (cs *stateCopies) reportProgress(k *keptCopy, o Observer) {
	cs.mu.Lock()
	progress := k.progress
	cs.mu.Unlock()
	if progress.What != "" {
		o.Progress(progress)
	}
}

// Close ends the loads, and returns when the files of all copies are removed. Requests that still read a copy fail.
func (cs *stateCopies) Close() {
	cs.mu.Lock()
	cs.cancel()
	cs.mu.Unlock()
	cs.running.Wait()
}
