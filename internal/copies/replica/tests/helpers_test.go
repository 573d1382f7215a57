// These tests of package replica import packages above it. Beside its inner tests, they would have those compiled again.
package replica_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

const (
	dataDir = "/data"
	events  = "events" // the topic of most tests
	day     = 24 * time.Hour
)

var (
	ctx    = context.Background()
	newest time.Time // as the time of a restore
)

// withStore runs a test in virtual time.
func withStore(t *testing.T, test func(t *testing.T, store *memstore.Store)) {
	synctest.Test(t, func(t *testing.T) { test(t, memstore.New()) })
}

// runWithStore is withStore for a subtest.
func runWithStore(t *testing.T, name string, test func(t *testing.T, store *memstore.Store)) {
	t.Run(name, func(t *testing.T) { withStore(t, test) })
}

// machine is a disk, and the engine on it while that is open.
type machine struct {
	*stream.Engine
	t        *testing.T
	disk     *vfs.Sim
	options  stream.Options
	producer stream.Producer
	log      kit.Log
}

// newMachine returns a machine with an empty disk. Its timers are slow, so that days pass quickly. The store may be nil.
func newMachine(t *testing.T, store remote.Store) *machine {
	m := &machine{t: t, disk: vfs.NewSim(1)}
	m.options = stream.Options{AutoCreate: &stream.TopicConfig{}, CleanInterval: time.Hour, Logger: m.log.Logger()}
	t.Cleanup(func() {
		m.kill()
		if t.Failed() && m.log.String() != "" {
			t.Logf("a machine has logged:\n%s", &m.log)
		}
	})
	return m.use(store)
}

func (m *machine) use(store remote.Store) *machine {
	m.options.Remote = nil
	if store != nil {
		m.options.Remote = &stream.Remote{Store: store, Interval: time.Minute, Lease: time.Hour}
	}
	return m
}

// withRemote gives the machine the timers that users have, and these settings.
func (m *machine) withRemote(r stream.Remote) *machine {
	r.Store = m.options.Remote.Store
	m.options.Remote = &r
	return m
}

// timed returns how long a call takes.
func timed(call func()) time.Duration {
	began := time.Now()
	call()
	return time.Since(began)
}

func (m *machine) tryOpen() (err error) {
	internals.SetFS(&m.options, m.disk)
	m.producer = nil
	m.Engine, err = stream.Open(dataDir, &m.options)
	return err
}

func (m *machine) open() *machine {
	m.t.Helper()
	kit.Check(m.t, m.tryOpen())
	return m
}

func (m *machine) close() *machine {
	m.t.Helper()
	kit.Check(m.t, m.Close())
	m.Engine = nil
	return m
}

// kill ends the process, and keeps the disk.
func (m *machine) kill() {
	if m.Engine == nil {
		return
	}
	m.disk.Halt(errors.New("killed"))
	internals.Broker(m.Engine).Injection.Clients.Kill()
	m.disk = m.disk.Crash()
	m.Engine = nil
}

func (m *machine) produce(records ...stream.Record) {
	m.t.Helper()
	if m.producer == nil {
		m.producer = kit.Must(m.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(m.t)
	}
	kit.Must(m.producer.ProduceAll(ctx, records, nil))(m.t)
}

// write appends a value to the topic events.
func (m *machine) write(value string) *machine {
	m.t.Helper()
	m.produce(stream.Record{Topic: events, Value: []byte(value)})
	return m
}

// fill appends about so many bytes that cannot be compressed.
func (m *machine) fill(topic string, size int) *machine {
	m.t.Helper()
	value := noise(min(size, 64<<10))
	for i := range size / len(value) {
		if i < 2 { // an upload that is due must not take a part of the records that depends on the order of goroutines
			synctest.Wait()
		}
		m.produce(stream.Record{Topic: topic, Value: value})
	}
	return m
}

// ship waits until the store has all writes, and the work that follows from them is done.
func (m *machine) ship() *machine {
	m.t.Helper()
	kit.Check(m.t, m.WaitRemote(ctx))
	synctest.Wait()
	return m
}

// restartAfter closes the engine for a while. After a day, it returns with a new base.
func (m *machine) restartAfter(d time.Duration) *machine {
	m.t.Helper()
	m.close()
	time.Sleep(d)
	return m.open().ship().ship()
}

// read returns the committed values in the first partition of a topic, with spaces between them.
func (m *machine) read(topic string) string {
	m.t.Helper()
	config := stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: -1, Isolation: stream.ReadCommitted}
	c := kit.Must(m.NewConsumer(ctx, config))(m.t)
	defer c.Close(ctx)
	kit.Check(m.t, c.Assign(stream.TopicPartition{Topic: topic}))
	var values []string
	for {
		records := kit.Must(c.Poll(ctx, 0))(m.t)
		if len(records) == 0 {
			return strings.Join(values, " ")
		}
		for _, r := range records {
			values = append(values, string(r.Value))
		}
	}
}

