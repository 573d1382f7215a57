package crash

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// The promised times until a standby is the writer.
const (
	handoverTime = 3 * time.Second
	takeoverTime = remoteLease + 5*time.Second
)

var supersededDir = path.Join(engineDir, datadir.Superseded)

// firstWriter opens an instance, and confirms the note 1.
func (s *site) firstWriter(r stream.Remote) *instance {
	in := s.instance(r).open()
	kit.Check(s.t, in.confirm(1))
	return in
}

// standBy starts an instance, and lets it catch up.
func (in *instance) standBy() *instance {
	in.t.Helper()
	in.start()
	in.keepsWaiting(remoteLease)
	return in
}

func (in *instance) keepsWaiting(d time.Duration) {
	in.t.Helper()
	time.Sleep(d)
	if in.hasReturned() {
		in.t.Fatalf("the standby has stopped waiting, with the error %v", in.err)
	}
}

// Each deploy of higher rank has all data within three seconds of its start, whenever that is. (R2, R5)
func TestRemoteHandsOverByRank(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		want := []int64{1}
		for rank := int64(2); rank < 8; rank++ {
			time.Sleep(time.Duration(rank) * 370 * time.Millisecond)
			kit.Check(t, writer.write(rank))
			want = append(want, rank)
			next := s.instance(stream.Remote{Rank: rank})
			next.options.LockTimeout = 0
			next.view.Inject(memstore.Latency(20 * time.Millisecond))
			next.start().opensWithin(handoverTime)

			kit.Eq(t, "handed over", writer.awaitTakeover(time.Second), true)
			kit.ErrorOf(t, "a write after the handover", writer.write(99), stream.ErrClosed)
			kit.Eq(t, "R5: notes", next.notes(), want)
			writer = next
		}
	})
}

// Standbys of equal or lower rank leave the writer alone. When it closes, exactly one takes over. (R2)
func TestRemoteEqualRanksDoNotTakeTurns(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{Rank: 2})
		lower := s.instance(stream.Remote{Rank: 1}).standBy()
		one, other := s.instance(stream.Remote{Rank: 2}).standBy(), s.instance(stream.Remote{Rank: 2}).standBy()
		lower.kill()
		writer.close()
		time.Sleep(handoverTime)
		if other.hasOpened() {
			one, other = other, one
		}
		kit.Check(t, one.opensWithin(1).confirm(2))
		other.keepsWaiting(3 * remoteLease)
		kit.Eq(t, "events after a plain Close", len(writer.takenOver), 0)
	})
}

// Of three ranks the highest ends as the writer, and a standby of the old rank never gets in between. (R2)
func TestRemoteHighestRankWins(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second, 2 * time.Second, 3 * time.Second} {
		withSite(t, func(t *testing.T, s *site) {
			s.firstWriter(stream.Remote{Rank: 1})
			old := s.instance(stream.Remote{Rank: 1}).standBy()
			for _, rank := range []int64{2, 3} {
				in := s.instance(stream.Remote{Rank: rank})
				in.view.Inject(memstore.Latency(400 * time.Millisecond)) // the old standby is faster
				in.start()
				time.Sleep(delay)
			}
			old.keepsWaiting(2 * remoteLease)
			for _, in := range s.instances {
				kit.Eq(t, "holds the lease", in.holdsLease(), in.options.Remote.Rank == 3)
			}
		})
	}
}

// If the standby that has asked dies, another takes the released copy after a third of the lease. (R5)
func TestRemoteOutlivesTheStandbyThatAsked(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		standby := s.instance(stream.Remote{}).standBy()
		time.Sleep(time.Second / 2)
		asking := s.instance(stream.Remote{Rank: 1}).start()
		asking.keepsWaiting(time.Millisecond)
		asking.kill()
		kit.Check(t, standby.opensWithin(remoteLease/2).confirm(2))
		kit.Eq(t, "handed over", writer.awaitTakeover(time.Second), true)
		time.Sleep(remoteLease)
		kit.Eq(t, "the request has ended with its term", standby.holdsLease(), true)
	})
}

