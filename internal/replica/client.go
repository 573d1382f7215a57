package replica

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

// client calls an object store. It counts, limits and repeats the calls.
type client struct {
	objects remote.Store

	creates, gets, lists, deletes atomic.Int64
	sent, received, failures      atomic.Int64
	abandoned                     atomic.Int64 // calls that still run, and that no caller waits for
}

// retryPolicy says how a request is repeated.
type retryPolicy struct {
	timeout  time.Duration // of the first attempt; it doubles after each that reaches it, since the link may be slow
	patience time.Duration // how long after the first failure the last attempt begins; 0: until the context ends
	maxPause time.Duration
	// failed is told of each failure, also of a permanent one, which is then repeated: the rights may be corrected. It ends
	// the request by returning an error. It may be nil.
	failed func(error) error
}

const (
	firstPause = 50 * time.Millisecond
	maxTimeout = 5 * time.Minute
)

var (
	// briefly is for small requests whose caller has something better to do than to wait.
	briefly = retryPolicy{timeout: 5 * time.Second, patience: 2 * time.Second, maxPause: time.Second}
	// patiently is for requests on which much work depends.
	patiently = retryPolicy{timeout: 30 * time.Second, patience: time.Minute, maxPause: 2 * time.Second}
)

// isPermanent reports whether repeating a request is of no use until someone acts.
func isPermanent(err error) bool {
	permanent := []error{fs.ErrPermission, kafka.ErrInvalidConfig, kafka.ErrCorrupt, kafka.ErrUnsupported}
	return slices.ContainsFunc(permanent, func(kind error) bool { return errors.Is(err, kind) })
}

// isUnreadable reports whether an error is about an object that exists, and that this instance cannot open. One with a newer
// key or of a newer version may have written it.
func isUnreadable(err error) bool {
	return errors.Is(err, kafka.ErrCorrupt) || errors.Is(err, kafka.ErrUnsupported)
}

// outageError is the error of a request that may succeed later.
type outageError struct{ error }

func (e outageError) Unwrap() error { return e.error }

func isOutage(err error) bool {
	_, ok := errors.AsType[outageError](err)
	return ok
}

// do repeats a request until it succeeds, or returns the error expected, which may be nil.
func (c *client) do(ctx context.Context, p retryPolicy, what string, expected error, call func(context.Context) error) error {
	pauses := kafka.Backoff{First: min(firstPause, p.maxPause), Longest: p.maxPause}
	var firstFailure time.Time
	for failures := 1; ctx.Err() == nil; failures++ {
		timedOut, err := c.attempt(ctx, p.timeout, call)
		if err == nil || expected != nil && errors.Is(err, expected) {
			return err
		}
		if ctx.Err() != nil {
			break
		}
		c.failures.Add(1)
		if timedOut {
			// The caller must not take it for the end of its own context.
			err = fmt.Errorf("no answer within %v", p.timeout)
			p.timeout = min(2*p.timeout, maxTimeout)
		}
		err = kafka.Storage(fmt.Errorf("%s: %w", what, err))

		if failures == 1 {
			firstFailure = time.Now()
		}
		if p.failed != nil {
			if err := p.failed(err); err != nil {
				return err
			}
		} else if isPermanent(err) {
			return err
		}
		if p.patience > 0 && time.Since(firstFailure) >= p.patience {
			return outageError{err}
		}
		chans.Sleep(ctx, pauses.After(failures))
	}
	return kafka.ContextError(ctx)
}

// cancelGrace is how long a call of the object store may go on after its context has ended.
const cancelGrace = time.Second

// maxAbandoned is the number of abandoned calls from which no more are begun. Each may hold a thread and an object.
const maxAbandoned = 32

// attempt makes one call. An object store may be the application's code: its panic must not end the process, and if it ignores its
// context, Open and Close must still return. So after an error the call may still be running, with a context that has ended.
func (c *client) attempt(
	ctx context.Context, timeout time.Duration, call func(context.Context) error,
) (timedOut bool, err error) {
	if n := c.abandoned.Load(); n >= maxAbandoned {
		return false, fmt.Errorf("no answer to %d earlier requests", n)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		err := errors.New("the store has ended its goroutine")
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("the store has panicked: %v", v)
			}
			result <- err
		}()
		err = call(limited)
	}()

	select {
	case err := <-result:
		return limited.Err() != nil, err
	case <-limited.Done():
	}
	select {
	case err := <-result:
		return true, err
	case <-time.After(cancelGrace):
	}
	c.abandoned.Add(1)
	go func() {
		<-result
		c.abandoned.Add(-1)
	}()
	return true, limited.Err()
}

// tryCreate returns fs.ErrExist if the name is taken, be it by an earlier attempt of this call.
func (c *client) tryCreate(ctx context.Context, p retryPolicy, name string, object []byte) error {
	return c.do(ctx, p, "create "+name, fs.ErrExist, func(ctx context.Context) error {
		c.creates.Add(1)
		c.sent.Add(int64(len(object)))
		return c.objects.Create(ctx, name, object)
	})
}

