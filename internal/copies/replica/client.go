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

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

// client calls an object store. It counts, limits and retries the calls.
type client struct {
	objects  remote.Store
	up, down link
	key      kmsKey

	creates, gets, lists, deletes atomic.Int64
	sent, received, failures      atomic.Int64
	abandoned                     atomic.Int64 // calls that still run, and that no caller waits for
}

// retryPolicy says how a request is retried.
type retryPolicy struct {
	timeout  time.Duration // of the first attempt; it doubles after each that reaches it, since the link may be slow
	patience time.Duration // how long after the first failure the last attempt begins; 0: until the context ends
	maxPause time.Duration
	// failed is called with each failure. If it is set, even a permanent failure is retried, since the rights may be corrected.
	// It ends the request by returning an error. It may be nil.
	failed func(error) error

	// A large transfer gets further time for its bytes, and waits for room on its link unless it is urgent.
	link     *link // nil: the request is small
	size     int64 // bytes; for a get, an estimate
	isUrgent bool
}

// carrying returns the policy for a request that transfers size bytes over a link.
func (p retryPolicy) carrying(l *link, size int64) retryPolicy {
	if size >= largeObject {
		p.link = l
		p.size = size
	}
	return p
}

// once returns the policy for a request that is not retried.
func once(timeout time.Duration) retryPolicy {
	return retryPolicy{timeout: timeout, failed: func(err error) error { return err }}
}

const (
	firstPause = 50 * time.Millisecond
	maxTimeout = 5 * time.Minute
	// refusalPatience is how long an object store must keep refusing a request before the refusal is believed. Some stores answer
	// a transient fault, such as a contest for a name, with the code for a bad request.
	refusalPatience = 2 * time.Second
)

var (
	// shortRetries is for small requests whose caller has something better to do than to wait.
	shortRetries = retryPolicy{timeout: 5 * time.Second, patience: 2 * time.Second, maxPause: time.Second}
	// longRetries is for requests on which much work depends.
	longRetries = retryPolicy{timeout: 30 * time.Second, patience: time.Minute, maxPause: 2 * time.Second}
)

// isPermanent reports whether retrying a request is useless until someone acts. A single refusal does not prove that.
func isPermanent(err error) bool {
	if isRefusal(err) {
		return false
	}
	permanent := []error{fs.ErrPermission, kafka.ErrInvalidConfig, kafka.ErrCorrupt, kafka.ErrUnsupported}
	return slices.ContainsFunc(permanent, func(kind error) bool { return errors.Is(err, kind) })
}

// isRefusal reports whether the object store has refused a setting. A refusal keeps an instance from starting, but does not stop
// a running one.
func isRefusal(err error) bool {
	_, ok := errors.AsType[*object.RefusalError](err)
	return ok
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

// do retries a request according to the policy, until it succeeds or fails with the error expected, which may be nil.
func (c *client) do(ctx context.Context, p retryPolicy, what string, expected error, call func(context.Context) error) error {
	pauses := kafka.Backoff{First: min(firstPause, p.maxPause), Longest: p.maxPause}
	var firstFailure time.Time
	var firstRefusal time.Time // of those since the last other failure; zero: none
	for failures := 1; ctx.Err() == nil; failures++ {
		err := c.attemptOnLink(ctx, p, call)
		if err == nil || (expected != nil && errors.Is(err, expected)) {
			return err
		}
		if ctx.Err() != nil {
			break
		}
		c.failures.Add(1)
		late, timedOut := errors.AsType[timeoutError](err)
		if timedOut {
			p.timeout = min(2*p.timeout, maxTimeout)
		}
		isSlow := timedOut && p.link != nil && c.answers(ctx, p.link) && p.link.noteTimeout(p.size, late.timeout)
		if failures == 1 || isSlow {
			firstFailure = time.Now()
		}
		err = kafka.Storage(fmt.Errorf("%s: %w", what, err))

		switch {
		case p.failed != nil:
			if err := p.failed(err); err != nil {
				return err
			}
		case isPermanent(err):
			return err
		case !isRefusal(err):
			firstRefusal = time.Time{}
		case firstRefusal.IsZero():
			firstRefusal = time.Now()
		case time.Since(firstRefusal) >= refusalPatience:
			return err
		}
		if firstRefusal.IsZero() && p.patience > 0 && time.Since(firstFailure) >= p.patience {
			return outageError{err}
		}
		chans.Sleep(ctx, pauses.After(failures))
	}
	return kafka.ContextError(ctx)
}

// timeoutError is the error of an attempt that has used up its time. The caller must not take it for the end of its own context.
type timeoutError struct{ timeout time.Duration }

func (e timeoutError) Error() string {
	return fmt.Sprintf("no answer within %v", e.timeout.Round(time.Millisecond))
}

// attemptOnLink makes one attempt. For a large transfer it adds time for the bytes, and waits for room on the link unless the
// request is urgent.
func (c *client) attemptOnLink(ctx context.Context, p retryPolicy, call func(context.Context) error) error {
	timeout := p.timeout
	if p.link != nil {
		if !p.isUrgent {
			if err := p.link.admit(ctx, p.size); err != nil {
				return err
			}
			defer p.link.leave(p.size)
		}
		timeout += p.link.allowance(p.size)
	}
	timedOut, err := c.attempt(ctx, timeout, call)
	if timedOut && err != nil && !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
		return timeoutError{timeout}
	}
	return err
}

