package state_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// startLedgerOn runs a ledger whose cache is on a simulated disk.
func (r *rig) startLedgerOn(disk *vfs.Sim) *instance {
	r.config.Dir = "/cache"
	return r.start(func(p *state.Processor) { p.UseDisk(disk) })
}

// bookOn is book on a simulated disk.
func (r *rig) bookOn(disk *vfs.Sim, keys ...string) {
	ledger := r.startLedgerOn(disk)
	defer ledger.stop()
	for _, key := range keys {
		ledger.mustUpdate(func(tx *state.Tx) { sums.Put(tx, key, 1) })
	}
}

// digestOn reads all of a closed cache, and checks it against its mark.
func (r *rig) digestOn(disk *vfs.Sim, dir string) (digest form.Digest) {
	c := kit.Must(cache.Open(disk.Crash(), dir, 0))(r)
	defer c.Close()
	kit.Check(r, cache.Each(c, follower.StateKeys, func(p cache.Pair) bool {
		digest.Add(p.Key, p.Value)
		return true
	}))
	kit.Eq(r, "the mark of "+dir, kit.Must(follower.MarkOf(c))(r).Checkpoint.Digest, digest)
	return digest
}

// cachesOn returns the names of the caches on a disk.
func (r *rig) cachesOn(disk *vfs.Sim) string {
	var names []string
	for _, file := range kit.Must(disk.List("/cache"))(r) {
		if file.Dir {
			names = append(names, file.Name)
		}
	}
	return fmt.Sprint(names)
}

// eachFault runs a ledger on copies of a disk, where each file operation fails in turn, and demands the sums want. It starts again on
// what that run has left, and on what a kill or a power cut before that operation would have left, and then calls check.
func (r *rig) eachFault(before *vfs.Sim, want string, check func(fault string, disk *vfs.Sim)) {
	run := func(disk *vfs.Sim) {
		ledger := r.startLedgerOn(disk)
		kit.Advance(time.Second)
		ledger.wantSums(want)
		ledger.stop()
	}
	lastChange := -1
	step := kit.Size[int64](9, 1) // only -long tries every operation
	for at := int64(1); ; at += step {
		disk := before.Crash()
		left := map[string]*vfs.Sim{}
		var count atomic.Int64
		disk.Inject(func(op vfs.Op) error {
			if count.Add(1) != at {
				return nil
			}
			left[fmt.Sprint("failure ", at, " of ", op)] = disk
			if op.N != lastChange {
				lastChange = op.N
				left[fmt.Sprint("a kill at ", op)] = disk.Crash()
				left[fmt.Sprint("a power cut at ", op)] = disk.Cut(vfs.Cut{Seed: uint64(at), Keep: -1})
			}
			return errBroken
		})
		run(disk)
		if len(left) == 0 {
			return
		}
		for fault, disk := range left {
			r.Log("after", fault)
			run(disk)
			check(fault, disk)
		}
	}
}

// No fault of the disk loses the cache of a deleted topic, or keeps one without a loss.
func TestFaultsAroundThePreviousCache(t *testing.T) {
	kit.Slow(t)
	t.Run("a deletion", func(t *testing.T) {
		onEngine(t, func(r *rig) {
			disk := vfs.NewSim(1)
			r.bookOn(disk, "a", "b")
			whole := r.digestOn(disk, "/cache/p.state")
			r.deleteStateTopic()
			r.eachFault(disk, "", func(fault string, disk *vfs.Sim) {
				if got := r.cachesOn(disk); got != "[p.kept p.state]" || r.digestOn(disk, "/cache/p.kept") != whole {
					r.Errorf("the old cache is lost after %s: %s", fault, got)
				}
			})
		})
	})
	t.Run("a gap", func(t *testing.T) {
		onEngine(t, func(r *rig) {
			disk := vfs.NewSim(1)
			r.bookOn(disk, "a", "b")
			r.bookOn(disk.Crash(), "c", "d")
			r.compact()
			r.eachFault(disk, "a:1 b:1 c:1 d:1", func(fault string, disk *vfs.Sim) {
				kit.Eq(r, "the caches after "+fault, r.cachesOn(disk), "[p.state]")
			})
		})
	})
}

// A second old export does not lead back into the history of the cache.
func TestKeptAfterTwoOldExports(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		first := r.export()
		r.book("b")
		second := r.export()
		r.book("c", "d", "e")
		r.mustImport(first, force)
		r.mustImport(second, force)
		r.settleLedger()
		r.wantKept(true)
	})
}

