package crash

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// procAddress stands for any address, since a client dials its server in memory.
const procAddress = "runnel:9092"

// A procWorld is where a processor runs, and what goes wrong there. Its instances share the engine's process, or reach it as a server.
type procWorld struct {
	*testing.T
	r      *rand.Rand
	counts map[string]int
	log    kit.Log
	// deploy returns the program of the instance in a slot.
	deploy func(slot int) (config state.Config, register func(*state.Processor))
	// shards has the number of shards by Name. A processor that it lacks comes from state.New.
	shards map[string]int

	eng       *stream.Engine
	isRemote  bool
	hasDirs   bool
	instances []*procInstance
	caches    []string // of earlier instances
	backup    string   // "": there is none
	lifts     []func()
	callers   sync.WaitGroup
	leftovers sync.WaitGroup

	mu    sync.Mutex
	notes procNotes
}

// A procWhole is a processor, or all its shards.
type procWhole interface {
	Run(context.Context) error
	Drain(context.Context) error
}

type procInstance struct {
	*state.Processor // with shards, the first
	whole            procWhole
	frost            procFrost
	dir              string
	server           atomic.Pointer[wire.Server] // nil in the engine's process
	ctx              context.Context
	cancel           context.CancelFunc
	isKilled         atomic.Bool
	done             chan struct{}
}

func (w *procWorld) do(name string, f func()) {
	w.counts[name]++
	w.log.Logger().Info("the world acts", "with", name)
	f()
}

func (w *procWorld) note(f func(n *procNotes)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.notes)
}

func (w *procWorld) newEngine() *stream.Engine {
	return streamtest.New(w, streamtest.WithOptions(stream.Options{Logger: slog.New(slog.DiscardHandler)}))
}

// disk returns the engine's disk, which streamtest keeps to itself.
func (w *procWorld) disk() *vfs.Sim {
	instance := reflect.ValueOf(internals.Broker(w.eng).Injection.Injector).Elem()
	return (*vfs.Sim)(instance.FieldByName("disk").UnsafePointer())
}

func (w *procWorld) connect(in *procInstance) stream.Client {
	in.server.Store(kit.Must(wire.Serve(w.eng, nil, nil))(w))
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := in.server.Load().Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return procConn{conn, &in.frost}, nil
	}
	return kit.Must(cluster.Connect(w.Context(), []string{procAddress}, &cluster.Options{Dial: dial}))(w)
}

func (in *procInstance) disconnect() {
	if server := in.server.Load(); server != nil {
		_ = server.Close()
	}
}

func (w *procWorld) reconnect() {
	for _, in := range w.instances {
		in.disconnect()
		in.server.Store(kit.Must(wire.Serve(w.eng, nil, nil))(w))
	}
}

// start replaces an instance that has been stopped or killed.
func (w *procWorld) start(slot int) {
	in := &procInstance{done: make(chan struct{})}
	in.ctx, in.cancel = context.WithCancel(context.Background())
	if w.hasDirs {
		in.dir = w.drawCache()
	}
	var client stream.Client = w.eng
	if w.isRemote {
		client = w.connect(in)
	}
	config, register := w.deploy(slot)
	config.Dir = in.dir
	config.Address = fmt.Sprint("instance ", slot)
	config.Logger = w.log.Logger().With("instance", slot)
	if count, ok := w.shards[config.Name]; ok {
		shards := kit.Must(state.NewShards(client, config, count, register))(w)
		in.Processor = shards.All()[0]
		in.whole = shards
	} else {
		in.Processor = kit.Must(state.New(client, config))(w)
		in.whole = in.Processor
		register(in.Processor)
	}
	w.instances[slot] = in

	w.leftovers.Go(func() {
		defer in.frost.outlast()
		defer close(in.done)
		err := in.whole.Run(in.ctx)
		if in.ctx.Err() == nil && !in.isKilled.Load() {
			w.Errorf("run: %v", err)
		}
		if in.server.Load() != nil {
			_ = client.Close()
			in.disconnect()
		}
	})
}

// drawCache returns a new directory: empty, or a copy of the last cache or of an older one, which may be damaged.
func (w *procWorld) drawCache() string {
	dir := filepath.Join(w.TempDir(), "cache")
	if len(w.caches) == 0 || chance(w.r, 0.15) {
		return dir
	}
	last := len(w.caches) - 1
	_ = livedir.Copy(dir, w.caches[pickFrom(w.r, last, w.r.IntN(last+1))]) // see keepCache
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*"))
	r := random(w.r.Uint64(), 0)
	if len(files) == 0 || chance(r, 0.75) {
		return dir
	}

	w.counts["damaged caches"]++
	name := pickFrom(r, files...)
	content := kit.Must(os.ReadFile(name))(w)
	if len(content) == 0 || chance(r, 0.2) {
		kit.Check(w, os.Remove(name))
		return dir
	}
	at := r.IntN(len(content))
	content[at] ^= 1 << r.IntN(8)
	kit.Check(w, os.WriteFile(name, pickFrom(r, content, content, content[:at]), 0o600))
	return dir
}