// answers reports whether a small request gets through. That tells a slow link from an outage.
func (c *client) answers(ctx context.Context, l *link) bool {
	if l == &c.up {
		return c.probeWrites(ctx) == nil
	}
	_, err := c.get(ctx, shortRetries, prefixProbes+randomID())
	return errors.Is(err, fs.ErrNotExist)
}

// cancelGrace is how long attempt waits for a call of the object store after the call's context has ended.
const cancelGrace = time.Second

// maxAbandoned limits the abandoned calls: at this number, no new call is begun. Each may hold a thread and an object.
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
		err := errors.New("a method of the store has called runtime.Goexit")
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("the store has panicked: %v", v)
			}
			result <- err
		}()
		err = usercode.SafeError(call(limited))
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

// tryCreate creates an object. It returns fs.ErrExist if the name is taken, even if by an earlier attempt of this call.
func (c *client) tryCreate(ctx context.Context, p retryPolicy, name string, object []byte) error {
	return c.do(ctx, p.carrying(&c.up, int64(len(object))), "create "+name, fs.ErrExist, func(ctx context.Context) error {
		return c.createObject(ctx, name, object)
	})
}

// send is one call of Create.
func (c *client) send(ctx context.Context, name string, object []byte) error {
	c.creates.Add(1)
	c.sent.Add(int64(len(object)))
	began := time.Now()
	err := c.objects.Create(ctx, name, object)
	if err == nil {
		c.up.noteTransfer(len(object), time.Since(began))
	}
	return err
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
	reading := p.carrying(&c.down, int64(len(object)))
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

// get returns an object's contents, or fs.ErrNotExist if it is missing.
func (c *client) get(ctx context.Context, p retryPolicy, name string) ([]byte, error) {
	var found atomic.Pointer[[]byte] // an abandoned attempt may still set it, to the same bytes
	err := c.do(ctx, p, "get "+name, fs.ErrNotExist, func(ctx context.Context) error {
		c.gets.Add(1)
		began := time.Now()
		object, err := c.objects.Get(ctx, name)
		if err == nil {
			c.down.noteTransfer(len(object), time.Since(began))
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

// isArchived runs the check of an object, which counts as a get.
func (c *client) isArchived(ctx context.Context, name string, check object.ArchiveCheck) (bool, error) {
	var found atomic.Bool // an abandoned attempt may still set it
	err := c.do(ctx, longRetries, "check "+name, nil, func(ctx context.Context) error {
		c.gets.Add(1)
		isArchived, err := check(ctx)
		if err == nil {
			found.Store(isArchived)
		}
		return err
	})
	return found.Load(), err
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
		after = o.Name // the next attempt continues here
		return nil
	}
	position := func() string {
		mu.Lock()
		defer mu.Unlock()
		return after
	}
	call := func(ctx context.Context) error {
		c.lists.Add(1)
		for o, err := range c.objects.List(ctx, prefix, position()) {
			if err != nil || (before != "" && o.Name >= before) {
				return err
			}
			if err := add(ctx, o); err != nil {
				return err
			}
		}
		return nil
	}
	for {
		from := position()
		err := c.do(ctx, p, "list "+prefix, nil, call)
		if err == nil {
			return found, nil
		}
		if !isOutage(err) || position() == from { // a long listing over a slow link is no outage
			return nil, err
		}
	}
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
	objects, err := c.list(ctx, p, prefixBases, beforeBase(from), "")
	return pointersAmong(objects), err
}

// listIDs is list for increments or data objects. It leaves out all other names.
func (c *client) listIDs(ctx context.Context, prefix, after, before string) (ids []objectID, err error) {
	objects, err := c.list(ctx, shortRetries, prefix, after, before)
	for _, o := range objects {
		if id, ok := parseObjectName(o.Name); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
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