// The cache of a deleted topic is not rebuilt for space.
func TestKeptOnAFullDisk(t *testing.T) {
	for _, free := range []int64{0, 3000} {
		t.Run(fmt.Sprint(free), func(t *testing.T) {
			onEngine(t, func(r *rig) {
				disk := vfs.NewSim(1)
				r.bookOn(disk, "a", "b")
				r.deleteStateTopic()
				disk.SetFree(free)
				in := r.startLedgerOn(disk)
				kit.Advance(time.Minute)
				disk.SetFree(-1)
				kit.Advance(time.Minute)
				in.stop()
				kit.Eq(r, "caches", r.cachesOn(disk), "[p.kept p.state]")
			})
		})
	}
}

// The cache that can mend a damaged topic outlasts a full disk.
func TestPreviousCacheOnAFullDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.bookOn(disk, "a", "b")
		r.bookOn(disk.Crash(), "c", "d")
		r.loseOldest("c")
		kit.Is(r, r.startLedgerOn(disk).wait(), stream.ErrCorrupt)
		disk.SetFree(0)
		r.startLedgerOn(disk)
		kit.Advance(time.Minute)
		kit.Eq(r, "caches", r.cachesOn(disk), "[p.previous p.state]")
	})
}

// lateClient delays the error of an offset that is out of range.
type lateClient struct{ stream.Client }
type lateConsumer struct{ stream.Consumer }

func (c lateClient) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	result, err := c.Client.NewConsumer(ctx, config)
	if err != nil || config.Group != "" {
		return result, err
	}
	return lateConsumer{result}, nil
}

func (c lateConsumer) Poll(ctx ctxType, n int) ([]stream.Record, error) {
	result, err := c.Consumer.Poll(ctx, n)
	if errors.Is(err, stream.ErrOffsetOutOfRange) {
		time.Sleep(8 * time.Second)
	}
	return result, err
}

// A standby that finds its cache stale just as it is elected does not read on with its paused consumer.
func TestStaleCacheDuringAnElection(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.bookOn(disk, "a", "b")
		ahead := disk.Crash()
		r.bookOn(ahead, "c", "d")
		r.loseOldest("c")
		owner := r.startLedgerOn(ahead)
		kit.Advance(time.Second)
		r.client = lateClient{r.client}
		r.startLedgerOn(disk)
		kit.Advance(time.Second)
		owner.stop()
		kit.Advance(time.Minute)
		kit.Eq(r, "hangs", r.log.Count("does not advance") > 0, false)
	})
}

// A cache that ends just before it is found stale, as after a failed compaction, is not taken for an empty one.
func TestStaleCacheThatHasEnded(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.bookOn(disk, "a", "b")
		whole := r.digestOn(disk, "/cache/p.state")
		r.bookOn(disk.Crash(), "c", "d")
		r.loseOldest("c")

		source := follower.NewSource(lateClient{r.client}, "p", nil, nil)
		source.IsReader = false
		dir := kit.Must(follower.OpenDirectory(r.Context(), source, "/cache", disk))(r)
		defer dir.Close()
		store := follower.NewStore(source, dir)
		defer store.Close()
		loader := follower.New(store)
		defer loader.Close()

		loaded := make(chan error)
		go func() { loaded <- loader.Load(r.Context()) }()
		kit.Advance(time.Second)
		store.Cache().Close()
		kit.Is(r, <-loaded, cache.ErrEnded)

		kit.Is(r, loader.Load(r.Context()), stream.ErrCorrupt)
		kit.Eq(r, "the previous cache", r.digestOn(disk, "/cache/p.previous"), whole)
	})
}

// Virtual time goes on while a stop waits for an Erase that is busy with a kept cache.
func TestStopDuringTheErasureOfAKeptCache(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.bookOn(disk, "a", "b")
		r.deleteStateTopic()
		in := r.startLedgerOn(disk)
		kit.Advance(time.Minute)

		var isBusy atomic.Bool
		disk.Inject(func(op vfs.Op) error {
			if strings.HasPrefix(op.Name, "cache/p.kept/") && !isBusy.Swap(true) {
				time.Sleep(time.Hour)
			}
			return nil
		})
		erased := make(chan error)
		go func() { erased <- in.Erase(r.Context(), "a") }()
		kit.Advance(time.Minute)
		kit.Eq(r, "Erase is busy", isBusy.Load(), true)
		in.stop()
		kit.Eq(r, "Erase fails", <-erased != nil, true)
		kit.Eq(r, "kept keys", r.digestOn(disk, "/cache/p.kept").Keys, 1)
	})
}

