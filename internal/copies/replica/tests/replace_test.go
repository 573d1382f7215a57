package replica_test

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

const bulk = 3 << 20

// leftBehind returns a former writer whose copy has gone on. Its successor has added the value b, and a data object.
func leftBehind(t *testing.T, store *memstore.Store, isKilled bool) *machine {
	m := newMachine(t, store).open().write("a").fill("large", bulk).ship()
	if isKilled {
		m.write("unsent").produce(stream.Record{Topic: "large", Value: []byte("unsent")})
		m.kill()
	} else {
		m.close()
	}
	// After an upload the next waits for its interval. Otherwise it could take a part of the records, and leave too few for an object.
	newMachine(t, store).open().write("b").ship().fill("later", 1100<<10).close()
	return m
}

// A former writer keeps its directory as it is if it cannot get the newer state. (R7)
func TestOldDataStaysUntilTheNewIsWhole(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(m *machine, store *memstore.Store, last string)
		kind error
	}{
		"damage": {func(_ *machine, s *memstore.Store, last string) { s.Damage(last, memstore.FlipBit) }, stream.ErrCorrupt},
		"space":  {func(m *machine, _ *memstore.Store, _ string) { m.disk.ReportFree(1 << 10) }, stream.ErrDiskFull},
		"rights": {func(m *machine, s *memstore.Store, last string) {
			view := s.View()
			view.Inject(refuse(memstore.Get, last))
			m.use(view)
		}, fs.ErrPermission},
	} {
		for _, isKilled := range []bool{false, true} {
			runWithStore(t, name, func(t *testing.T, store *memstore.Store) {
				m := leftBehind(t, store, isKilled)
				data := store.Objects("data/")
				c.harm(m, store, data[len(data)-1].Name)
				m.options.MinFree = 8 << 20
				m.wantRefusal(store, c.kind, "")
			})
		}
	}
}

// A former writer fetches only what its successor has added. (R8)
func TestFormerWriterFetchesTheDifference(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		withStore(t, func(t *testing.T, store *memstore.Store) {
			m := leftBehind(t, store, isKilled)
			before := store.Counts().BytesOut
			kit.Eq(t, "records", m.open().read(events), "a b")
			atMost(t, "bytes fetched", store.Counts().BytesOut-before, 1200<<10)
			kit.Check(t, m.Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
			kit.Eq(t, "it has set data aside", m.files(dataDir+"/superseded") != nil, isKilled)

			m.write("c").close()
			kit.Eq(t, "records in the copy", restored(t, store, newest), "a b c")
		})
	}
}

// The download changes no file that a backup shares. (R7)
func TestDownloadSparesLinkedFiles(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := leftBehind(t, store, false)
		kit.Check(t, datadir.MkdirAll(m.disk, "/backup"))
		kit.Check(t, vfs.Link(m.disk, dataDir+"/topics/events-0/00000000000000000000.log", "/backup/segment"))
		before := m.files("/backup")
		kit.Eq(t, "records", m.open().read(events), "a b")
		kit.Eq(t, "the backup", m.files("/backup"), before)
	})
}

// text returns the contents of the segments in a directory.
func (m *machine) text(dir string) (text string) {
	for _, info := range kit.Must(m.disk.List(dir))(m.t) {
		text += kit.Must(datadir.ReadText(m.disk, dir+"/"+info.Name))(m.t)
	}
	return text
}

// On a disk that is 55 % full, a killed writer rejoins, and keeps the records that only it had. That holds after a power cut at any
// moment too. (R6, R7)
func TestRejoinOnAHalfFullDisk(t *testing.T) {
	kit.Slow(t)
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := leftBehind(t, store, true)
		m.options.MinFree = 64 << 10
		m.disk.SetFree(0)
		_, used, _ := m.disk.Free("/")
		m.disk.SetFree(used * 45 / 55)
		t.Log(used, "bytes are used")

		var images []*vfs.Sim
		random := kit.Rand(t)
		first := m.disk
		first.OnOp(func(op vfs.Op) {
			if op.Kind != vfs.OpRead && random.IntN(kit.OneIn(20, 2)) == 0 {
				images = append(images, first.Cut(vfs.Cut{Seed: random.Uint64(), Keep: -1}))
			}
		})
		m.options.Remote.Progress = func(p stream.BackupProgress) {
			if p.Done == p.Total {
				first.OnOp(nil)
			}
		}
		check := func() {
			kit.Eq(t, "records", m.open().read(events), "a b")
			kit.Check(t, m.Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
			for _, partition := range []string{"events-0", "large-0"} {
				text := m.text(dataDir + "/superseded/topics/" + partition)
				kit.Eq(t, "it has the unsent record of "+partition+", and little else", strings.Contains(text, "unsent") && len(text) < 200, true)
			}
			m.kill()
		}
		m.options.Remote.Store = store.Clone()
		check()
		for _, m.disk = range images {
			m.options.Remote.Store = store.Clone()
			check()
		}
	})
}

