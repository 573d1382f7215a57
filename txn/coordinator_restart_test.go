package txn

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// An image is what a stop after one operation leaves, and what the producers had been told by then.
type image struct {
	notes
	after string
	disk  *vfs.Sim
	logs  *fakeLogs
}

// notes are what producers have been told.
type notes struct {
	told   map[string]outcome
	had    map[string]Producer           // the last that each id has been handed
	wrote  map[string][]meta.PartitionID // where each value is
	offset int64                         // the last one that was committed, -1 for none
}

func newNotes() notes {
	return notes{map[string]outcome{}, map[string]Producer{}, map[string][]meta.PartitionID{}, -1}
}

func (n notes) clone() notes {
	return notes{maps.Clone(n.told), maps.Clone(n.had), maps.Clone(n.wrote), n.offset}
}

// A script is what producers do, with notes of what they have been told.
type script struct {
	name string
	play func(s *play)
}

type play struct {
	b  *fixture
	mu sync.Mutex // timers take images too
	notes
}

func (s *play) note(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

func (s *play) write(p *producer, value string, parts ...meta.PartitionID) {
	s.b.Helper()
	p.wrote(value, parts...)
	s.note(func() { s.wrote[value] = append(slices.Clone(s.wrote[value]), parts...) })
}

func (s *play) began(p *producer) *producer {
	p.mustInit()
	s.note(func() { s.had[p.id] = p.now })
	return p
}

// txn writes a value to partitions, and an offset if o is not zero, and ends that.
func (s *play) txn(p *producer, value string, o int64, end bool, parts ...meta.PartitionID) {
	s.b.Helper()
	s.write(p, value, parts...)
	if o > 0 {
		p.offsets("g", p2, o)
	}
	kit.Check(s.b, p.end(end))
	s.note(func() {
		s.had[p.id] = p.now
		s.told[value] = map[bool]outcome{true: committed, false: aborted}[end]
		if end && o > 0 {
			s.offset = o
		}
	})
}

// offsetOf is the offset that a transaction commits with its value.
func offsetOf(value string) (o int64) {
	_, _ = fmt.Sscanf(value, "t%d", &o)
	return o
}

var scripts = []script{
	{"one commit", func(s *play) {
		s.txn(s.began(s.b.local("n")), "t1", 1, true, p0, p1, p2)
	}},
	{"commit, abort, commit", func(s *play) {
		p := s.began(s.b.local("n"))
		s.txn(p, "t1", 1, true, p0, p1)
		s.txn(p, "t2", 2, false, p1, p2)
		s.txn(p, "t3", 3, true, p0, p2)
		kit.Advance(2 * finishAfter)
	}},
	{"of an external producer", func(s *play) {
		p := s.began(s.b.external("f"))
		s.txn(p, "t1", 1, true, p0, p1)
		s.txn(p, "t2", 2, false, p0, p2)
		s.write(p, "t3", p1, p2)
		kit.Advance(timeout + 2*finishAfter)
	}},
	{"of one that keeps its epoch", func(s *play) {
		p := s.began(s.b.external("f").keepingEpoch())
		s.txn(p, "t1", 1, true, p0, p1)
		s.txn(p, "t2", 2, false, p0, p1)
		s.txn(p, "t3", 3, true, p0, p1)
	}},
	{"instances and leaving", func(s *play) {
		p := s.began(s.b.local("n"))
		s.write(p, "t1", p0, p1)
		p = s.began(s.b.local("n"))
		s.txn(p, "t2", 2, true, p0, p1)
		kit.Check(s.b, p.leave())
		s.txn(s.began(s.b.external("n")), "t3", 3, true, p0, p1)
	}},
	{"two", func(s *play) {
		p, q := s.began(s.b.local("n")), s.began(s.b.external("f"))
		s.write(p, "t1", p0, p1)
		s.write(q, "t2", p0, p1)
		s.txn(p, "t1", 1, true, p2)
		s.txn(q, "t2", 0, true, p2)
	}},
}

// record plays a script, and returns what a stop after each operation of it may leave.
func record(t *testing.T, sc script, share float64, seed uint64) (images []image) {
	t.Helper()
	bubble(t, func(b *fixture) {
		s := &play{b: b, notes: newNotes()}
		take := func(after string) {
			s.note(func() { // one at a time: pebble has goroutines of its own
				images = append(images, image{
					s.clone(), after, b.disk.Cut(vfs.Cut{Seed: seed + uint64(len(images)), Keep: share}), b.logs.cut(share),
				})
			})
		}
		b.disk.OnOp(func(op vfs.Op) { take(op.String()) })
		b.logs.setHook(func(step string) error { take("before " + step); return nil })
		sc.play(s)
		take("the end")
		b.disk.OnOp(nil)
	})
	return images
}

// Transactions survive a crash after any operation, with any share of unsynced data. Each has the outcome reported to
// its producer, in all partitions and for its offsets. After the restart decided transactions finish, open local ones
// are aborted at once, and external ones continue. No epoch is issued twice (D1, D3, D5).
func TestStopAnywhere(t *testing.T) {
	first := kit.Seed(t)
	for _, sc := range scripts {
		t.Run(sc.name, func(t *testing.T) {
			n := 0
			shares := []float64{0, 0.5, 1}
			if !kit.Long() {
				shares = shares[1:2]
			}
			for i, share := range shares {
				images := record(t, sc, share, first+uint64(i)<<20)
				for _, im := range images {
					bubbleOf(t, im, func(b *fixture) { b.recovers(im) })
				}
				n += len(images)
			}
			t.Logf("%d stops", n)
		})
	}
}

// bubbleOf is bubble in the process after a stop.
func bubbleOf(t *testing.T, im image, fn func(b *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &fixture{TB: t, disk: im.disk, logs: im.logs}
		defer func() {
			if t.Failed() {
				t.Logf("after %s", im.after)
			}
		}()
		b.start()
		defer b.stop()
		fn(b)
	})
}

