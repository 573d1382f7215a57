package broker

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// dirTest is a broker whose topics/ directory a test changes.
type dirTest struct {
	*testing.T
	sim    *vfs.Sim
	b      *Broker
	old    meta.Topic // "a", as withTopicA has created it
	mu     sync.Mutex
	events []string
}

// withTopicA runs fn in virtual time. The topic "a" has two partitions of three records.
func withTopicA(t *testing.T, fn func(x *dirTest)) {
	synctest.Test(t, func(t *testing.T) {
		x := &dirTest{T: t, sim: vfs.NewSim(1)}
		defer x.close()
		x.reopen(false)
		x.old = x.create("a", 2, 3)
		fn(x)
	})
}

func topicsPath(names ...string) string { return path.Join(root, datadir.Topics, path.Join(names...)) }

func (x *dirTest) close() {
	if x.b != nil {
		kit.Check(x, x.b.Close())
	}
}

func (x *dirTest) reopen(readOnly bool) {
	x.Helper()
	x.close()
	x.events = nil
	note := func(what, how any) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.events = append(x.events, fmt.Sprint(what, " ", how))
	}
	var err error
	x.b, err = Open(Options{
		FS: x.sim, Dir: root, Logger: slog.New(slog.DiscardHandler), ReadOnly: readOnly,
		SyncInterval: time.Hour, SyncBytes: 1 << 30,
		Events: Events{
			PartitionState: func(tp kafka.TopicPartition, s kafka.PartitionState, _ error) { note(tp, s) },
			StrayDirectory: func(_, to string) { note("stray", path.Base(to)) },
		},
	})
	kit.Check(x, err)
}

// crash ends the broker as the end of the process would.
func (x *dirTest) crash() {
	x.sim = x.sim.Crash()
	x.close()
}

func (x *dirTest) create(name string, partitions, records int) meta.Topic {
	x.Helper()
	kit.Check(x, x.b.Catalog.CreateTopic(name, partitions, nil))
	t := kit.Must(x.b.Catalog.Topic(name))(x)
	for _, p := range t.Partitions() {
		put(x, x.b, p.tp, records)
	}
	return t.toMeta()
}

// refuse makes operations of these kinds fail on paths that end in suffix.
func (x *dirTest) refuse(suffix string, kinds ...vfs.OpKind) {
	x.sim.Inject(func(op vfs.Op) error {
		if slices.Contains(kinds, op.Kind) && strings.Contains(op.Name, datadir.Topics) && strings.HasSuffix(op.Name, suffix) {
			return fs.ErrPermission
		}
		return nil
	})
}

// allow ends the failures and waits for the retries.
func (x *dirTest) allow() {
	x.sim.Inject(nil)
	kit.Advance(3 * kafka.StorageBackoff.Longest)
}

func (x *dirTest) wantEvents(want ...string) {
	x.Helper()
	x.mu.Lock()
	defer x.mu.Unlock()
	if !slices.Equal(x.events, want) {
		x.Fatalf("events %q, want %q", x.events, want)
	}
	x.events = nil
}

func (x *dirTest) wantEntries(dir string, want ...string) {
	x.Helper()
	infos := kit.Must(x.sim.List(topicsPath(dir)))(x)
	if !slices.EqualFunc(infos, want, func(i vfs.Info, name string) bool { return i.Name == name }) {
		x.Fatalf("topics/%s has %v, want %q", dir, infos, want)
	}
}

func (x *dirTest) wantEnd(partition string, want int64) {
	x.Helper()
	if got := end(x, x.b, parseDir(partition)); got != want {
		x.Fatalf("%s ends at %d, want %d", partition, got, want)
	}
}

func (x *dirTest) wantRefused(partition string, want error) {
	x.Helper()
	p, err := x.b.Catalog.Partition(parseDir(partition))
	kit.Check(x, err)
	_, err = p.Log()
	kit.Is(x, err, want)
}

// wantPending checks the number of pending deletions, and that the old topic's other keys are gone.
func (x *dirTest) wantPending(want int) {
	x.Helper()
	ds := kit.Must(x.b.meta.Deletions())(x)
	st := kit.Must(x.b.meta.Partition(meta.PartitionID{Topic: x.old.ID}))(x)
	if len(ds) != want || st != (meta.Partition{}) {
		x.Fatalf("pending deletions %v, want %d; the old partition has %+v", ds, want, st)
	}
}

func (x *dirTest) doomed(name string) string { return fmt.Sprintf("%s.%x-delete", name, x.old.ID[:]) }