// A request to hand over that does not reach the store is made again.
func TestRemoteAsksAgain(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		s.firstWriter(stream.Remote{})
		next := s.instance(stream.Remote{Rank: 1})
		next.view.Inject(onCreates("handovers/", memstore.Fault{Err: memstore.ErrInjected}))
		next.standBy().view.Inject(nil)
		next.opensWithin(2 * handoverTime)
	})
}

// onCreates is a rule for the creates of names with a prefix.
func onCreates(prefix string, fault memstore.Fault) func(memstore.Request) memstore.Fault {
	return func(r memstore.Request) memstore.Fault {
		if r.Op == memstore.Create && strings.HasPrefix(r.Name, prefix) {
			return fault
		}
		return memstore.Fault{}
	}
}

// A standby gives up after LockTimeout or with its context, and its directory can try again. A silent writer is replaced
// whatever the LockTimeout.
func TestRemoteStandbyGivesUp(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		disk := vfs.NewSim(1)
		withTimeout := func(d time.Duration) *instance {
			in := s.instanceOn(disk, stream.Remote{})
			in.options.LockTimeout = d
			return in
		}
		kit.ErrorOf(t, "no LockTimeout", withTimeout(0).start().result(remoteLease/2), stream.ErrLocked)
		kit.ErrorOf(t, "LockTimeout", withTimeout(remoteLease+time.Second).standBy().result(2*time.Second), stream.ErrLocked)

		cancelled := withTimeout(standByForever).standBy()
		cancelled.cancel()
		kit.ErrorOf(t, "cancelled", cancelled.result(time.Millisecond), context.Canceled)

		cutOff := withTimeout(2 * remoteLease).standBy()
		cutOff.view.SetDown(true)
		kit.ErrorOf(t, "cut off", cutOff.result(2*remoteLease), memstore.ErrDown)
		kit.Eq(t, "lines about the outage", strings.Count(cutOff.log.String(), "cannot use the object store"), 1)

		kit.Check(t, writer.confirm(2))
		writer.kill()
		last := withTimeout(0).start()
		last.keepsWaiting(remoteLease - time.Second)
		kit.Eq(t, "R5: notes", last.opensWithin(5*time.Second).notes(), []int64{1, 2})
	})
}

// The loss of the machine costs no more than the last interval, and a standby takes over after the lease. (R5)
func TestRemoteMachineLost(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		standby := s.instance(stream.Remote{})
		standby.options.WallClock = func() time.Time { return time.Now().Add(-1000 * time.Hour) } // it decides nothing
		standby.standBy()
		kit.Check(t, writer.write(2))
		time.Sleep(time.Second + time.Millisecond)
		writer.kill()
		kit.Check(t, standby.opensWithin(takeoverTime).confirm(3))
		kit.Eq(t, "notes", s.storedNotes(), []int64{1, 2, 3})
	})
}

// However and whenever an outage of the store ends, the writer stays the writer, and catches up.
func TestRemoteOutageDeposesNoWriter(t *testing.T) {
	fails, hangs := memstore.Fault{Err: memstore.ErrInjected}, memstore.Fault{Delay: time.Hour}
	for name, rule := range map[string]func(memstore.Request) memstore.Fault{
		"requests fail": func(memstore.Request) memstore.Fault { return fails },
		"requests hang": func(memstore.Request) memstore.Fault { return hangs },
		"writes fail":   onCreates("", fails),
		"writes hang":   onCreates("", hangs),
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				writer := s.firstWriter(stream.Remote{})
				standby := s.instance(stream.Remote{}).standBy()
				for outage := 17 * time.Second; outage < 5*time.Minute; outage += outage / 2 {
					writer.view.Inject(rule)
					standby.view.Inject(rule)
					kit.Check(t, writer.write(2))
					time.Sleep(outage)
					if m := writer.eng.Metrics().Remote; m.Err == nil || m.Lag < outage {
						t.Fatalf("after an outage of %v: %+v", outage, m)
					}
					standby.view.Inject(nil)
					time.Sleep(time.Second)
					writer.view.Inject(nil)
					standby.keepsWaiting(2 * remoteLease)
					if m := writer.eng.Metrics().Remote; m.Err != nil || m.Lag > time.Second {
						t.Fatalf("a minute after an outage of %v: %+v", outage, m)
					}
				}
			})
		})
	}
}

