package meta

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const dir = "/meta"

func open(t testing.TB, sim *vfs.Sim) *Store {
	t.Helper()
	return kit.Must(Open(Options{FS: sim, Dir: dir, Create: true, Ballast: "/BALLAST"}))(t)
}

func id(topic byte, partition int32) PartitionID {
	return PartitionID{TopicID{topic}, partition}
}

// A malformed value is reported under any key.
func TestDamagedValues(t *testing.T) {
	s := open(t, vfs.NewSim(7))
	defer s.Close()
	p := id(1, 0)
	for _, k := range [][]byte{
		keyIncarnation, keyProducerID, topicKey("t"), p.key(kindRecovery, ""), p.key(kindStart, ""),
		p.key(kindEpoch, "abcd"), p.key(kindOffset, "g"), p.key(kindName, "n"), nameKey("n"),
		append([]byte{spaceDirty}, "short"...),
	} {
		kit.Check(t, s.set(k, []byte("x"), false))
	}
	for name, fn := range map[string]func() error{
		"begin":       func() error { _, _, err := s.MarkOpen(); return err },
		"producer id": func() error { _, err := s.ProducerIDs().Next(); return err },
		"topics":      func() error { _, err := s.Topics(); return err },
		"partition":   func() error { _, err := s.Partition(p); return err },
		"epochs":      func() error { _, err := s.Epochs(p); return err },
		"offset":      func() error { _, _, err := s.Offset(p, "g"); return err },
		"sequence":    func() error { _, err := s.Sequence(p, "n"); return err },
		"name":        func() error { _, _, err := s.Name("n"); return err },
		"dirty":       func() error { _, err := s.DirtyPartitions(); return err },
	} {
		if err := fn(); !errors.Is(err, kafka.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A new store has the format that the project has decided on, and not the newest of the pebble that it is built with.
func TestPebbleFormatIsPinned(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	if v := pebbleOf(s).FormatMajorVersion(); v != PebbleFormat {
		t.Fatalf("a new store has pebble's format %s, PebbleFormat is %s", v, PebbleFormat)
	}
}

// A store that a newer pebble has written is not called damaged: the error says what to do, and the store stays as it
// is.
func TestStoreOfANewerPebble(t *testing.T) {
	sim := vfs.NewSim(1)
	s := open(t, sim)
	kit.Check(t, s.SetName("n", ProducerIdentity{1, 1}))
	kit.Check(t, s.Close())
	m, v, err := atomicfs.LocateMarker(sim.Pebble(), dir, "format-version")
	kit.Check(t, err)
	kit.Check(t, m.Move(fmt.Sprintf("%03d", PebbleFormat+1)))
	for range 2 {
		if _, err := Open(Options{FS: sim, Dir: dir}); !errors.Is(err, kafka.ErrUnsupported) ||
			errors.Is(err, kafka.ErrCorrupt) {
			t.Fatalf("error %v", err)
		}
	}
	kit.Check(t, m.Move(v))
	kit.Check(t, m.Close())
	s = open(t, sim)
	defer s.Close()
	if n, ok, err := s.Name("n"); err != nil || !ok || n != (ProducerIdentity{1, 1}) {
		t.Fatalf("%+v %v %v", n, ok, err)
	}
}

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
	kit.Check(t, h.SetName("n", ProducerIdentity{1, 1}))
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
	wait := kit.Must(b.CommitNoWait())(t)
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

// finish ends the batch, and checks that the store works again and has the batch's writes.
func (h *heldStore) finish(t *testing.T) {
	t.Helper()
	kit.Is(t, h.wait(), kafka.ErrOutcomeUnknown)
	kit.Check(t, <-h.recovered)
	o, ok, err := h.Offset(id(1, 0), "g")
	kit.Check(t, err)
	if !ok || o.Offset != 7 {
		t.Fatalf("offset %+v, %v", o, ok)
	}
	kit.Check(t, h.SetName("n", ProducerIdentity{1, 2}))
	kit.Check(t, h.Close())
}

// A goroutine that has pinned the database may call the store while a reopen waits for it. The call returns an error
// while the store is failed, and does not deadlock (F1, F4).
func TestDatabaseHolderMayUseTheStore(t *testing.T) {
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
			kit.Returns(t, time.Minute, name, func() {
				if err := <-called; !errors.Is(err, kafka.ErrMetaFailed) {
					t.Errorf("error %v", err)
				}
			})
			h.finish(t)
		})
	}
}

// The store may be read under a lock that a holder of the database needs, as the group coordinator does (F4).
func TestStoreIsReadWithALockThatItsHolderNeeds(t *testing.T) {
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
	kit.Returns(t, time.Minute, "the lock", func() {
		mu.Lock()
		defer mu.Unlock()
	})
	h.finish(t)
}