// A name is no proof of a deletion, even with the live topic's id. The partition is reported, and works again when its
// directory is back.
func TestRenamedDirectoryIsKept(t *testing.T) {
	for _, withID := range []bool{false, true} {
		for _, stop := range []func(*dirTest){(*dirTest).close, (*dirTest).crash} {
			withTopicA(t, func(x *dirTest) {
				stop(x)
				name := "a-0-delete"
				if withID {
					name = x.doomed("a-0")
				}
				kit.Check(x, x.sim.Rename(topicsPath("a-0"), topicsPath(name)))
				x.reopen(true)
				x.wantEvents("a-0 damaged")
				x.reopen(false)
				x.wantEvents("stray "+name+".0-stray", "a-0 damaged")
				x.wantRefused("a-0", kafka.ErrCorrupt)
				x.wantEnd("a-1", 3)
				x.close()
				kit.Check(x, x.sim.Rename(topicsPath(name+".0-stray"), topicsPath("a-0")))
				x.reopen(false)
				x.wantEnd("a-0", 3)
				x.wantEvents()
			})
		}
	}
}

// A pending deletion does not remove another topic's directory, whatever its name.
func TestDeletionChecksTheID(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		x.create("b", 1, 2)
		kit.Check(x, x.b.meta.BeginDeletion(x.old))
		x.close()
		kit.Check(x, x.sim.Rename(topicsPath("b-0"), topicsPath(x.doomed("a-7"))))
		x.reopen(false)
		x.wantPending(0)
		x.close()
		kit.Check(x, x.sim.Rename(topicsPath(x.doomed("a-7")+".0-stray"), topicsPath("b-0")))
		x.reopen(false)
		x.wantEnd("b-0", 2)
		x.wantEntries("", "b-0")
	})
}

// Files that cannot be removed block neither Open nor the name. They are reported once and removed later.
func TestDeletionIsRetried(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		x.refuse(".log", vfs.OpRemove)
		kit.Is(x, x.b.Catalog.DeleteTopic("a"), fs.ErrPermission)
		x.create("a", 1, 1)
		kit.Advance(time.Minute)
		x.wantEvents("a-0 deleting", "a-1 deleting")
		for _, readOnly := range []bool{true, false} {
			x.reopen(readOnly)
			x.wantEvents("a-0 deleting", "a-1 deleting")
			x.wantEnd("a-0", 1)
		}
		kit.Is(x, x.b.Catalog.DeleteTopic("a"), kafka.ErrStorage)
		x.wantEvents("a-0 deleting")
		x.create("A", 1, 2)
		x.wantPending(2)
		x.allow()
		slices.Sort(x.events)
		x.wantEvents("a-0 ok", "a-1 ok")
		x.wantPending(0)
		x.wantEntries("", "A-0")
		x.reopen(false)
		x.wantEnd("A-0", 2)
	})
}

// A mount point is emptied in place, and a new partition of that name takes it over.
func TestDeletionInAMountPoint(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		kit.Check(x, x.sim.Mkdir(topicsPath("a-0", "lost+found")))
		x.refuse("/a-0", vfs.OpRename, vfs.OpRemove)
		kit.Check(x, x.b.Catalog.DeleteTopic("a"))
		x.wantEntries("a-0", "lost+found")
		x.reopen(false)
		x.wantEvents("a-0 deleting")
		x.create("a", 1, 1)
		x.wantPending(0)
		x.allow()
		x.reopen(false)
		x.wantEnd("a-0", 1)
	})
}

// A new partition never sees old records that can be neither moved nor removed, even if they have lost their id.
func TestNewPartitionWaitsForItsDirectory(t *testing.T) {
	for _, loseID := range []bool{false, true} {
		withTopicA(t, func(x *dirTest) {
			want := []string{"a-0"}
			if loseID {
				kit.Check(x, x.sim.Remove(topicsPath("a-0", "partition.metadata")))
				want = append(want, x.doomed("a-0")+".0-stray")
			}
			x.refuse("", vfs.OpRename, vfs.OpRemove)
			kit.Is(x, x.b.Catalog.DeleteTopic("a"), kafka.ErrStorage)
			x.create("a", 1, 0)
			x.wantRefused("a-0", kafka.ErrStorage)
			for _, readOnly := range []bool{true, false} {
				x.reopen(readOnly)
				x.wantRefused("a-0", kafka.ErrStorage)
			}
			synctest.Wait() // otherwise the retry that Open starts may be half way when the disk recovers
			x.allow()
			put(x, x.b, parseDir("a-0"), 1)
			x.wantEnd("a-0", 1)
			x.wantPending(0)
			x.wantEntries("", want...)
		})
	}
}

