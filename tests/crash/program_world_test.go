package crash

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/wire"
)

// A flowWorld is where the program runs, and what goes wrong there. The queue begins in the program's own engine or behind a
// server, and may move to a cluster.
type flowWorld struct {
	*testing.T
	seed       uint64
	r          *rand.Rand
	config     job.Config
	counts     map[string]int
	hasFewKeys bool

	// The handlers use these.
	jobs               sync.Map // from a name to its *flowJob
	attempts           atomic.Int64
	isOutage, isHealed atomic.Bool
	rewinding          atomic.Pointer[flowRewind] // nil: the oracle knows of all rewinds

	mu     sync.Mutex // guards the oracle, and flowProcess.isKilled
	oracle *flowOracle

	hasServer bool
	dir       string
	disk      *vfs.Sim
	eng       *stream.Engine       // nil after the move
	cluster   *backendtest.Cluster // nil before it
	backup    *flowBackup
	process   *flowProcess
	leftovers sync.WaitGroup
}

type flowBackup struct {
	disk *vfs.Sim
	dir  string
	at   int // in the history
}

// A flowProcess is one run of the program. Its handlers and its operator share it.
type flowProcess struct {
	world  *flowWorld
	ctx    context.Context
	cancel context.CancelFunc
	server atomic.Pointer[wire.Server] // the one that its client reaches, if it has one
	client stream.Client
	queue  *job.Queue
	narrow *job.Queue // runs only one kind, so that the others are set aside; may be nil

	hasLostServer bool // so a call may find its connection broken
	isKilled      bool
	isGone        chan struct{} // closed once it is killed, and can no longer reach its queue
}

var flowLogger = slog.New(slog.DiscardHandler)

func (w *flowWorld) judge(f func(o *flowOracle)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.oracle)
}

// observe is judge, unless the process has been killed. It reports whether the process lives.
func (p *flowProcess) observe(f func(o *flowOracle)) (isAlive bool) {
	p.world.judge(func(o *flowOracle) {
		if isAlive = !p.isKilled; isAlive {
			f(o)
		}
	})
	return isAlive
}

// kill makes all that the process does from now on void. cutOff keeps that from the queue's future.
func (p *flowProcess) kill(cutOff func()) {
	if p.observe(func(o *flowOracle) {
		p.isKilled = true
		o.addFault()
	}) {
		cutOff()
		close(p.isGone)
		p.cancel()
	}
}

func (w *flowWorld) openEngine() {
	w.eng = kit.Must(stream.Open(w.dir, internals.OnFS(w.disk, stream.Options{MinFree: -1, Logger: flowLogger})))(w)
	shrinkQueues(w.eng, drawTiny(w.seed))
}

func (w *flowWorld) serve(p *flowProcess) {
	p.server.Store(kit.Must(wire.Serve(w.eng, nil, nil))(w))
}

// kind spreads the kinds over the queue's topics. With few keys, relatives compete for a slot, and the jobs of an id do not.
func (w *flowWorld) kind(name string) job.Kind[string] {
	topics := w.config.Queue.Topics
	kind := job.Kind[string]{Name: name, Topic: topics[int(name[0])%len(topics)]}
	if w.hasFewKeys {
		kind.Key = func(jobName string) string { return fmt.Sprint(jobName[len(jobName)-1] % 4) }
	}
	return kind
}

// kindToSend is kind for a record. The kinds of workflows share ids, so they count as one kind.
func (w *flowWorld) kindToSend(name string) job.Kind[string] {
	kind := w.kind(name)
	kind.FormerNames = flowKinds
	return kind
}

// start runs the program.
func (w *flowWorld) start() {
	p := &flowProcess{world: w, client: w.eng, isGone: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	switch {
	case w.cluster != nil:
		p.client = w.cluster.Start()
	case w.hasServer:
		w.serve(p)
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			return p.server.Load().Dial(ctx, network, address)
		}
		options := &cluster.Options{Dial: dial, FullQueues: true, Logger: flowLogger}
		p.client = kit.Must(cluster.Connect(p.ctx, []string{"runnel:9092"}, options))(w)
	}

	w.config.Workers = between(w.r, 1, 6)
	p.queue = kit.Must(job.Open(p.ctx, p.client, w.config))(w)
	for _, kind := range append([]string{undoKind}, flowKinds...) {
		w.kind(kind).Handle(p.queue, p.handle)
	}
	w.process = p
	w.leftovers.Go(func() { _ = p.queue.Run(p.ctx) })
	if w.seed%3 == 0 {
		p.narrow = kit.Must(job.Open(p.ctx, p.client, w.config))(w)
		w.kind(flowKinds[0]).Handle(p.narrow, p.handle)
		w.leftovers.Go(func() { _ = p.narrow.Run(p.ctx) })
	}
}

// close is an orderly stop, unless the process has been killed.
func (p *flowProcess) close() error {
	var err error
	if p.narrow != nil { // its handlers use the other
		err = p.narrow.Close(context.Background())
	}
	err = errors.Join(err, p.queue.Close(context.Background()))
	p.cancel()
	if server := p.server.Load(); server != nil {
		_ = p.client.Close()
		_ = server.Close()
	}
	return err
}

