package crash

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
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
	// remoteLease is the default of stream.Remote.Lease.
	remoteLease = 30 * time.Second
	// standByForever is a LockTimeout that no test reaches.
	standByForever = 1000 * time.Hour
	// remotePatience is the virtual time after which a wait counts as a hang.
	remotePatience = 10 * time.Minute
)

// A site is an object store and the instances that share it, in virtual time.
type site struct {
	t         *testing.T
	store     *memstore.Store
	skew      atomic.Int64 // of all wall clocks
	instances []*instance
}

// withSite runs fn in a bubble, and kills the instances that it leaves.
func withSite(t *testing.T, fn func(t *testing.T, s *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, store: memstore.New()}
		defer func() {
			s.store.OnChange(nil)
			for n, in := range s.instances {
				if t.Failed() {
					t.Logf("the log of instance %d:\n%s", n, in.log.String())
				}
				in.kill()
				in.view.Settle()
			}
		}()
		fn(t, s)
	})
}

func (s *site) now() time.Time { return time.Now().Add(time.Duration(s.skew.Load())) }

// skipDay steps the wall clocks so far that a base is due, and that the bases so far are older than Remote.Keep.
func (s *site) skipDay() {
	const step = 25 * time.Hour
	s.skew.Add(int64(step))
	s.store.StepClock(step)
}

// An instance is one process. Its options may be changed until it starts.
type instance struct {
	t       *testing.T
	disk    *vfs.Sim
	view    *memstore.View
	options stream.Options
	log     kit.Log

	ctx       context.Context // ends with the process
	cancel    context.CancelFunc
	returned  chan struct{} // closed when OpenContext has set eng and err
	eng       *stream.Engine
	err       error
	takenOver chan bool
}

// instance prepares a process with an empty disk.
func (s *site) instance(r stream.Remote) *instance { return s.instanceOn(vfs.NewSim(1), r) }

func (s *site) instanceOn(disk *vfs.Sim, r stream.Remote) *instance {
	in := &instance{t: s.t, disk: disk, view: s.store.View(), takenOver: make(chan bool, 2)}
	in.ctx, in.cancel = context.WithCancel(s.t.Context())
	r.Store = in.view
	in.options = *internals.OnFS(disk, stream.Options{
		Remote: &r, WallClock: s.now, LockTimeout: standByForever, CleanRate: -1, AutoCreate: &noteTopic,
		Logger: slog.New(slog.NewTextHandler(&in.log, nil)),
		Events: stream.Events{TakenOver: func(handedOver bool) { in.takenOver <- handedOver }},
	})
	s.instances = append(s.instances, in)
	return in
}

// start calls OpenContext in the background.
func (in *instance) start() *instance {
	in.returned = make(chan struct{})
	go func() {
		defer close(in.returned)
		in.eng, in.err = stream.OpenContext(in.ctx, engineDir, &in.options)
	}()
	return in
}

// result waits until OpenContext has returned.
func (in *instance) result(limit time.Duration) error {
	in.t.Helper()
	kit.Receive(in.t, limit, "Open", in.returned)
	return in.err
}

func (in *instance) opensWithin(limit time.Duration) *instance {
	in.t.Helper()
	kit.Check(in.t, in.result(limit))
	return in
}

func (in *instance) open() *instance {
	in.t.Helper()
	return in.start().opensWithin(remotePatience)
}

func (in *instance) hasReturned() bool {
	select {
	case <-in.returned:
		return true
	default:
		return false
	}
}

func (in *instance) hasOpened() bool { return in.hasReturned() && in.err == nil }

// holdsLease reports whether the instance is sure that it is the only writer.
func (in *instance) holdsLease() bool {
	return in.hasOpened() && internals.Broker(in.eng).Remote.Writer().IsAssured()
}

// awaitTakeover returns the argument of Events.TakenOver.
func (in *instance) awaitTakeover(limit time.Duration) (handedOver bool) {
	in.t.Helper()
	return kit.Receive(in.t, limit, "R4: the end of the former writer", in.takenOver)
}