// Where case matters, a name in another case does not wait for the old directory.
func TestNewTopicInAnotherCase(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		x.refuse("", vfs.OpRename, vfs.OpRemove)
		kit.Is(x, x.b.Catalog.DeleteTopic("a"), kafka.ErrStorage)
		x.create("A", 1, 1)
		x.reopen(false)
		x.allow()
		x.wantEnd("A-0", 1)
		x.wantEntries("", "A-0")
	})
}

// A retry leaves a new partition alone, even one that has lost its id.
func TestRetryKeepsNewRecords(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		x.refuse(".log", vfs.OpRemove)
		kit.Is(x, x.b.Catalog.DeleteTopic("a"), kafka.ErrStorage)
		x.create("a", 2, 1)
		x.close()
		x.allow()
		kit.Check(x, x.sim.Remove(topicsPath("a-0", "partition.metadata")))
		x.reopen(false)
		x.wantEntries("", "a-0", "a-1")
		x.wantEnd("a-0", 1)
		x.wantEnd("a-1", 1)
	})
}

// A stray that cannot be set aside does not fail Open, is retried, and is not adopted by a new topic.
func TestStrayThatCannotBeMoved(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		x.close()
		kit.Check(x, x.sim.Mkdir(topicsPath("mount")))
		kit.Check(x, x.sim.Rename(topicsPath("a-1"), topicsPath("b-0")))
		kit.Check(x, x.sim.Remove(topicsPath("b-0", "partition.metadata")))
		x.refuse("", vfs.OpRename)
		x.reopen(false)
		x.create("b", 1, 0)
		kit.Advance(time.Minute)
		x.wantEvents("stray b-0", "stray mount", "a-1 damaged")
		x.wantRefused("b-0", kafka.ErrStorage)
		x.allow()
		x.wantEnd("b-0", 0)
		x.wantEntries("", "a-0", "b-0.0-stray", "mount.0-stray")
	})
}

// Directories whose names are cut short stay apart, and those that older versions have cut are found.
func TestDeletionOfALongName(t *testing.T) {
	withTopicA(t, func(x *dirTest) {
		name := strings.Repeat("n", 249)
		x.old = x.create(name, 3, 1)
		kit.Check(x, x.sim.Rename(topicsPath(name+"-0"), topicsPath(vfs.FitName(name+"-0", x.doomed("")))))
		x.refuse(".log", vfs.OpRemove)
		kit.Is(x, x.b.Catalog.DeleteTopic(name), kafka.ErrStorage)
		x.reopen(false)
		x.wantEvents(name+"-0 deleting", name+"-1 deleting", name+"-2 deleting")
		x.create(name, 3, 1)
		x.allow()
		x.wantEntries("", "a-0", "a-1", name+"-0", name+"-1", name+"-2")
	})
}

// No file is touched while it is unknown whether the deletion is durable. It completes when the store is back.
func TestDeletionOfUnknownOutcome(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpWrite, vfs.OpSync} {
		withTopicA(t, func(x *dirTest) {
			x.sim.Inject(vfs.Failing(kind, "/meta/", errors.New("input/output error")))
			kit.Is(x, x.b.Catalog.DeleteTopic("a"), kafka.ErrOutcomeUnknown)
			kit.Advance(time.Second)
			kit.Is(x, x.b.Catalog.CreateTopic("a", 1, nil), kafka.ErrMetaFailed)
			x.wantEntries("", "a-0", "a-1")
			x.allow()
			x.wantEntries("")
			x.create("a", 1, 1)
			x.reopen(false)
			x.wantPending(0)
			x.wantEnd("a-0", 1)
		})
	}
}

// A deletion that an older version has left under the topic's name is converted and finished, with a stop after any
// storage operation. A new topic moves into a mount point of the old one meanwhile.
func TestCutAtEveryOperationOfAnOldDeletion(t *testing.T) {
	kit.Slow(t)
	for _, stop := range []func(*dirTest){(*dirTest).close, (*dirTest).crash} {
		withTopicA(t, func(x *dirTest) {
			x.old.State = meta.Deleting
			kit.Check(x, x.b.meta.PutTopic(x.old))
			stop(x)
			kit.Check(x, x.sim.Rename(topicsPath("a-1"), topicsPath(x.doomed("a-1"))))
			x.reopen(true)
			x.wantEvents("a-0 deleting", "a-1 deleting")
			x.refuse("/a-0", vfs.OpRename, vfs.OpRemove)
			all := images(x.sim, func(step func()) {
				x.reopen(false)
				x.create("a", 1, 1)
				step()
				x.close()
			})
			var im image
			defer func() { x.Logf("the last of %d images was cut after %v", len(all), im.op) }()
			for _, im = range all {
				x.sim = im.sim
				x.reopen(false)
				x.wantPending(0)
				x.wantEvents()
				infos := kit.Must(x.b.meta.Topics())(x)
				switch {
				case im.done > 0:
					x.wantEnd("a-0", 1)
				case len(infos) == 0:
					x.wantEntries("")
				case infos[0].ID == x.old.ID || end(x, x.b, parseDir("a-0")) > 1:
					x.Fatalf("the old topic is back: %v", infos)
				}
			}
		})
	}
}

