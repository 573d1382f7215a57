package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// Under a load of all features and with a store that fails, each increment restores to a state that a kill could have left.
// It has all that WaitRemote has confirmed, and nothing that a power cut takes from the writer. (R1, R3, R5)
func TestRemoteRestoresEveryIncrement(t *testing.T) {
	first := kit.Seed(t)
	for i := range uint64(kit.Rounds(1, 4)) {
		t.Run(fmt.Sprint("seed ", first+i), func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) { newRemoteHistory(s, first+i).run() })
		})
	}
}

// remoteTick divides all waits of a remoteHistory. Virtual time lets only what is due at the same instant run concurrently.
const remoteTick = 10 * time.Millisecond

// untilTick rounds a wait up, so that it ends at a tick.
func untilTick(d time.Duration) time.Duration {
	return time.Until(time.Now().Add(d + remoteTick).Truncate(remoteTick))
}

// A remoteHistory runs a remoteLoad on one writer after the other.
type remoteHistory struct {
	*site
	r                             *rand.Rand
	isEncrypted, isSync, hasLinks bool
	load                          remoteLoad
	writer                        *instance
	restored                      remoteSteps // from the last increment that was checked

	mu struct {
		sync.Mutex
		disk      *vfs.Sim // nil while no engine is open
		confirmed remoteSteps
		newest    int
		unchecked []*storedState
	}
}

// storedState is the moment after the creation of an increment.
type storedState struct {
	number    int
	store     *memstore.Store
	disk      *vfs.Sim    // the writer's, after a power cut; it may be nil
	confirmed remoteSteps // before the next increment
}

func newRemoteHistory(s *site, seed uint64) *remoteHistory {
	r := random(seed, 0)
	h := &remoteHistory{site: s, r: r, isEncrypted: chance(r, 0.3), hasLinks: chance(r, 0.6)}
	h.load.largeBytes = 200
	if kit.Long() && seed%4 == 0 {
		h.load.largeBytes = 300 << 10
	}
	h.isSync = kit.Long() && seed%4 == 1
	return h
}

func (h *remoteHistory) run() {
	h.store.OnChange(h.noteIncrement)
	h.open(newDisk(h.r.Uint64()))
	h.load.createTopics(h.t)
	h.load.openClients(h.t)
	for worker := range remoteWorkers {
		kit.Check(h.t, h.load.step(worker))
	}
	h.confirm()

	for range kit.Size(2, 4) {
		h.work()
		h.confirm()
		h.checkIncrements()
		h.replaceWriter()
		h.skipDay()
		h.load.openClients(h.t)
	}
	h.writer.close()
	h.checkIncrements()
	verifyStore(h.t, h.sealed(h.store))
	h.t.Logf("%d increments, steps %v, %+v", h.mu.newest, h.restored, h.store.Counts())
}

func (h *remoteHistory) sealed(store remote.Store) remote.Store {
	if h.isEncrypted {
		return encrypted(h.t, store, 1)
	}
	return store
}

func (h *remoteHistory) open(disk *vfs.Sim) {
	disk.Inject(func(op vfs.Op) error {
		runtime.Gosched() // so that workers overlap a capture on one core too
		if h.hasLinks {
			return nil
		}
		return refuseLinks(op)
	})
	in := h.instanceOn(disk, stream.Remote{Interval: 2 * remoteTick, Sync: h.isSync})
	in.options.AutoCreate = nil
	in.options.CleanInterval = 10 * remoteTick
	in.options.Remote.Store = h.sealed(in.view)
	flaky := memstore.Flaky(h.r.Uint64(), 0.2, remoteTick/5)
	in.view.Inject(func(r memstore.Request) memstore.Fault {
		fault := flaky(r)
		fault.ResponseDelay = untilTick(fault.Delay+fault.ResponseDelay) - fault.Delay
		return fault
	})
	h.writer = in.open()
	h.setDisk(disk)

	ctx, cancel := context.WithTimeout(in.ctx, remotePatience)
	h.t.Cleanup(cancel)
	h.load.ctx = ctx
	h.load.eng = in.eng
}

func (h *remoteHistory) setDisk(disk *vfs.Sim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.disk = disk
}

// replaceWriter ends the writer in some way, and opens its directory or an empty one.
func (h *remoteHistory) replaceWriter() {
	if strings.Contains(h.writer.log.String(), "cannot read the engine's changes") {
		h.t.Error("a healthy engine has reported that it cannot be captured")
	}
	if chance(h.r, 0.4) {
		h.writer.close()
	}
	disk := h.writer.kill()
	h.setDisk(nil)
	switch h.r.IntN(4) {
	case 0:
		disk = disk.Cut(vfs.Cut{Seed: h.r.Uint64(), Keep: keepRandom})
	case 1, 2:
		disk = newDisk(h.r.Uint64())
	}
	h.open(disk)
}