// keepCache copies an instance's files as they are now. If they change meanwhile, that is one more kind of damage.
func (w *procWorld) keepCache(in *procInstance) {
	if in.dir != "" {
		w.caches = append(w.caches, filepath.Join(w.TempDir(), "cache"))
		_ = livedir.Copy(w.caches[len(w.caches)-1], in.dir)
	}
}

func (w *procWorld) stop(in *procInstance) {
	in.cancel()
	<-in.done
	w.keepCache(in)
}

// kill takes an instance's server away first. One in the engine's process needs the engine's crash.
func (w *procWorld) kill(in *procInstance) {
	in.isKilled.Store(true)
	w.keepCache(in)
	in.disconnect()
	in.cancel()
}

// withoutInstances calls meanwhile when all instances have ended, and then starts them again.
func (w *procWorld) withoutInstances(end func(*procInstance), meanwhile func()) {
	for _, in := range w.instances {
		end(in)
	}
	meanwhile()
	for slot := range w.instances {
		w.start(slot)
	}
}

// crash kills the engine or cuts its power, after a random operation on the disk while act runs.
func (w *procWorld) crash(act func()) {
	if !w.isRemote {
		for _, in := range w.instances {
			in.isKilled.Store(true)
		}
	}
	disk, opsLeft := w.disk(), between(w.r, 1, 20)
	disk.OnOp(func(vfs.Op) {
		if opsLeft--; opsLeft == 0 {
			disk.Halt(errors.New("the machine has stopped"))
		}
	})
	act()
	synctest.Wait()
	w.eng = pickFrom(w.r, streamtest.Restart, streamtest.PowerCut)(w, w.eng)
	if w.isRemote {
		w.reconnect()
	} else {
		w.withoutInstances(w.kill, func() {})
	}
}

// setFault sets a fault for some seconds, of transactions or of one of the topics. With mayStopAll, it may be one of the whole engine.
func (w *procWorld) setFault(mayStopAll bool, topics ...string) {
	r, eng := w.r, w.eng
	topic := pickFrom(r, topics...)
	faults := []func() (lift func()){
		func() func() { return streamtest.FailNextCommit(w, eng) },
		func() func() { return streamtest.UnknownNextCommit(w, eng, true) },
		func() func() { return streamtest.UnknownNextCommit(w, eng, false) },
		func() func() { return streamtest.FenceNextTxn(w, eng) },
		func() func() { return streamtest.FailNextSync(w, eng, topic) },
		func() func() { return streamtest.UnknownNextWrite(w, eng, topic, chance(r, 0.5)) },
		func() func() { return streamtest.SlowNextSync(w, eng, topic, procSeconds(r, 1, 5)) },
		func() func() {
			return streamtest.SlowRecord(w, eng, procState, between(r, 1, 10), procSeconds(r, 1, 15))
		},
		func() func() { return streamtest.TakeOffline(w, eng, topic, 0) },
	}
	if mayStopAll {
		faults = slices.Insert(faults, 4, // the order decides what a seed does
			func() func() { return streamtest.FillDisk(w, eng) },
			func() func() { return streamtest.FailMetadata(w, eng) },
		)
	}
	i := r.IntN(len(faults))
	w.log.Logger().Info("the world sets a fault", "index", i, "topic", topic)
	lift := faults[i]()
	w.lifts = append(w.lifts, lift)
	time.AfterFunc(procSeconds(r, 1, 12), lift)
}

// heal lifts the faults, and waits for the callers and for the transactions of the producers.
func (w *procWorld) heal() {
	for _, lift := range w.lifts {
		lift()
	}
	w.lifts = nil
	w.callers.Wait()
}

// evict removes all members from the group. Those behind a server learn of it at their next heartbeat.
func (w *procWorld) evict() {
	groups, err := w.eng.Admin().Groups(w.Context(), procName)
	if err != nil || !w.isRemote {
		internals.Broker(w.eng).Injection.Clients.Evict(procName, nil)
		return
	}
	leave := &kmsg.LeaveGroupRequest{Group: procName}
	for _, m := range groups[0].Members {
		leave.Members = append(leave.Members, kmsg.LeaveGroupRequestMember{MemberID: m.MemberID})
	}
	client := kit.Must(kgo.NewClient(kgo.SeedBrokers(procAddress), kgo.Dialer(wire.Dialer(w.eng)), kgo.DisableClientMetrics()))(w)
	defer client.Close()
	_, _ = leave.RequestWith(w.Context(), client.SeedBrokers()[0]) // it may meet a fault
}

// cutOff keeps an instance from its server, perhaps until another has taken over.
func (w *procWorld) cutOff(in *procInstance, act func()) {
	in.disconnect()
	for range between(w.r, 1, 12) {
		act()
	}
	in.server.Store(kit.Must(wire.Serve(w.eng, nil, nil))(w))
}

