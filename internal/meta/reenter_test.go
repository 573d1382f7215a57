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

// A held store has a batch that has begun and is not durable yet, and somebody waits for the database to be free, to
// exchange it.
type held struct {
	*Store
	wait   func() error // of the batch
	fail   func()       // makes the sync of the batch fail, which the store did not know before
	healed chan error   // the answer of who exchanges the database
}

func hold(t *testing.T) *held {
	t.Helper()
	sim := vfs.NewSim(15)
	h := &held{Store: open(t, sim), healed: make(chan error, 1)}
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
			h.life.Lock()
			defer h.life.Unlock()
		}()
		sim.Inject(nil)
		h.healed <- h.Recover(h.Err())
	}()
	for h.life.TryRLock() { // until somebody waits
		h.life.RUnlock()
		runtime.Gosched()
	}
	return h
}

// ends fails the test if f hangs.
func ends(t *testing.T, what string, f func()) {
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

// settle ends the batch, and looks whether the store works again and has what the batch wrote.
func (h *held) settle(t *testing.T) {
	t.Helper()
	if err := h.wait(); !errors.Is(err, kafka.ErrOutcomeUnknown) {
		t.Fatalf("error %v", err)
	}
	testkit.Check(t, <-h.healed)
	o, ok, err := h.Offset(id(1, 0), "g")
	if testkit.Check(t, err); !ok || o.Offset != 7 {
		t.Fatalf("offset %+v, %v", o, ok)
	}
	testkit.Check(t, h.SetName("n", ProducerIdentity{1, 2}))
	testkit.Check(t, h.Close())
}

// F4: who holds the database may call the store again while it is to be exchanged, which waits for who holds it: the
// call is an error as long as the store has failed, and does not hang.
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
			ends(t, name, func() {
				if err := <-called; !errors.Is(err, kafka.ErrMetaFailed) {
					t.Errorf("error %v", err)
				}
			})
			h.settle(t)
		})
	}
}

// F4: the store may be read with a lock that somebody needs who holds the database, as the coordinator of groups does.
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
	ends(t, "the lock", func() {
		mu.Lock()
		defer mu.Unlock()
	})
	h.settle(t)
}