// An outage that reaches the standby later than the writer also restarts the standby's wait.
func TestRemoteOutageRestartsTheWait(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		standby := s.instance(stream.Remote{}).standBy()
		for _, step := range []struct {
			*instance
			isDown bool
		}{{writer, true}, {standby, true}, {standby, false}, {writer, false}} {
			step.view.SetDown(step.isDown)
			standby.keepsWaiting(remoteLease * 3 / 5)
		}
	})
}

// A claim counts only once a listing has shown that it is not void. (R2)
func TestRemoteClaimNeedsItsCheck(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		standby := s.instance(stream.Remote{}).standBy()
		standby.view.Inject(func(r memstore.Request) (fault memstore.Fault) {
			if r.Name == "bases/" {
				fault.Err = memstore.ErrInjected
			}
			return fault
		})
		writer.close()
		standby.keepsWaiting(3 * remoteLease)
		standby.view.Inject(nil)
		kit.Eq(t, "R5: notes", standby.opensWithin(takeoverTime).notes(), []int64{1})
	})
}

// A writer that alone is cut off goes on, and closes once it reaches the store. Its later writes end in superseded/, and
// stay there through the next takeover. (R4, R7)
func TestRemoteWriterCutOff(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{})
		for round := range int64(2) {
			before := writer.notes()
			writer.view.SetDown(true)
			successor := s.instance(stream.Remote{}).start().opensWithin(takeoverTime)
			kit.Eq(t, "R2: the former writer holds the lease", writer.holdsLease(), false)
			kit.Check(t, errors.Join(writer.write(10+round), successor.confirm(20+round)))

			writer.view.SetDown(false)
			kit.ErrorOf(t, "R5: WaitRemote", writer.waitRemote(), stream.ErrClosed)
			kit.Eq(t, "handed over", writer.awaitTakeover(time.Second), false)
			successor.close()

			writer = s.instanceOn(writer.kill(), stream.Remote{}).open()
			kit.Eq(t, "notes", writer.notes(), append(before, 20+round))
			kit.Eq(t, "R7: superseded", notesIn(t, writer.disk, supersededDir), append(before, 10+round))
			earlier, _ := writer.disk.List(path.Join(supersededDir, "earlier/1", datadir.Topics))
			kit.Eq(t, "R7: the first round's records are kept", len(earlier) > 0, round == 1)
		}
	})
}

// A writer yields to an instance whose objects it cannot read, because that has a newer key. (R4)
func TestRemoteYieldsToANewerKey(t *testing.T) {
	for _, isAsked := range []bool{true, false} {
		t.Run(fmt.Sprint("asked ", isAsked), func(t *testing.T) {
			withSite(t, func(t *testing.T, s *site) {
				writer, next := s.instance(stream.Remote{}), s.instance(stream.Remote{})
				writer.options.Remote.Store = encrypted(t, writer.view, 1)
				next.options.Remote.Store = encrypted(t, next.view, 2, 1)
				kit.Check(t, writer.open().confirm(1))
				if isAsked {
					next.options.Remote.Rank = 1
				}
				writer.view.SetDown(!isAsked)
				next.start().opensWithin(takeoverTime)
				writer.view.SetDown(false)
				kit.Eq(t, "handed over", writer.awaitTakeover(remoteLease), isAsked)
			})
		})
	}
}

// failUnder makes all changes to the files with this part in their path fail.
func failUnder(disk *vfs.Sim, part string) {
	disk.Inject(func(op vfs.Op) error {
		if strings.Contains(op.Name, part) && op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow {
			return syscall.EIO
		}
		return nil
	})
}