// create stores an object whose name no other caller would give to other contents.
func (c *client) create(ctx context.Context, p retryPolicy, name string, object []byte) error {
	if err := c.tryCreate(ctx, p, name, object); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// compete stores an object whose name another instance may take first, and reports whether the object store has these bytes.
func (c *client) compete(ctx context.Context, p retryPolicy, name string, object []byte) (won bool, err error) {
	reading := p
	if p.failed != nil {
		reading.failed = func(err error) error {
			if isUnreadable(err) {
				return err
			}
			return p.failed(err)
		}
	}
	for {
		if err := c.tryCreate(ctx, p, name, object); !errors.Is(err, fs.ErrExist) {
			return err == nil, err
		}
		stored, err := c.get(ctx, reading, name)
		if isUnreadable(err) {
			return false, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return bytes.Equal(stored, object), err
		}
		chans.Sleep(ctx, firstPause) // it has just been collected
	}
}

// get returns fs.ErrNotExist for a missing object.
func (c *client) get(ctx context.Context, p retryPolicy, name string) ([]byte, error) {
	var found atomic.Pointer[[]byte] // an abandoned attempt may still set it, to the same bytes
	err := c.do(ctx, p, "get "+name, fs.ErrNotExist, func(ctx context.Context) error {
		c.gets.Add(1)
		object, err := c.objects.Get(ctx, name)
		if err == nil {
			found.Store(&object)
		}
		c.received.Add(int64(len(object)))
		return err
	})
	if err != nil {
		return nil, err
	}
	return *found.Load(), nil
}

// list returns the objects with a prefix whose names lie between after and before. "" is no bound.
func (c *client) list(ctx context.Context, p retryPolicy, prefix, after, before string) ([]remote.Object, error) {
	var found []remote.Object
	var mu sync.Mutex // guards found and after against an abandoned attempt
	add := func(ctx context.Context, o remote.Object) error {
		mu.Lock()
		defer mu.Unlock()
		if err := ctx.Err(); err != nil {
			return err
		}
		found = append(found, o)
		after = o.Name // the next attempt goes on here
		return nil
	}
	err := c.do(ctx, p, "list "+prefix, nil, func(ctx context.Context) error {
		c.lists.Add(1)
		mu.Lock()
		from := after
		mu.Unlock()
		for o, err := range c.objects.List(ctx, prefix, from) {
			if err != nil || before != "" && o.Name >= before {
				return err
			}
			if err := add(ctx, o); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

func (c *client) delete(ctx context.Context, p retryPolicy, name string) error {
	err := c.do(ctx, p, "delete "+name, fs.ErrNotExist, func(ctx context.Context) error {
		c.deletes.Add(1)
		return c.objects.Delete(ctx, name)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// bases returns the pointers to bases from this number on, oldest first.
func (c *client) bases(ctx context.Context, p retryPolicy, from int64) (bases []basePointer, err error) {
	objects, err := c.list(ctx, p, prefixBases, fmt.Sprintf("%s%020d", prefixBases, from), "")
	return pointersAmong(objects), err
}

// listIDs is list for increments or data objects. It leaves out all other names.
func (c *client) listIDs(ctx context.Context, prefix, after, before string) (ids []objectID, err error) {
	objects, err := c.list(ctx, briefly, prefix, after, before)
	for _, o := range objects {
		if id, ok := parseObjectName(o.Name); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// probe creates one new name from several goroutines at once, and deletes it. More than one success shows an object store that
// would let two engines write.
func (c *client) probe(ctx context.Context, contenders int) error {
	name := prefixProbes + randomID()
	results := make([]error, contenders)
	var all sync.WaitGroup
	for i := range results {
		all.Go(func() { results[i] = c.tryCreate(ctx, briefly, name, newObject(kindProbe, nil)) })
	}
	all.Wait()

	winners := 0
	for _, err := range results {
		if err == nil {
			winners++
		} else if !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	err := c.delete(ctx, briefly, name)
	if winners > 1 {
		return fmt.Errorf("%w: the store has let %d requests create the same object, so it cannot keep a second engine "+
			"from writing; it must support conditional writes (If-None-Match)", kafka.ErrUnsupported, winners)
	}
	return err
}

const randomIDBytes = 12

// randomID returns a name that nothing else has, in hexadecimal.
func randomID() string {
	var id [randomIDBytes]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

func isRandomID(s string) bool {
	id, err := hex.DecodeString(s)
	return err == nil && len(id) == randomIDBytes
}

// inOrder calls fetch for up to width elements at a time, and use with each result, in order and on the caller's
// goroutine. It stops at the first error, and leaves no goroutine behind.
func inOrder[E, R any](
	ctx context.Context, elements []E, width int, fetch func(context.Context, E) (R, error), use func(E, R) error,
) error {
	type result struct {
		value R
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	var pending []chan result
	for i, element := range elements {
		for len(pending) < width && i+len(pending) < len(elements) {
			next, done := elements[i+len(pending)], make(chan result, 1)
			pending = append(pending, done)
			running.Go(func() {
				value, err := fetch(ctx, next)
				done <- result{value, err}
			})
		}
		r := <-pending[0]
		pending = pending[1:]
		if r.err != nil {
			return r.err
		}
		if err := use(element, r.value); err != nil {
			return err
		}
	}
	return nil
}