// stop ends the program in order. Nothing may be repeated because of that.
func (w *flowWorld) stop() { kit.Check(w, w.process.close()) }

// bury frees what a killed process has left. That takes time without a network.
func (w *flowWorld) bury() {
	p := w.process
	w.leftovers.Go(func() { _ = p.close() })
}

func (p *flowProcess) disconnect() {
	if server := p.server.Load(); server != nil {
		_ = server.Close()
	}
}

// imageAfterCrash returns the disk as a kill or a power cut leaves it.
func imageAfterCrash(disk *vfs.Sim, r *rand.Rand) *vfs.Sim {
	return newImage(disk, drawKeep(r), r, 0, "").disk
}

// reboot replaces the engine by one on another disk.
func (w *flowWorld) reboot(disk *vfs.Sim) {
	_ = w.eng.Close()
	w.disk = disk
	w.openEngine()
}

// rest lets time pass while the program is down, which may be enough for a deadline.
func (w *flowWorld) rest() {
	time.Sleep(pickFrom(w.r, 0, flowTicks(w.r, 0, 10), flowTicks(w.r, 0, 40)))
}

// deploy calls meanwhile when the program has stopped.
func (w *flowWorld) deploy(meanwhile func()) {
	w.stop()
	meanwhile()
	if w.cluster != nil {
		w.cluster.HandOver()
	} else if !w.hasServer {
		kit.Check(w, w.eng.Close())
		w.openEngine()
	}
	w.rest()
	w.start()
}

// crash kills the program together with its queue. For an engine, that is after a random disk operation, while act runs.
func (w *flowWorld) crash(act func()) {
	p := w.process
	if w.cluster != nil {
		synctest.Wait()
		p.kill(w.cluster.Kill)
		w.bury()
		w.start()
		return
	}

	disk := w.disk
	r := random(w.r.Uint64(), 0)
	var image *vfs.Sim
	takeImage := func() { image = imageAfterCrash(disk, r) }
	opsLeft := between(r, 1, 30)
	disk.OnOp(func(vfs.Op) {
		if opsLeft--; opsLeft == 0 {
			p.kill(takeImage)
		}
	})
	for n := 0; n < 5 && p.ctx.Err() == nil; n++ {
		act()
	}
	p.kill(takeImage)
	<-p.isGone
	p.disconnect()
	w.bury()
	w.reboot(image)
	w.rest()
	w.start()
}

// crashKeeper hits the server or the elected keeper, while the handlers go on.
func (w *flowWorld) crashKeeper() {
	synctest.Wait()
	w.judge((*flowOracle).addFault)
	if w.cluster != nil {
		w.cluster.KillKeeper()
		w.cluster.Start()
	} else {
		w.process.hasLostServer = true
		w.process.disconnect()
		w.reboot(imageAfterCrash(w.disk, w.r))
		w.serve(w.process)
	}
	w.judge((*flowOracle).addFault)
}

// killWorker leaves the server running.
func (w *flowWorld) killWorker() {
	w.process.kill(w.process.disconnect)
	w.bury()
	w.start()
}

// takeBackup keeps a backup only if nothing has happened during it, since the oracle has to know its moment.
func (w *flowWorld) takeBackup() {
	synctest.Wait()
	b := &flowBackup{}
	w.judge(func(o *flowOracle) { b.at = o.tick() })
	b.dir = fmt.Sprint("/backup-", b.at)
	kit.Must(w.eng.BackupWith(w.Context(), b.dir, stream.BackupOptions{Rate: -1}))(w)
	b.disk = w.disk.Crash()
	synctest.Wait()
	w.judge(func(o *flowOracle) {
		if o.clock == b.at {
			w.backup = b
		}
	})
}

// restore runs the program on the last backup. Restore cannot write to a simulated disk, so the backup itself is opened.
func (w *flowWorld) restore() {
	w.process.kill(w.process.disconnect)
	w.bury()
	w.judge(func(o *flowOracle) { o.restore(w.backup.at) })
	w.dir = w.backup.dir
	w.reboot(w.backup.disk.Crash())
	time.Sleep(flowTick)
	w.start()
}

// move calls meanwhile when the program has stopped.
func (w *flowWorld) move(meanwhile func()) {
	w.stop()
	meanwhile()
	w.cluster = backendtest.NewCluster(w.T, backendtest.Elected, &stream.Options{Logger: flowLogger})
	kit.Must(cluster.Move(w.Context(), w.eng, w.cluster.Start(), cluster.MoveOptions{Switch: true, FullQueues: true}))(w)
	kit.Check(w, w.eng.Close())
	w.eng = nil
	w.judge(func(o *flowOracle) { o.isMoved = true })
	w.start()
}

func (w *flowWorld) shutDown() {
	if w.process != nil {
		_ = w.process.close()
	}
	if w.eng != nil {
		_ = w.eng.Close()
	}
	w.leftovers.Wait()
}