func (b *fixture) recovers(im image) {
	b.Helper()
	external := map[string]Description{}
	ds := kit.Must(b.c.List())(b)
	for _, d := range ds {
		if d.State == Ongoing {
			external[d.ID] = d
		}
	}
	kit.Advance(2 * finishAfter)
	for p := range b.logs.logs {
		b.logs.at(p, func(l *fakeLog) {
			for _, prod := range l.openTxns() {
				if d, ok := external[b.c.Owner(prod)]; !ok || d.Producer != prod {
					b.Errorf("%v is open in %v", prod, p)
				}
			}
		})
	}
	for _, d := range external { // it continues, if it has heard that it may
		if im.had[d.ID] != d.Producer || d.ID != "f" {
			continue
		}
		p := b.external(d.ID)
		p.now = d.Producer
		kit.Check(b, p.add(p0))
	}
	kit.Advance(timeout + 2*finishAfter)
	outcomes := b.agrees()
	newest := int64(-1)
	for v, o := range outcomes {
		if told, ok := im.told[v]; ok && told != o {
			b.Errorf("%s is %s, its producer was told %s", v, o, told)
		}
		if o == open {
			b.Errorf("%s is open", v)
		}
		if o == committed {
			newest = max(newest, offsetOf(v))
		}
	}
	for v, told := range im.told {
		for _, p := range im.wrote[v] {
			if got := b.logs.outcomes(p)[v]; told == committed && got != committed {
				b.Errorf("%s was committed, and is %q in %v", v, got, p)
			}
		}
	}
	if got := b.offsetOf("g", p2); got > newest || got < im.offset {
		b.Errorf("the group has offset %d, the newest commit is %d, and it was told of %d", got, newest, im.offset)
	}
	for _, kind := range []*producer{b.local("n"), b.external("f")} {
		kind.mustInit()
		if had, ok := im.had[kind.id]; ok && (kind.now.ID < had.ID || kind.now.ID == had.ID && kind.now.Epoch <= had.Epoch) {
			b.Errorf("%s: %v was handed out, and now %v", kind.id, had, kind.now)
		}
		kind.wrote("after "+kind.id, p0, p1, p2)
		kind.commit()
		b.wantOutcome("after "+kind.id, committed, p0, p1, p2)
	}
}