// A procFrost holds up all that an instance sends and receives. Unlike after a cut-off, the instance gets no error, and its old
// requests go out when it thaws. Its timers keep running.
type procFrost struct {
	mu         sync.Mutex
	writesLeft int // until it begins
	length     time.Duration
	end        time.Time
}

// freeze begins some requests from now, so it can fall into a transaction or a rebalance. Most freezes outlast the session.
func (w *procWorld) freeze(in *procInstance) {
	in.frost.mu.Lock()
	defer in.frost.mu.Unlock()
	in.frost.writesLeft = between(w.r, 1, 20)
	in.frost.length = procSeconds(w.r, 8, 25)
}

func (f *procFrost) countWrite() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writesLeft--
	if f.writesLeft == 0 {
		f.end = time.Now().Add(f.length)
	}
}

func (f *procFrost) left() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Until(f.end)
}

// outlast returns when no goroutine of a closed client is frozen any more, or can freeze.
func (f *procFrost) outlast() {
	f.mu.Lock()
	f.writesLeft = 0
	f.mu.Unlock()
	time.Sleep(f.left())
}

// A procConn is a connection of an instance that can freeze.
type procConn struct {
	net.Conn
	frost *procFrost
}

func (c procConn) Write(p []byte) (int, error) {
	c.frost.countWrite()
	time.Sleep(c.frost.left())
	return c.Conn.Write(p)
}

func (c procConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	time.Sleep(c.frost.left())
	return n, err
}

// compact removes old values, and the tombstones that an earlier pass has met.
func (w *procWorld) compact() {
	eng := w.eng
	w.goCall(w.Context(), func(ctx context.Context) {
		for range 2 {
			_, _ = eng.Compact(ctx, procState) // it may meet a fault
			kit.Pause(ctx, 2*time.Second)
		}
	})
}

// goCall runs a caller that gives up after a while.
func (w *procWorld) goCall(ctx context.Context, call func(ctx context.Context)) {
	ctx, cancel := context.WithTimeout(ctx, pickFrom(w.r, time.Second, 20*time.Second, 20*time.Second))
	w.callers.Go(func() {
		defer cancel()
		call(ctx)
	})
}

func (w *procWorld) takeBackup() {
	dir := filepath.Join(w.TempDir(), "backup")
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel()
	if _, err := w.eng.BackupWith(ctx, dir, stream.BackupOptions{Rate: -1}); err == nil {
		w.backup = dir
	}
}

// restore judges the history that is lost.
func (w *procWorld) restore(program *procProgram) {
	w.withoutInstances(w.kill, func() {
		w.eng = streamtest.Restart(w, w.eng)
		w.heal()
		judgeProcessor(w.T, w.eng, program, w.notes, false)
		w.notes.views = nil
		clear(w.notes.updates)

		restored := filepath.Join(w.TempDir(), "restored")
		kit.Must(stream.Restore(w.Context(), w.backup, restored, stream.BackupOptions{Rate: -1}))(w)
		kit.Check(w, w.eng.Close())
		kit.Check(w, replaceTree(w.disk(), "/runnel", os.DirFS(restored))) // the directory of streamtest
		w.eng = streamtest.Restart(w, w.eng)
	})
}

// replaceTree makes a directory of a simulated disk a durable copy of other files.
func replaceTree(disk *vfs.Sim, dir string, from fs.FS) error {
	if err := vfs.RemoveTree(disk, dir); err != nil {
		return err
	}
	return fs.WalkDir(from, ".", func(name string, entry fs.DirEntry, err error) error {
		to := path.Join(dir, name)
		if err != nil || entry.IsDir() {
			return errors.Join(err, disk.Mkdir(to), disk.SyncDir(path.Dir(to)))
		}
		file, err := disk.Create(to, 0)
		if err != nil {
			return err
		}
		content, readErr := fs.ReadFile(from, name)
		_, err = file.WriteAt(content, 0)
		return errors.Join(readErr, err, file.Sync(), file.Close(), disk.SyncDir(path.Dir(to)))
	})
}

// move makes a server of its own the home of the topics, with other offsets.
func (w *procWorld) move() {
	w.withoutInstances(w.stop, func() {
		source, link := streamtest.Restart(w, w.eng), &procInstance{} // that ends the transactions of killed instances
		w.eng = w.newEngine()
		client := w.connect(link)
		kit.Must(cluster.Move(w.Context(), source, client, cluster.MoveOptions{Switch: true}))(w)
		kit.Check(w, errors.Join(client.Close(), source.Close()))
		link.disconnect()
		w.isRemote = true
		w.backup = ""
	})
}

// dropOffsets does what the expiry of an empty group does.
func (w *procWorld) dropOffsets() {
	w.withoutInstances(w.stop, func() {
		w.evict()
		kit.Check(w, w.eng.Admin().DeleteGroup(w.Context(), procName))
	})
}

func (w *procWorld) shutDown() {
	for _, in := range w.instances {
		if in != nil {
			in.cancel()
		}
	}
	w.heal()
	w.leftovers.Wait()
}