// work runs all workers for a while, with backups and confirmations beside them.
func (h *remoteHistory) work() {
	end := time.Now().Add(kit.Size[time.Duration](16, 30) * remoteTick)
	if h.isSync { // most steps wait for several increments
		end = end.Add(20 * remoteTick)
	}
	var running sync.WaitGroup
	repeat := func(maxTicks int, step func() error) {
		r := random(h.r.Uint64(), 0)
		running.Go(func() {
			for time.Now().Before(end) && !h.t.Failed() {
				time.Sleep(untilTick(time.Duration(r.IntN(maxTicks)) * remoteTick))
				if err := step(); err != nil {
					h.t.Error(err)
				}
			}
		})
	}
	for worker := range remoteWorkers {
		repeat(2, func() error { return h.load.step(worker) })
	}
	repeat(5, h.tryConfirm)
	before := h.load.acknowledged()
	repeat(30, func() error {
		// Without hard links, retention would wait for a backup that sleeps, and that would stop virtual time.
		_, err := h.writer.eng.BackupWith(h.load.ctx, "/backup", stream.BackupOptions{Rate: -1})
		return err
	})
	running.Wait()
	if h.t.Failed() {
		h.t.FailNow()
	}
	checkRemoteLoad(h.t, h.writer.disk, "/backup", before)
}

func (h *remoteHistory) confirm() { kit.Check(h.t, h.tryConfirm()) }

// tryConfirm requires the steps so far of the increment that is the newest when WaitRemote returns, and of all later ones.
func (h *remoteHistory) tryConfirm() error {
	steps := h.load.acknowledged()
	if err := h.writer.waitRemote(); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.confirmed = steps
	if n := len(h.mu.unchecked); n > 0 {
		h.mu.unchecked[n-1].confirmed = steps
	}
	return nil
}

func (h *remoteHistory) noteIncrement(c memstore.Change) {
	h.mu.Lock()
	defer h.mu.Unlock()
	number := createdIncrement(c)
	if number <= h.mu.newest { // a late request may bring back one that was collected
		return
	}
	h.mu.newest = number
	state := &storedState{number: number, store: h.store.Clone(), confirmed: h.mu.confirmed}
	if h.mu.disk != nil {
		state.disk = h.mu.disk.Cut(vfs.Cut{})
	}
	h.mu.unchecked = append(h.mu.unchecked, state)
}

func (h *remoteHistory) checkIncrements() {
	h.mu.Lock()
	states := h.mu.unchecked
	h.mu.unchecked = nil
	h.mu.Unlock()
	for _, state := range states {
		h.check(state)
	}
}

func (h *remoteHistory) check(state *storedState) {
	t := h.t
	defer func() {
		if t.Failed() {
			t.Fatalf("R1: increment %d fails its check", state.number)
		}
	}()
	disk := restoreNewest(t, h.sealed(state.store))
	if state.confirmed == (remoteSteps{}) { // the model begins after the first step of each worker
		notesIn(t, disk, engineDir)
		return
	}
	have := checkRemoteLoad(t, disk, engineDir, state.confirmed)
	for worker := range have {
		if have[worker] < h.restored[worker] && worker != topicWorker { // its steps do not show while its topic is deleted
			t.Fatalf("R1: steps %v follow %v", have, h.restored)
		}
	}
	h.restored = have
	if state.disk != nil {
		checkNotBehind(t, state.disk, have)
	}
}

// checkNotBehind checks that a directory has the steps of its copy, also those whose workers do not wait for a sync.
func checkNotBehind(t *testing.T, disk *vfs.Sim, copied remoteSteps) {
	c := backupCheck{t, kit.Must(stream.Open(engineDir, internals.OnFS(disk, stream.Options{})))(t)}
	defer func() { kit.Check(t, c.eng.Close()) }()
	for topic, least := range map[string]int64{
		"second": copied[chainWorker], "left": copied[txnWorker], "done": copied[jobWorker],
		"bulk": copied[bulkWorker] * bulkRecords, "results": copied[taskWorker],
	} {
		if last := c.last(topic); last < least {
			t.Fatalf("R1: the directory is behind its copy: %s ends with %d, not %d", topic, last, least)
		}
	}
}