// Startup finishes a thousand decided transactions that have no markers yet (D3).
func TestManyAreFinished(t *testing.T) {
	const n = 1000
	var disk *vfs.Sim
	var logs *fakeLogs
	bubble(t, func(b *fixture) {
		b.logs.setHook(func(step string) error {
			if strings.HasPrefix(step, "mark ") {
				return kafka.ErrPartitionFailed
			}
			return nil
		})
		for i := range n {
			p := b.local(fmt.Sprint("x", i)).mustInit()
			p.wrote(p.id, p0, part(int32(1+i%2)))
			kit.Check(b, p.end(i%3 != 1))
		}
		disk, logs = b.disk.Cut(vfs.Cut{}), b.logs.cut(0)
	})
	began := time.Now() // the real one
	var took time.Duration
	synctest.Test(t, func(t *testing.T) {
		b := &fixture{TB: t, disk: disk, logs: logs}
		b.load()
		defer b.stop()
		if got := b.agrees(); len(got) != n || got["x0"] != open {
			t.Fatalf("%d values, %s", len(got), got["x0"])
		}
		b.c.Recover()
		for v, o := range b.agrees() {
			var i int
			_, _ = fmt.Sscanf(v, "x%d", &i)
			if want := map[bool]outcome{true: committed, false: aborted}[i%3 != 1]; o != want {
				t.Fatalf("%s is %s", v, o)
			}
		}
		kit.Advance(2 * finishAfter)
		b.wantState("x999", CompleteCommit, Producer{999, 1})
	})
	took = time.Since(began)
	t.Logf("%d transactions were finished in %v", n, took)
}

// A marker that cannot be written at startup is written later in the background (D3).
func TestDecidedIsMarkedLater(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		b.logs.setHook(func(step string) error {
			if strings.HasPrefix(step, "mark ") {
				return kafka.ErrPartitionFailed
			}
			return nil
		})
		p.commit()
		disk, logs := b.disk.Cut(vfs.Cut{}), b.logs.cut(0)
		b.logs.setHook(nil)
		b.crash()
		b.disk, b.logs = disk, logs
		b.load()
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		b.c.Recover()
		kit.Advance(time.Minute)
		b.wantOutcome("a", open, p0, p1)
		kit.Is(b, p.add(p0), kafka.ErrConcurrentTxns)
		b.logs.setHook(nil)
		kit.Advance(kafka.StorageBackoff.Longest)
		b.wantOutcome("a", committed, p0, p1)
	})
}

// The guarantees of TestStopAnywhere hold for random work of several producers, over many restarts at random moments
// (D1, D3, D5).
func TestStopOftenAtRandom(t *testing.T) {
	first := kit.Seed(t)
	for s := range kit.Size[uint64](4, 20) {
		rng := rand.New(rand.NewPCG(first, s))
		bubble(t, func(b *fixture) {
			told := map[string]outcome{}
			n := 0
			for range 15 {
				ps := []*producer{b.local("n"), b.external("f"), b.local("m"), b.external("k").keepingEpoch()}
				writes := map[*producer][]string{}
				for _, p := range ps {
					p.mustInit()
					p.recordIssued()
				}
				end := func(p *producer, commit bool) {
					b.Helper()
					kit.Check(b, p.end(commit))
					for _, v := range writes[p] {
						told[v] = map[bool]outcome{true: committed, false: aborted}[commit]
					}
					writes[p] = nil
				}
				for range rng.IntN(40) {
					p := ps[rng.IntN(len(ps))]
					n++
					value := fmt.Sprint("v", n)
					at := []meta.PartitionID{p0, p1, p2}
					rng.Shuffle(3, func(i, j int) { at[i], at[j] = at[j], at[i] })
					writes[p] = append(writes[p], value)
					p.wrote(value, at[:1+rng.IntN(3)]...)
					switch rng.IntN(6) {
					case 0:
						end(p, false)
					case 1: // it stays open
					case 2:
						kit.Advance(timeout + moment)
						for _, p := range ps {
							if len(writes[p]) > 0 {
								kit.Is(b, p.end(true), kafka.ErrTxnAborted)
								end(p, false)
							}
						}
					default:
						end(p, true)
					}
				}
				b.restart(losses[rng.IntN(len(losses))])
				kit.Advance(2*finishAfter + timeout)
				got := b.agrees()
				for v, o := range told {
					if got[v] != o && (o == committed || got[v] != "") {
						b.Fatalf("seed %d: %s is %q, its producer was told %s", s, v, got[v], o)
					}
				}
			}
		})
	}
}