// Any bytes under any key read as a value, as absent, or as kafka.ErrCorrupt. A value that was read survives a round
// trip (F16).
func FuzzMetaValues(f *testing.F) {
	f.Add([]byte{}, []byte{})
	f.Add([]byte{0, 0, 0, 1}, []byte("g"))
	f.Add([]byte{0, 0, 0, 0, 0, 0, 0, 9}, []byte{0, 0, 0, 1})
	f.Add([]byte{0, 0, 0, 0, 0, 0, 0, 9, 0, 1}, []byte("name"))
	f.Add(make([]byte, 16), make([]byte, 20))
	for _, n := range []int{3, 7, 9, 11, 15, 17, 19} { // around the lengths of values
		f.Add(make([]byte, n), []byte("g"))
	}
	f.Add([]byte("0000000000000000000012345"), make([]byte, 21))
	f.Add([]byte(`{"name":"Orders","id":"01000000000000000000000000000000","partitions":2,"config":{"a":"b"},"state":"live"}`), []byte("orders"))
	f.Add([]byte(`{"name":"t","id":"zz","partitions":-1,"state":"gone"}`), []byte("\xff\xff"))
	sim := vfs.NewSim(1)
	s := open(f, sim)
	f.Cleanup(func() { _ = s.Close() })
	f.Fuzz(func(t *testing.T, v, suffix []byte) {
		p := id(1, 7)
		keys := [][]byte{
			keyClean, keyIncarnation, keyProducerID, topicKey(string(suffix)), nameKey(string(suffix)), p.dirtyKey(),
			p.key(kindRecovery, ""), p.key(kindStart, ""), p.key(kindEpoch, string(suffix)),
			p.key(kindOffset, string(suffix)), p.key(kindName, string(suffix)), p.key(kindLoss, ""), keyRestored,
			append(amendmentPrefix("g"), suffix...),
		}
		for space := range byte(6) {
			keys = append(keys, append([]byte{space}, suffix...))
		}
		for _, k := range keys {
			kit.Check(t, s.set(k, v, false))
		}
		defer func() {
			b := s.NewBatch()
			for _, k := range keys {
				b.delete(k)
			}
			kit.Check(t, b.Commit(false))
		}()
		readValues(t, s, p, string(suffix))
	})
}

// readValues reads everything in every way.
func readValues(t *testing.T, s *Store, p PartitionID, suffix string) {
	typed := func(what string, err error) bool {
		t.Helper()
		if err != nil && !errors.Is(err, kafka.ErrCorrupt) {
			t.Fatalf("%s: %v", what, err)
		}
		return err == nil
	}
	commit := func(b *Batch) {
		t.Helper()
		kit.Check(t, b.Commit(false))
	}
	_, err := s.Loss(p)
	typed("loss", err)
	_, err = s.Restored()
	typed("restored", err)
	_, err = s.amended("g", Group{})
	typed("amendments", err)
	topics, err := s.Topics()
	if typed("topics", err) {
		for _, topic := range topics {
			kit.Check(t, s.PutTopic(topic))
		}
		again, err := s.Topics()
		if !typed("topics again", err) || len(again) < len(topics) {
			t.Fatalf("%d topics, then %d, %v", len(topics), len(again), err)
		}
		for _, topic := range topics {
			b := s.NewBatch()
			b.delete(topicKey(topic.Name))
			commit(b)
		}
	}
	if o, ok, err := s.Offset(p, suffix); typed("offset", err) && ok {
		b := s.NewBatch()
		b.SetOffset(p, suffix, o)
		commit(b)
		if again, _, err := s.Offset(p, suffix); err != nil || again != o {
			t.Fatalf("offset %+v, then %+v, %v", o, again, err)
		}
	}
	if q, err := s.Sequence(p, suffix); typed("sequence", err) {
		b := s.NewBatch()
		b.SetSequence(p, suffix, q)
		commit(b)
		if again, err := s.Sequence(p, suffix); err != nil || again != q {
			t.Fatalf("sequence %+v, then %+v, %v", q, again, err)
		}
	}
	if n, ok, err := s.Name(suffix); typed("name", err) && ok {
		kit.Check(t, s.SetName(suffix, n))
		if again, _, err := s.Name(suffix); err != nil || again != n {
			t.Fatalf("name %+v, then %+v, %v", n, again, err)
		}
	}
	st, err := s.Partition(p)
	if typed("partition", err) && !st.Dirty {
		t.Fatalf("%+v, and its dirty mark is there", st)
	}
	_, err = s.Epochs(p)
	typed("epochs", err)
	_, err = s.DirtyPartitions()
	typed("dirty partitions", err)
	_, err = s.ProducerIDs().Next()
	typed("producer ids", err)
	if clean, _, err := s.MarkOpen(); typed("begin", err) && !clean {
		t.Fatal("the clean mark is there, and was not seen")
	}
}

// A call of a queue may overlap with the engine's Close, and come too late.
func TestClosedStoreRefusesCalls(t *testing.T) {
	s := open(t, vfs.NewSim(7))
	kit.Check(t, s.Close())
	for name, fn := range map[string]func() error{
		"get":      func() error { _, _, err := s.Offset(id(1, 0), "g"); return err },
		"scan":     func() error { _, err := s.Topics(); return err },
		"set":      func() error { return s.set(topicKey("t"), nil, true) },
		"commit":   func() error { _, err := s.NewBatch().CommitNoWait(); return err },
		"snapshot": func() error { _, err := s.Snapshot(); return err },
	} {
		if err := fn(); !errors.Is(err, kafka.ErrClosed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// pebbleOf returns the database that a store has open.
func pebbleOf(s *Store) *pebble.DB { return s.current.db.(pebbleDatabase).DB }