func (m *machine) restore(store remote.Store, at time.Time) error {
	_, err := replica.RestoreTo(ctx, replica.RestoreOptions{Store: store, Dir: datadir.Dir{FS: m.disk, Path: dataDir}, At: at})
	return err
}

// restored returns the values of the topic events after a restore, which must be intact.
func restored(t *testing.T, store remote.Store, at time.Time) string {
	t.Helper()
	m := newMachine(t, nil)
	kit.Check(t, m.restore(store, at))
	defer m.open().close()
	kit.Check(t, m.Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
	return m.read(events)
}

// files returns the digest of each file below a directory, except the lock.
func (m *machine) files(dir string) (all []string) {
	infos, _ := m.disk.List(dir) // a missing directory has none
	for _, info := range infos {
		name := path.Join(dir, info.Name)
		switch {
		case info.Dir:
			all = append(all, m.files(name)...)
		case info.Name != datadir.FileLock:
			in := kit.Must(m.disk.OpenRead(name))(m.t)
			data := make([]byte, min(info.Size, 1<<20)) // the rest is only reserved
			_, _ = in.ReadAt(data, 0)
			kit.Check(m.t, in.Close())
			all = append(all, fmt.Sprintf("%s %d %.4x", name, info.Size, sha256.Sum256(data)))
		}
	}
	return all
}

func noise(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // it never fails
	return data
}

// objectsWith returns the names of the objects that contain these bytes.
func objectsWith(store *memstore.Store, data []byte) (names []string) {
	for _, o := range store.Objects("") {
		if bytes.Contains(store.Bytes(o.Name), data) {
			names = append(names, o.Name)
		}
	}
	return names
}

// damageIn returns what Verify reports.
func damageIn(t *testing.T, store remote.Store) (found []error) {
	t.Helper()
	kit.Must(replica.Verify(ctx, store, func(damage error) { found = append(found, damage) }))(t)
	return found
}

func increment(number int64) string { return fmt.Sprintf("increments/%020d", number) }

// service runs a stream.Instance on a machine, in the background.
type service struct {
	*machine
	*stream.Instance
	view   *memstore.View
	stop   context.CancelFunc
	result chan error
	engine atomic.Pointer[stream.Engine] // while it serves
	// onServe is called at the start of each term, and its error ends that. It may be nil.
	onServe func() error
}

func newService(t *testing.T, store *memstore.Store, r stream.Remote) *service {
	view := store.View()
	s := &service{machine: newMachine(t, view).withRemote(r), view: view}
	t.Cleanup(s.crash)
	return s
}

func (s *service) start() *service {
	internals.SetFS(&s.options, s.disk)
	s.view.SetDown(false)
	s.Instance = &stream.Instance{Dir: dataDir, Options: s.options}
	running, stop := context.WithCancel(ctx)
	s.stop = stop
	s.result = make(chan error, 1)
	go func() {
		s.result <- s.Run(running, func(ctx context.Context, eng *stream.Engine) error {
			s.engine.Store(eng)
			defer s.engine.Store(nil)
			if s.onServe != nil {
				if err := s.onServe(); err != nil {
					return err
				}
			}
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	return s
}

// end stops the instance as a signal does, and returns the result of Run.
func (s *service) end() error {
	s.stop()
	s.stop = nil
	return <-s.result
}

// crash ends the process, and keeps the disk.
func (s *service) crash() {
	if s.stop == nil {
		return
	}
	s.view.SetDown(true)
	s.disk.Halt(errors.New("killed"))
	if eng := s.engine.Load(); eng != nil {
		internals.Broker(eng).Injection.Clients.Kill()
	}
	_ = s.end() // a process that is killed has no result
	s.disk = s.disk.Crash()
}

func (s *service) isReady() bool { return s.Ready() == nil }

// readyWithin waits until the instance serves, and returns a machine with its engine.
func (s *service) readyWithin(limit time.Duration) *machine {
	s.t.Helper()
	for began := time.Now(); !s.isReady() || s.engine.Load() == nil; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > limit {
			s.t.Fatalf("not ready after %v: %v", limit, s.Ready())
		}
	}
	return &machine{t: s.t, Engine: s.engine.Load()}
}