// Segments that the copy has had, and has deleted since, do not count as records that only the directory has. (R7)
func TestRejoinAfterTheLogHasTurnedOver(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open()
		kit.Check(t, m.Admin().CreateTopic(ctx, "large", stream.TopicConfig{SegmentBytes: 256 << 10}))
		m.fill("large", bulk)
		time.Sleep(2 * time.Hour)
		m.ship().write("unsent").kill()
		next := newMachine(t, store).open()
		kit.Check(t, next.Admin().DeleteTopic(ctx, "large"))
		next.fill("later", bulk).close()

		m.options.MinFree = 64 << 10
		m.disk.SetFree(bulk * 45 / 55)
		kit.Contains(t, m.open().text(dataDir+"/superseded/topics/events-0"), "unsent")
	})
}

// Damage among the bytes that the copy has does not hide the unsent records behind it. (R7)
func TestTailBehindDamage(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := leftBehind(t, store, true)
		kit.Check(t, m.disk.FlipBit(dataDir+"/topics/events-0/00000000000000000000.log", 16)) // the first batch's magic
		m.options.MinFree = 64 << 10
		m.disk.SetFree(bulk)
		kit.Contains(t, m.open().text(dataDir+"/superseded/topics/events-0"), "unsent")
	})
}

// A difference that does not fit into memory is fetched once too, also across an outage. (R8)
func TestLargeDifferenceIsFetchedOnce(t *testing.T) {
	kit.LongOnly(t, "copies 100 MiB")
	withStore(t, func(t *testing.T, store *memstore.Store) {
		const size = 100 << 20
		view := store.View()
		m := newMachine(t, view).open().write("a").close()
		newMachine(t, store).open().fill("large", size).close()
		m.options.LockTimeout = day
		data, began := store.Objects("data/"), time.Now()
		view.Inject(func(r memstore.Request) (fault memstore.Fault) {
			if r.Name == data[len(data)-2].Name && time.Since(began) < 5*time.Minute {
				fault.Err = memstore.ErrDown
			}
			return fault
		})
		before := store.Counts().BytesOut
		kit.Check(t, m.open().Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
		atMost(t, "bytes fetched", store.Counts().BytesOut-before, size*15/10)
		kit.Eq(t, "spooled files", m.files(dataDir+"/remote.links"), nil)
	})
}

// A standby that restarts fetches only what it lacks, and trusts no byte that it has not checked. (R6, R8)
func TestRestartedStandbyKeepsItsFiles(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).withRemote(stream.Remote{}).open().write("a").fill("large", bulk).fill("gone", 1).ship()
		standby := newService(t, store, stream.Remote{}).start()
		time.Sleep(time.Minute)
		standby.crash()
		kit.Check(t, standby.disk.FlipBit(dataDir+"/topics/events-0/00000000000000000000.log", 62))
		kit.Check(t, m.Admin().DeleteTopic(ctx, "gone"))
		m.write("b").fill("large", 64<<10).close()

		before := store.Counts().BytesOut
		next := standby.start().readyWithin(time.Second)
		atMost(t, "bytes fetched", store.Counts().BytesOut-before, 200<<10)
		kit.Eq(t, "records", next.read(events), "a b")
		kit.Check(t, next.Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
		_, err := standby.disk.Stat(dataDir + "/topics/gone-0")
		kit.Is(t, err, fs.ErrNotExist)
	})
}

// Bytes whose sync has failed are not taken for stored by the next restore. (R6)
func TestResumeAfterAFailedSync(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).open().fill(events, 64<<10).close()
		m := newMachine(t, nil)
		m.disk.Inject(vfs.Failing(vfs.OpSync, ".log", errors.New("disk error")))
		kit.Says(t, m.restore(store, newest), stream.ErrStorage, "disk error")
		m.disk = m.disk.Crash()
		kit.Check(t, m.restore(store, newest))
		m.disk = m.disk.Cut(vfs.Cut{})
		kit.Check(t, m.open().Verify(ctx, func(damage *stream.CorruptError) { t.Error(damage) }))
	})
}

