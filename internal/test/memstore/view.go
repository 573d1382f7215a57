package memstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream/remote"
)

var (
	// ErrDown is the error of every request to a view that is down.
	ErrDown = errors.New("memstore: the store cannot be reached")
	// ErrInjected is an error for a Fault that says nothing about the request's outcome.
	ErrInjected = errors.New("memstore: injected failure")
)

// Request describes a call of a View.
type Request struct {
	N    int // counts the view's requests, from 1
	Op   Op
	Name string // for List, the prefix
	Size int    // bytes of a Create
}

// Fault says what happens to a request. The zero value lets it succeed at once.
type Fault struct {
	// Delay passes before the request reaches the store, and ResponseDelay before its response is back. The end of the
	// context ends either, with the context's error.
	Delay, ResponseDelay time.Duration
	// Err fails the request, which then has no effect unless Applied or Late is set.
	Err error
	// Applied lets the request take effect in spite of Err: only its response is lost.
	Applied bool
	// Late, if positive, applies the request once more, that long after Delay, even if the view is down or paused by then.
	// With Err, that is a request which arrives after its caller has given up. A bubble must not end before View.Settle.
	Late time.Duration
	// Twice applies the request twice and returns the second response, as a proxy does that repeats a request. So a Create
	// finds its own object.
	Twice bool
}

// View is a remote.Store through which one instance reaches a Store. It is safe for concurrent use.
type View struct {
	store *Store
	late  sync.WaitGroup

	mu        sync.Mutex
	requests  int
	rule      func(Request) Fault
	down      bool
	overwrite bool
	pause     *Pause
}

// View returns a new view without faults.
func (s *Store) View() *View { return &View{store: s} }

// Inject sets the rule that chooses each request's fault. Calls of the rule take turns, and it must not use the view.
// Nil removes it.
func (v *View) Inject(rule func(Request) Fault) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rule = rule
}

// SetDown makes all requests fail with ErrDown, or work again. It also covers those that are under way: such a request
// has its effect only if it has reached the store. The view of a killed instance stays down.
func (v *View) SetDown(down bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.down = down
}

// SetOverwrite makes Create replace an existing object and succeed, as a service does that ignores If-None-Match.
func (v *View) SetOverwrite(overwrite bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.overwrite = overwrite
}

// Requests returns the number of calls so far.
func (v *View) Requests() int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.requests
}

// Settle waits until the late requests have been applied.
func (v *View) Settle() { v.late.Wait() }

// Create implements remote.Store.
func (v *View) Create(ctx context.Context, name string, data []byte) error {
	data = bytes.Clone(data)
	_, err := send(ctx, v, Request{Op: Create, Name: name, Size: len(data)}, func() (struct{}, error) {
		return struct{}{}, v.store.create(v, name, data, v.overwrites())
	})
	return err
}

// Get implements remote.Store.
func (v *View) Get(ctx context.Context, name string) ([]byte, error) {
	return send(ctx, v, Request{Op: Get, Name: name}, func() ([]byte, error) { return v.store.get(name) })
}

// List implements remote.Store. A listing is one request.
func (v *View) List(ctx context.Context, prefix, after string) iter.Seq2[remote.Object, error] {
	return listing(func() ([]remote.Object, error) {
		return send(ctx, v, Request{Op: List, Name: prefix}, func() ([]remote.Object, error) {
			return v.store.list(prefix, after), nil
		})
	})
}

// Delete implements remote.Store.
func (v *View) Delete(ctx context.Context, name string) error {
	_, err := send(ctx, v, Request{Op: Delete, Name: name}, func() (struct{}, error) {
		v.store.delete(v, name)
		return struct{}{}, nil
	})
	return err
}

// send takes a request to the store, where apply gives it its effect, and brings back the response.
func send[T any](ctx context.Context, v *View, r Request, apply func() (T, error)) (T, error) {
	var none T
	if err := ctx.Err(); err != nil {
		return none, err
	}
	r, fault := v.admit(r)
	if err := v.travel(ctx, r, Before, fault.Delay); err != nil {
		return none, err
	}
	if fault.Late > 0 {
		v.late.Go(func() {
			time.Sleep(fault.Late)
			_, _ = apply()
		})
	}
	if fault.Twice {
		_, _ = apply()
	}
	var response T
	var outcome error
	if fault.Err == nil || fault.Applied {
		response, outcome = apply()
	}
	if err := v.travel(ctx, r, After, fault.ResponseDelay); err != nil {
		return none, err
	}
	if fault.Err != nil {
		return none, fmt.Errorf("%s %s: %w", r.Op, r.Name, fault.Err)
	}
	return response, outcome
}

// admit gives a request its number and its fault.
func (v *View) admit(r Request) (Request, Fault) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.requests++
	r.N = v.requests
	if v.rule == nil {
		return r, Fault{}
	}
	return r, v.rule(r)
}

// travel is a request's way to the store, or the way of its response.
func (v *View) travel(ctx context.Context, r Request, way Moment, delay time.Duration) error {
	var interrupted error
	if delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			interrupted = ctx.Err()
		}
	}
	v.waitWhilePaused(r, way)
	if interrupted != nil {
		return interrupted
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.down {
		return fmt.Errorf("%s %s: %w", r.Op, r.Name, ErrDown)
	}
	return nil
}

func (v *View) overwrites() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.overwrite
}
