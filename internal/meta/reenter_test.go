package meta

import (
	"errors"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

// heldStore has an unsynced batch that pins the database, and a goroutine that waits to reopen the database.
type heldStore struct {
	*Store
	wait      func() error // of the batch
	fail      func()       // makes the sync of the batch fail, which the store did not know before
	recovered chan error   // result of the reopen
}

func hold(t *testing.T) *heldStore {
	t.Helper()
	sim := vfs.NewSim(15)
	h := &heldStore{Store: open(t, sim), recovered: make(chan error, 1)}
	testkit.Check(t, h.SetName("n", ProducerIdentity{1, 1}))
	fails := make(chan struct{})
	sim.Inject(func(op vfs.Op) error {
		if op.Kind != vfs.OpSync {
			return nil
		}
		<-fails
		return errors.New("injected")
	})
	h.fail = func() { close(fails) }
	b := h.NewBatch()
	b.SetOffset(id(1, 0), "g", Offset{Offset: 7})
	wait, err := b.CommitNoWait()
	testkit.Check(t, err)
	h.wait = wait
	go func() {
		func() {
			h.current.Lock()
			defer h.current.Unlock()
		}()
		sim.Inject(nil)
		h.recovered <- h.Recover(h.Err())
	}()
	for h.current.TryRLock() { // until the reopen waits
		h.current.RUnlock()
		runtime.Gosched()
	}
	return h
}

// mustReturn fails the test if f hangs.
func mustReturn(t *testing.T, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatalf("%s hangs", what)
	}
}

// finish ends the batch, and checks that the store works again and has the batch's writes.
func (h *heldStore) finish(t *testing.T) {
	t.Helper()
	if err := h.wait(); !errors.Is(err, kafka.ErrOutcomeUnknown) {
		t.Fatalf("error %v", err)
	}
	testkit.Check(t, <-h.recovered)
	o, ok, err := h.Offset(id(1, 0), "g")
	if testkit.Check(t, err); !ok || o.Offset != 7 {
		t.Fatalf("offset %+v, %v", o, ok)
	}
	testkit.Check(t, h.SetName("n", ProducerIdentity{1, 2}))
	testkit.Check(t, h.Close())
}

// A goroutine that has pinned the database may call the store while a reopen waits for it. The call returns an error
// while the store is failed, and does not deadlock (F1, F4).
func TestWhoHoldsTheDatabaseMayUseTheStore(t *testing.T) {
	for name, call := range map[string]func(s *Store) error{
		"read": func(s *Store) error {
			_, _, err := s.Name("n")
			return err
		},
		"write":  func(s *Store) error { return s.SetName("n", ProducerIdentity{1, 3}) },
		"commit": func(s *Store) error { return s.NewBatch().Commit(true) },
		"begin": func(s *Store) error {
			wait, err := s.NewBatch().CommitNoWait()
			if err == nil {
				err = wait()
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := hold(t)
			called := make(chan error, 1)
			go func() { called <- call(h.Store) }() // and begins to wait, if it does
			for range 1000 {
				runtime.Gosched()
			}
			h.fail()
			mustReturn(t, name, func() {
				if err := <-called; !errors.Is(err, kafka.ErrMetaFailed) {
					t.Errorf("error %v", err)
				}
			})
			h.finish(t)
		})
	}
}

// The store may be read under a lock that a holder of the database needs, as the group coordinator does (F4).
func TestStoreIsReadWithALockThatWhoHoldsItNeeds(t *testing.T) {
	h := hold(t)
	var mu sync.Mutex
	locked := make(chan struct{})
	go func() {
		mu.Lock()
		defer mu.Unlock()
		close(locked)
		if _, _, err := h.Group("g"); !errors.Is(err, kafka.ErrMetaFailed) {
			t.Errorf("error %v", err)
		}
	}()
	<-locked
	for range 1000 {
		runtime.Gosched()
	}
	h.fail()
	mustReturn(t, "the lock", func() {
		mu.Lock()
		defer mu.Unlock()
	})
	h.finish(t)
}