// A gap in the state topic neither disturbs a running View nor waits for it.
func TestViewOutlastsAGap(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.book("a", "b")
		file := r.export()
		r.config.Dir = r.TempDir()
		r.config.ReadOnly = true
		reader := r.start(script)
		reader.wantSums("a:1 b:1")

		runs := 0
		viewed := make(chan error)
		go func() {
			viewed <- reader.View(r.Context(), func(v *state.View) error {
				runs++
				time.Sleep(time.Hour)
				if _, isFound := sums.Get(v, "b"); !isFound {
					return errBroken
				}
				return nil
			})
		}()
		kit.Advance(time.Second)
		r.mustImport(without(file, `"b"`), replace)
		kit.Advance(time.Second)
		reader.wantSums("a:1")
		kit.Check(r, <-viewed)
		kit.Eq(r, "runs", runs, 1)
	})
}

// The copy that is made at a gap is whole on a disk without hard links, and after each fault.
func TestCopyOfTheCache(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.bookOn(disk, "a", "b")
		whole := r.digestOn(disk, "/cache/p.state")
		r.mustImport(`{"key":"c","value":1}`, state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
		check := func(fault string, disk *vfs.Sim) {
			kit.Eq(r, "the caches after "+fault, r.cachesOn(disk), "[p.kept p.state]")
			kit.Eq(r, "the copy after "+fault, r.digestOn(disk, "/cache/p.kept"), whole)
		}
		r.eachFault(disk, "c:1", check)

		disk.Inject(vfs.Failing(vfs.OpLink, "", syscall.EPERM)) // as on FAT
		in := r.startLedgerOn(disk)
		kit.Check(r, in.viewForAMinute())
		in.stop()
		check("a refused link", disk)
	})
}

// The next start finishes the purge of a kept cache.
func TestInterruptedPurgeOfAKeptCache(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk, secret := vfs.NewSim(1), rand.Text()
		hasSecret := func() bool {
			return slices.ContainsFunc(kit.Must(disk.List("/cache/p.kept"))(r), func(file vfs.Info) bool {
				opened := kit.Must(disk.Pebble().Open("/cache/p.kept/" + file.Name))(r)
				defer opened.Close()
				return strings.Contains(string(kit.Must(io.ReadAll(opened))(r)), secret[4:20])
			})
		}
		in := r.startLedgerOn(disk)
		in.mustUpdate(func(tx *state.Tx) { blobs.Put(tx, "a", []byte(secret)) })
		kit.Advance(time.Hour) // so that pebble has no compaction of its own left
		in.stop()
		r.deleteStateTopic()
		in = r.startLedgerOn(disk)
		kit.Advance(time.Minute)

		var tables atomic.Int64
		disk.Inject(func(op vfs.Op) error {
			isNewTable := op.Kind == vfs.OpCreate && strings.Contains(op.Name, "p.kept") && strings.HasSuffix(op.Name, ".sst")
			if isNewTable && tables.Add(1) == 1 { // that of the compaction
				return errBroken
			}
			return nil
		})
		kit.Is(r, in.Erase(r.Context(), "a"), cache.ErrEnded)
		in.stop()
		kit.Eq(r, "the value is in a file", hasSecret(), true)
		r.startLedgerOn(disk)
		kit.Advance(time.Minute)
		kit.Eq(r, "the value is in a file", hasSecret(), false)
	})
}

// A disk on which the copy cannot be made, or cannot share open files, stops no load and loses no cache.
func TestCopyOnUnusualDisks(t *testing.T) {
	for name, prepare := range map[string]func(*vfs.Sim){
		"Windows":      func(disk *vfs.Sim) { disk.UseWindowsRules() },
		"no directory": func(disk *vfs.Sim) { disk.Inject(vfs.Failing(vfs.OpMkdir, "copying", errBroken)) },
		"a quota":      func(disk *vfs.Sim) { disk.Inject(vfs.Failing(vfs.OpCreate, "copying", vfs.ErrNoSpace)) },
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				disk := vfs.NewSim(1)
				prepare(disk)
				r.bookOn(disk, "a", "b")
				r.bookOn(disk.Crash(), "c", "d")
				r.compact()
				in := r.startLedgerOn(disk)
				kit.Check(r, in.viewForAMinute())
				in.stop()
				kit.Eq(r, "the caches after a gap", r.cachesOn(disk), "[p.state]")

				r.mustImport(`{"key":"e","value":1}`, state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
				in = r.startLedgerOn(disk)
				kit.Check(r, in.Erase(r.Context(), "a"))
				in.stop()
				kit.Eq(r, "kept keys", r.digestOn(disk, "/cache/p.kept").Keys, 3)
			})
		})
	}
}
