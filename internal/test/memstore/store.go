// Package memstore is a remote.Store in memory, for tests in virtual time. It starts no goroutine, except for a request
// that a Fault applies late.
//
// A Store holds the objects, and never fails. Each engine gets a View of it, which stands for that engine's network and
// process: a view can fail, delay, repeat and lose requests, go down, and freeze.
package memstore

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream/remote"
)

// Op is a method of remote.Store.
type Op string

// The methods of remote.Store.
const (
	Create Op = "create"
	Get    Op = "get"
	List   Op = "list"
	Delete Op = "delete"
)

// Counts sums up the requests that have reached a store, from all its views.
type Counts struct {
	Creates, Gets, Lists, Deletes int64
	BytesIn                       int64 // of creates, also of those that found their name taken
	BytesOut                      int64 // of gets
}

// Change is the creation or the removal of an object by a request.
type Change struct {
	Op   Op // Create or Delete
	Name string
	By   *View // nil for a call of the Store itself
}

// An object's bytes never change, so clones share them.
type object struct {
	data    []byte
	created time.Time
}

// Store is a remote.Store that never fails. It is safe for concurrent use.
type Store struct {
	// changing is held from a change until its hook has returned, so that the hook sees the result of just that change.
	changing sync.Mutex

	mu       sync.Mutex
	objects  map[string]object
	skew     time.Duration
	counts   Counts
	onChange func(Change)
}

// New returns an empty store whose clock is time.Now.
func New() *Store { return &Store{objects: map[string]object{}} }

// Clone returns a store with the present objects and the same clock, without counts or hook. It copies no object's bytes.
func (s *Store) Clone() *Store {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &Store{objects: maps.Clone(s.objects), skew: s.skew}
}

// StepClock moves the store's clock by d against time.Now. Existing objects keep their times.
func (s *Store) StepClock(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.skew += d
}

// OnChange sets the function that runs after each change, before the request returns and before any other change. It may
// read and clone the store. It must not change the store, or wait for time to pass. Nil removes it.
func (s *Store) OnChange(fn func(Change)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onChange = fn
}

// Counts returns the requests so far.
func (s *Store) Counts() Counts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts
}

// Objects returns the objects whose names begin with prefix, in order. It does not count as a request.
func (s *Store) Objects(prefix string) []remote.Object {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.objectsLocked(prefix, "")
}

// Size returns the number of objects and the sum of their bytes.
func (s *Store) Size() (objects int, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.objects {
		bytes += int64(len(o.data))
	}
	return len(s.objects), bytes
}

// Bytes returns a copy of an object, or nil if there is none. It does not count as a request.
func (s *Store) Bytes(name string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Clone(s.objects[name].data)
}

// Damage replaces an object by what change makes of a copy of it. The object keeps its time, and clones keep their bytes.
// It does not count as a request or a change. Damage reports whether the object exists.
func (s *Store) Damage(name string, change func(data []byte) []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, exists := s.objects[name]
	if exists {
		s.objects[name] = object{change(bytes.Clone(o.data)), o.created}
	}
	return exists
}

// FlipBit is a change for Damage that inverts a bit in the middle of an object.
func FlipBit(data []byte) []byte {
	if len(data) > 0 {
		data[len(data)/2] ^= 1
	}
	return data
}

// Remove loses an object, which does not count as a request or a change. It reports whether the object existed.
func (s *Store) Remove(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, existed := s.objects[name]
	delete(s.objects, name)
	return existed
}

// Create implements remote.Store.
func (s *Store) Create(ctx context.Context, name string, data []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.create(nil, name, bytes.Clone(data), false)
}

// Get implements remote.Store.
func (s *Store) Get(ctx context.Context, name string) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return s.get(name)
}

// List implements remote.Store.
func (s *Store) List(ctx context.Context, prefix, after string) iter.Seq2[remote.Object, error] {
	return listing(func() ([]remote.Object, error) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		return s.list(prefix, after), nil
	})
}

// Delete implements remote.Store.
func (s *Store) Delete(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.delete(nil, name)
	return nil
}

// create takes over data.
func (s *Store) create(by *View, name string, data []byte, overwrite bool) error {
	s.changing.Lock()
	defer s.changing.Unlock()
	s.mu.Lock()
	s.counts.Creates++
	s.counts.BytesIn += int64(len(data))
	if _, taken := s.objects[name]; taken && !overwrite {
		s.mu.Unlock()
		return fmt.Errorf("memstore: create %s: %w", name, fs.ErrExist)
	}
	s.objects[name] = object{data, time.Now().Add(s.skew)}
	hook := s.onChange
	s.mu.Unlock()
	if hook != nil {
		hook(Change{Create, name, by})
	}
	return nil
}

func (s *Store) get(name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Gets++
	o, exists := s.objects[name]
	if !exists {
		return nil, fmt.Errorf("memstore: get %s: %w", name, fs.ErrNotExist)
	}
	s.counts.BytesOut += int64(len(o.data))
	return bytes.Clone(o.data), nil
}

func (s *Store) list(prefix, after string) []remote.Object {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Lists++
	return s.objectsLocked(prefix, after)
}

func (s *Store) delete(by *View, name string) {
	s.changing.Lock()
	defer s.changing.Unlock()
	s.mu.Lock()
	s.counts.Deletes++
	_, existed := s.objects[name]
	delete(s.objects, name)
	hook := s.onChange
	s.mu.Unlock()
	if existed && hook != nil {
		hook(Change{Delete, name, by})
	}
}

func (s *Store) objectsLocked(prefix, after string) []remote.Object {
	var found []remote.Object
	for name, o := range s.objects {
		if strings.HasPrefix(name, prefix) && name > after {
			found = append(found, remote.Object{Name: name, Size: int64(len(o.data)), Time: o.created})
		}
	}
	slices.SortFunc(found, func(a, b remote.Object) int { return strings.Compare(a.Name, b.Name) })
	return found
}

// listing returns a sequence that makes the request when a loop over it starts.
func listing(request func() ([]remote.Object, error)) iter.Seq2[remote.Object, error] {
	return func(yield func(remote.Object, error) bool) {
		objects, err := request()
		if err != nil {
			yield(remote.Object{}, err)
			return
		}
		for _, o := range objects {
			if !yield(o, nil) {
				return
			}
		}
	}
}