// The records behind a symbolic link are removed with their topic. While the target is away, the deletion is pending.
func TestDeletionThroughASymlink(t *testing.T) {
	dir, target, disk := t.TempDir(), path.Join(t.TempDir(), "target"), vfs.NewDisk()
	defer disk.Close()
	o := Options{FS: disk, Dir: dir, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Hour, SyncBytes: 1 << 30}
	b, err := Open(o)
	kit.Check(t, err)
	defer b.Close()
	tp := parseDir("a-0")
	kit.Check(t, os.Mkdir(target, 0o755))
	if err := os.Symlink(target, path.Join(dir, datadir.Topics, "a-0")); err != nil {
		t.Skip(err)
	}
	kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
	put(t, b, tp, 2)
	kit.Check(t, os.Rename(target, target+".away"))
	if err := b.Catalog.DeleteTopic("a"); !errors.Is(err, kafka.ErrStorage) || b.Catalog.FailedDeletions()[tp] == nil {
		t.Fatalf("error %v, deleting %v", err, b.Catalog.FailedDeletions())
	}
	kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
	put(t, b, tp, 1)
	kit.Check(t, os.Rename(target+".away", target))
	kit.Check(t, b.cleanup.tryAgain())
	if left, err := os.ReadDir(target); err != nil || len(left) > 0 || end(t, b, tp) != 1 {
		t.Fatalf("the target has %v (%v), the new partition ends at %d", left, err, end(t, b, tp))
	}
}

// After a power cut at any operation of its deletion, a topic is either intact or completely gone (A10).
func TestCutAtEveryOperationOfADeletion(t *testing.T) {
	sim := vfs.NewSim(2)
	b := open(t, sim)
	kit.Check(t, b.Catalog.CreateTopic("a", 3, nil))
	kit.Check(t, b.Catalog.CreateTopic("b", 1, nil))
	for n := range int32(2) {
		put(t, b, kafka.TopicPartition{Topic: "a", Partition: n}, 3)
	}
	put(t, b, kafka.TopicPartition{Topic: "b"}, 3)
	p, err := b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
	kit.Check(t, err)
	kit.Check(t, b.Offsets.CommitOffsets(context.Background(), group.Identity{Group: "g", Generation: -1},
		[]Commit{{Partition: p, Offset: 2}}))
	all := images(sim, func(step func()) {
		kit.Check(t, b.Catalog.DeleteTopic("a"))
		step()
	})
	if infos, err := b.meta.Topics(); err != nil || len(infos) != 1 {
		t.Fatalf("the metadata knows %v, %v", infos, err)
	}
	kit.Check(t, b.Close())
	if len(all) < 20 {
		t.Fatalf("%d images", len(all))
	}
	var kept, gone int
	for _, im := range all {
		b, err := tryOpen(im.sim, Events{})
		if err != nil {
			t.Fatalf("after %v: %v", im.op, err)
		}
		if n := end(t, b, kafka.TopicPartition{Topic: "b"}); n != 3 {
			t.Fatalf("after %v: the other topic ends at %d", im.op, n)
		}
		p, err := b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
		switch {
		case err == nil && im.done == 0:
			kept++
			if n := end(t, b, p.TopicPartition()); n != 3 {
				t.Fatalf("after %v: the topic is there and ends at %d", im.op, n)
			}
		case err == nil:
			t.Fatalf("after %v: the deleted topic is there", im.op)
		default:
			gone++
			infos, err := im.sim.List(path.Join(root, datadir.Topics))
			kit.Check(t, err)
			for _, i := range infos {
				if strings.HasPrefix(i.Name, "a") {
					t.Fatalf("after %v: %s is left", im.op, i.Name)
				}
			}
			kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
			p, err = b.Catalog.Partition(kafka.TopicPartition{Topic: "a"})
			kit.Check(t, err)
			if _, ok, err := b.Offsets.CommittedOffset("g", p); ok || err != nil || end(t, b, p.TopicPartition()) != 0 {
				t.Fatalf("after %v: the new topic knows the old one: %v %v", im.op, ok, err)
			}
		}
		kit.Check(t, b.Close())
	}
	if kept == 0 || gone == 0 {
		t.Fatalf("%d times kept, %d times gone", kept, gone)
	}
}