// kill ends the process, and returns the disk that it leaves.
func (in *instance) kill() *vfs.Sim {
	in.view.SetDown(true)
	in.disk.Halt(errors.New("the process has ended"))
	in.cancel()
	if in.returned != nil {
		<-in.returned
	}
	if in.eng != nil {
		internals.Broker(in.eng).Injection.Clients.Kill()
	}
	return in.disk.Crash()
}

// close closes the engine, and returns the disk that it leaves.
func (in *instance) close() *vfs.Sim {
	in.t.Helper()
	kit.Check(in.t, in.eng.Close())
	return in.disk.Crash()
}

// Notes are the workload of the tests that are about instances. Each is a number in a record, and three fill a segment.
var noteTopic = stream.TopicConfig{SegmentBytes: 1 << 10}

// write produces a note with AcksSynced.
func (in *instance) write(note int64) error {
	ctx, cancel := context.WithTimeout(in.ctx, remotePatience)
	defer cancel()
	p, err := in.eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksSynced})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "notes", Value: fmt.Appendf(nil, "%250d", note)})
	return err
}

// confirm writes a note, and returns nil once the engine has said that the store has it.
func (in *instance) confirm(note int64) error {
	if err := in.write(note); err != nil || in.options.Remote.Sync {
		return err
	}
	return in.waitRemote()
}

func (in *instance) waitRemote() error {
	ctx, cancel := context.WithTimeout(in.ctx, remotePatience)
	defer cancel()
	return in.eng.WaitRemote(ctx)
}

func readNotes(t *testing.T, eng *stream.Engine) []int64 {
	if _, err := eng.Admin().Topics(t.Context(), "notes"); errors.Is(err, stream.ErrUnknownTopic) {
		return nil
	}
	return backupCheck{t, eng}.read("notes")
}

func (in *instance) notes() []int64 { return readNotes(in.t, in.eng) }

// notesIn verifies a directory and returns its notes. It does not change the disk.
func notesIn(t *testing.T, disk *vfs.Sim, dir string) []int64 {
	t.Helper()
	eng := kit.Must(stream.Open(dir, internals.OnFS(disk.Crash(), stream.Options{})))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	kit.Check(t, eng.Verify(t.Context(), func(d *stream.CorruptError) { t.Errorf("R1: %v", d) }))
	return readNotes(t, eng)
}

// storedNotes returns the notes in the newest state of the store.
func (s *site) storedNotes() []int64 {
	s.t.Helper()
	return notesIn(s.t, restoreNewest(s.t, s.store.Clone()), engineDir)
}

func requireNotes(t *testing.T, where string, have, confirmed []int64) {
	t.Helper()
	for _, note := range confirmed {
		if !slices.Contains(have, note) {
			t.Fatalf("R5: %s lacks the confirmed note %d; it has %v", where, note, have)
		}
	}
}

// restoreNewest restores a copy to a new disk, and cuts the power of that.
func restoreNewest(t *testing.T, store remote.Store) *vfs.Sim {
	t.Helper()
	disk := vfs.NewSim(1)
	to := replica.RestoreOptions{Store: store, Dir: datadir.Dir{FS: disk, Path: engineDir}}
	if _, err := replica.RestoreTo(t.Context(), to); err != nil {
		t.Fatalf("R3: restore: %v", err)
	}
	return disk.Cut(vfs.Cut{})
}

func verifyStore(t *testing.T, store remote.Store) {
	t.Helper()
	kit.Must(replica.Verify(t.Context(), store, func(damage error) { t.Errorf("R3: %v", damage) }))(t)
}

// createdIncrement returns the number of the increment that a change has created, or 0.
func createdIncrement(c memstore.Change) int {
	digits, isIncrement := strings.CutPrefix(c.Name, "increments/")
	if !isIncrement || c.Op != memstore.Create {
		return 0
	}
	number, _ := strconv.Atoi(digits)
	return number
}

// encrypted seals a store with the first key. Each key is one byte, repeated.
func encrypted(t *testing.T, store remote.Store, keys ...byte) remote.Store {
	var long [][]byte
	for _, key := range keys {
		long = append(long, slices.Repeat([]byte{key}, 32))
	}
	return kit.Must(remote.Encrypt(store, long[0], long[1:]...))(t)
}

// refuseLinks is a rule for a disk without hard links.
var refuseLinks = vfs.Failing(vfs.OpLink, "", errors.ErrUnsupported)