// textsAside returns the contents of the segments of the topic events under superseded/, by their directory.
func (m *machine) textsAside() map[string]string {
	texts := map[string]string{}
	for _, logs := range []string{"topics", "earlier/1/topics", "earlier/2/topics", "earlier/3/topics", "earlier/4/topics"} {
		if _, err := m.disk.Stat(dataDir + "/superseded/" + logs); err == nil {
			texts[logs] = m.text(dataDir + "/superseded/" + logs + "/events-0")
		}
	}
	return texts
}

// The records that the copy lacks outlast later takeovers, in whichever form they were set aside, and also if the power is cut at any
// moment. The others are kept only until the next takeover. (R7)
func TestLaterTakeoversKeepUnsentRecords(t *testing.T) {
	kit.Slow(t)
	for _, form := range []string{"whole", "only the tails", "whole, from release 8"} {
		runWithStore(t, form, func(t *testing.T, store *memstore.Store) {
			m := newMachine(t, store).open().write("shared").fill("large", 256<<10)
			m.options.MinFree = 64 << 10
			leaveBehind := func(value string) {
				m.close().use(nil).open().write(value).close().use(store)
				newMachine(t, store).open().write("b").close()
			}

			leaveBehind("unsent-1")
			if form == "only the tails" {
				m.disk.ReportFree(256 << 10)
			}
			m.open().disk.ReportFree(-1)
			_, err := m.disk.Stat(dataDir + "/superseded/meta")
			kit.Eq(t, "it has set all aside", err == nil, form != "only the tails")
			if form == "whole, from release 8" {
				kit.Check(t, vfs.RemoveTree(m.disk, dataDir+"/superseded/unsent"))
				kit.Check(t, m.disk.SyncDir(dataDir+"/superseded")) // or a cut could bring the directory back, without its records
			}

			leaveBehind("unsent-2")
			var images []*vfs.Sim
			disk, copyBefore, random := m.disk, store.Clone(), kit.Rand(t)
			disk.OnOp(func(op vfs.Op) {
				isChosen := len(images) == 0 || random.IntN(kit.OneIn(4, 1)) == 0
				if op.Kind != vfs.OpRead && strings.Contains(op.Name, datadir.Superseded) && isChosen {
					images = append(images, disk.Cut(vfs.Cut{Seed: random.Uint64(), Keep: -1}))
				}
			})
			m.open()
			disk.OnOp(nil)
			leaveBehind("unsent-3")
			texts := m.open().close().textsAside()
			kit.Eq(t, "directories", len(texts), 3)
			kit.Contains(t, texts["earlier/1/topics"], "unsent-1")
			kit.Contains(t, texts["earlier/2/topics"], "unsent-2")
			kit.Eq(t, "it keeps what the copy has", strings.Contains(texts["earlier/2/topics"], "shared"), false)
			kit.Eq(t, "the last takeover's records", m.superseded(), "shared b b unsent-3")

			kit.Eq(t, "there are images", len(images) > 0, true)
			for _, m.disk = range images {
				kit.Eq(t, "records", m.use(copyBefore.Clone()).open().read(events), "shared b b")
				kit.Contains(t, fmt.Sprint(m.close().textsAside()), "unsent-1", "unsent-2")
			}
		})
	}
}

// A takeover works after the user has taken the logs of an earlier one out of superseded/, and has left the rest.
func TestTakeoverAfterTheUserHasTakenTheLogs(t *testing.T) {
	runWithStore(t, "whole", func(t *testing.T, store *memstore.Store) {
		m := newMachine(t, store).open().write("shared")
		leaveBehind := func(value string) {
			m.close().use(nil).open().write(value).close().use(store)
			newMachine(t, store).open().write("b").close()
		}
		leaveBehind("unsent-1")
		m.open()
		for _, logs := range []string{"topics", "unsent"} {
			kit.Check(t, vfs.RemoveTree(m.disk, dataDir+"/superseded/"+logs))
		}
		leaveBehind("unsent-2")
		kit.Eq(t, "records", m.open().read(events), "shared b b")
		m.close()
		kit.Eq(t, "what is set aside", m.superseded(), "shared b unsent-2")
	})
}
