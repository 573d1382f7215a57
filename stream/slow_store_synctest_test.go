package stream_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pebble "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A slowStore is a simulated disk on which the metadata store waits for its syncs.
type slowStore struct {
	*vfs.Sim
	takes *atomic.Int64 // ns
}

func (s slowStore) Pebble() pebble.FS { return slowStoreFS{s.Sim.Pebble(), s.takes} }

type slowStoreFS struct {
	pebble.FS
	takes *atomic.Int64
}

func (s slowStoreFS) wrap(f pebble.File, err error) (pebble.File, error) {
	if err != nil {
		return nil, err
	}
	return slowStoreFile{f, s.takes}, nil
}

func (s slowStoreFS) Create(name string, c pebble.DiskWriteCategory) (pebble.File, error) {
	return s.wrap(s.FS.Create(name, c))
}

func (s slowStoreFS) ReuseForWrite(old, name string, c pebble.DiskWriteCategory) (pebble.File, error) {
	return s.wrap(s.FS.ReuseForWrite(old, name, c))
}

type slowStoreFile struct {
	pebble.File
	takes *atomic.Int64
}

func (f slowStoreFile) Sync() error {
	time.Sleep(time.Duration(f.takes.Load()))
	return f.File.Sync()
}

func (f slowStoreFile) SyncData() error {
	time.Sleep(time.Duration(f.takes.Load()))
	return f.File.SyncData()
}

// While the metadata store syncs what a group has come to, nothing waits but the members whose assignment it is: in a
// bubble of virtual time a lock that is held meanwhile would stop everything for ever.
func TestGroupsOnASlowStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := slowStore{vfs.NewSim(1), new(atomic.Int64)}
		eng := testkit.Must(stream.Open("/data", &stream.Options{FS: disk, MinFree: -1}))(t)
		defer func() { testkit.Check(t, eng.Close()) }()
		create(t, eng, "a", 4)
		fill(t, eng, tp("a", 0), 0, 3)
		const sync = 100 * time.Millisecond
		disk.takes.Store(int64(sync))
		a, b := newMember(t, eng, stream.ConsumerConfig{}), newMember(t, eng, stream.ConsumerConfig{})
		over := make(chan struct{})
		go func() {
			defer close(over)
			settle(t, eng, a, b)
			report(t, a.Close(t.Context()))
			settle(t, eng, b)
			report(t, b.Close(t.Context()))
			_, err := eng.Admin().Groups(t.Context(), "g")
			report(t, err)
			report(t, eng.Admin().DeleteGroup(t.Context(), "g"))
		}()
		for ended := false; !ended; {
			began := time.Now()
			a.Assignment()
			b.Group()
			b.Pause()
			if took := time.Since(began); took > 0 {
				t.Errorf("waited %v for a member that waits", took)
			}
			select {
			case <-over:
				ended = true
			case <-time.After(time.Millisecond):
			}
		}
		disk.takes.Store(0)
	})
}