// While a partition or the metadata store has failed, the copy stands still and says why. With Sync a standby takes over,
// and the writer closes. Without, the writer stays, and goes on after the repair. (R1, R4)
func TestRemoteWriterWithAFailedDisk(t *testing.T) {
	for _, part := range []string{"/notes-0", "/" + datadir.Meta} {
		for _, isSync := range []bool{false, true} {
			t.Run(fmt.Sprint(part[1:], " sync ", isSync), func(t *testing.T) {
				withSite(t, func(t *testing.T, s *site) {
					writer := s.firstWriter(stream.Remote{Sync: isSync})
					producer := kit.Must(writer.eng.NewProducer(writer.ctx, stream.ProducerConfig{}))(t)
					standby := s.instance(stream.Remote{Sync: isSync}).standBy()
					failUnder(writer.disk, part)
					go producer.ProduceSync(writer.ctx, &stream.Record{Topic: "notes", Value: []byte("2")})
					time.Sleep(5 * time.Second)
					if writer.eng.Metrics().Remote.Err == nil {
						t.Fatal("the metrics show no error")
					}
					if isSync {
						requireNotes(t, "the standby", standby.opensWithin(takeoverTime).notes(), []int64{1})
						kit.Eq(t, "handed over", writer.awaitTakeover(2*remoteLease), false)
						return
					}
					standby.keepsWaiting(2 * remoteLease)
					writer.disk.Inject(nil)
					standby.keepsWaiting(2 * remoteLease)
					kit.Check(t, writer.confirm(3))
					kit.Check(t, writer.eng.Metrics().Remote.Err)
					want := writer.notes()
					writer.kill()
					kit.Eq(t, "R5: notes", standby.opensWithin(takeoverTime).notes(), want)
				})
			})
		}
	}
}

// A capture that hangs on the disk shows in the metrics until it goes on. With Sync a standby takes over.
func TestRemoteWriterWithAStuckDisk(t *testing.T) {
	for _, isSync := range []bool{false, true} {
		withSite(t, func(t *testing.T, s *site) {
			writer := s.instance(stream.Remote{Sync: isSync})
			writer.options.CleanInterval = time.Hour // the cleaner's wait for the log would stop virtual time
			disk := &stallingFS{FS: writer.disk}
			hidden.Of(&writer.options).FS = disk
			kit.Check(t, writer.open().confirm(1))
			standby := s.instance(stream.Remote{Sync: isSync}).standBy()

			disk.nextStall.Store(int64(3 * remoteLease))
			go writer.write(2)
			time.Sleep(remoteLease + takeoverTime)
			kit.ErrorOf(t, "the error in the metrics", writer.eng.Metrics().Remote.Err, stream.ErrStorage)
			kit.Eq(t, "the standby has taken over", standby.hasOpened(), isSync)
			time.Sleep(remoteLease)
			kit.Check(t, writer.eng.Metrics().Remote.Err)
		})
	}
}

// stallingFS delays the next OpenRead of a segment.
type stallingFS struct {
	vfs.FS
	nextStall atomic.Int64
}

func (f *stallingFS) OpenRead(name string) (vfs.File, error) {
	if strings.Contains(name, datadir.Topics) {
		time.Sleep(time.Duration(f.nextStall.Swap(0)))
	}
	return f.FS.OpenRead(name)
}

// A standby whose disk fails after its claim sends no heartbeats, so the next one takes over and has everything. (R5, R6)
func TestRemoteStandbyFailsAfterItsClaim(t *testing.T) {
	withSite(t, func(t *testing.T, s *site) {
		writer := s.firstWriter(stream.Remote{Sync: true})
		standby := s.instance(stream.Remote{Sync: true}).standBy()
		s.store.OnChange(func(c memstore.Change) {
			if c.By == standby.view && createdIncrement(c) > 0 {
				failUnder(standby.disk, "/")
			}
		})
		writer.close()
		kit.ErrorOf(t, "Open", standby.result(handoverTime), syscall.EIO)
		next := s.instanceOn(standby.disk.Crash(), stream.Remote{Sync: true}).start()
		kit.Eq(t, "R5: notes", next.opensWithin(takeoverTime).notes(), []int64{1})
	})
}
