package vfs

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
)

// Sim is a simulated disk, for both the log and pebble. For every file and directory it knows what is live (what the running
// process sees), what is durable (what the last sync made safe), and which sectors and directory operations are pending in
// between. Cut uses a seed to choose which pending changes survive a power cut. Crash keeps them all, as the end of a process
// does. Both return an image: a new Sim with the resulting state. Inject makes operations fail.
//
// Given the same seed and the same order of operations, everything repeats but Info.ModTime. Images are cheap: pages,
// page tables and directories are shared between a disk and its images until one of them writes.
type Sim struct {
	openFiles
	// ops is held for the whole of a mutating operation, including the calls of rule and hook, so that the hook sees the state
	// after its own operation. It is taken before mu.
	ops  sync.Mutex
	rule atomic.Pointer[func(Op) error]
	hook func(Op)

	syncDelay atomic.Pointer[func()] // see DelaySyncs
	watch     diskwatch.Watch

	mu struct {
		sync.Mutex
		*simState
		n         int // mutating operations so far
		tracing   bool
		trace     []string
		locked    map[string]bool
		rng       *rand.PCG // for write-back
		writeBack float64
		halted    error  // see Halt
		reported  *int64 // see ReportFree
	}
}

// OpKind is the kind of an operation on a Sim.
type OpKind uint8

// Operations that change something, and then the two that only read.
const (
	OpCreate OpKind = iota + 1
	OpWrite
	OpReserve
	OpTruncate
	OpSync
	OpSyncDir
	OpRename
	OpRemove
	OpMkdir
	OpSetModTime
	OpLink // pebble only
	OpRead
	OpWindow
)

var opNames = [...]string{"", "create", "write", "reserve", "truncate", "sync", "syncdir", "rename", "remove", "mkdir",
	"setmodtime", "link", "read", "window"}

func (k OpKind) String() string { return opNames[k] }

// Op is one operation. Off is the new size of OpReserve and OpTruncate; To is the new name of OpRename and OpLink.
type Op struct {
	N    int // mutating operations of this disk up to and including this one; a read has the number of the last
	Kind OpKind
	Name string
	To   string
	Off  int64
	Len  int
	Data []byte // of OpWrite; valid only during the call
}

// String is the form of Trace: "write dir/x 0+512", "rename a b", "syncdir dir".
func (o Op) String() string {
	s := o.Kind.String() + " " + o.Name
	switch o.Kind {
	case OpRename, OpLink:
		s += " " + o.To
	case OpReserve, OpTruncate:
		s += " " + strconv.FormatInt(o.Off, 10)
	case OpWrite, OpRead, OpWindow:
		s += " " + strconv.FormatInt(o.Off, 10) + "+" + strconv.Itoa(o.Len)
	}
	return s
}

// Torn is an error for Inject's rule: a write that fails after N of its bytes have been written.
type Torn struct {
	N   int
	Err error
}

func (t Torn) Error() string { return "torn after " + strconv.Itoa(t.N) + " bytes: " + t.Err.Error() }
func (t Torn) Unwrap() error { return t.Err }

// NewSim returns an empty disk. The seed only controls write-back: each Cut has its own seed.
func NewSim(seed uint64) *Sim { return newSim(newSimState(), seed) }

func newSim(st *simState, seed uint64) *Sim {
	s := new(Sim)
	s.mu.simState = st
	s.mu.locked = make(map[string]bool)
	s.mu.rng = rand.NewPCG(seed, 0x51)
	return s
}

// OnOp sets a function that is called after every operation that has changed something or tried to, including operations that
// failed by injection. No other such operation can begin meanwhile. f may read the disk and take images with Cut and Crash, but
// must not change the disk.
func (s *Sim) OnOp(f func(Op)) {
	s.ops.Lock()
	defer s.ops.Unlock()
	s.hook = f
}

// Inject sets a rule that is called before every operation, including reads. If the rule returns an error, the operation fails
// with it. A nil rule ends the injection. Calls for reads may be concurrent.
//
// A failure changes nothing, with two exceptions. A Torn write stores its first bytes. A failed OpSync loses what it should have
// written: the pages stay visible and count as clean, so the next Sync succeeds without making them durable, and DropCache or a
// cut shows what the disk really has.
func (s *Sim) Inject(rule func(Op) error) {
	if rule == nil {
		s.rule.Store(nil)
		return
	}
	s.rule.Store(&rule)
}

// DelaySyncs sets a function that is called before each sync of a file or a directory. Unlike a rule, it is called without a lock of the
// disk, so it may block while virtual time advances. A nil function ends the delays.
func (s *Sim) DelaySyncs(delay func()) {
	if delay == nil {
		s.syncDelay.Store(nil)
		return
	}
	s.syncDelay.Store(&delay)
}

// delaySync calls the function of DelaySyncs. That is the only time in which a Sim waits, and so all that its Watch has to count.
func (s *Sim) delaySync() {
	if delay := s.syncDelay.Load(); delay != nil {
		defer s.watch.Begin().EndOnDisk()
		(*delay)()
	}
}

// Watch implements FS.Watch.
func (s *Sim) Watch() *diskwatch.Watch { return &s.watch }

// Failing returns a rule for Inject, by which the operations of a kind fail with err if their name contains part.
func Failing(kind OpKind, part string, err error) func(Op) error {
	return func(op Op) error {
		if op.Kind == kind && strings.Contains(op.Name, part) {
			return err
		}
		return nil
	}
}

// Halt makes every later change fail with err and without any effect, so that Cut and Crash show this moment from now on. Reads
// still work. Halt may be called by Inject's rule, whose operation then fails, and by OnOp's function.
func (s *Sim) Halt(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.halted = err
}

// SetFree leaves the disk this many bytes of free space. Growing a file beyond that fails with ErrNoSpace. A negative number
// lifts the limit. Space is counted by file sizes, as if no file were sparse.
func (s *Sim) SetFree(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.limit = -1
	if bytes >= 0 {
		s.mu.limit = s.mu.used + bytes
	}
}

// ReportFree makes Free return bytes, without limiting anything. A negative number ends that.
func (s *Sim) ReportFree(bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.reported = nil
	if bytes >= 0 {
		s.mu.reported = &bytes
	}
}

// SetWriteBack makes the disk write by itself: after each operation, with probability p, some of the unsynced sectors
// of one file, or some of the unsynced operations of one directory, become durable.
func (s *Sim) SetWriteBack(p float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.writeBack = p
}

// SetTrace starts or ends the recording of operations that change something.
func (s *Sim) SetTrace(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.tracing = on
}

// Trace returns what has been recorded, one operation a line, and forgets it. An operation that failed is marked
// with its error.
func (s *Sim) Trace() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.mu.trace
	s.mu.trace = nil
	return t
}

// Ops returns the number of mutating operations so far.
func (s *Sim) Ops() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.n
}

// mutate runs one mutating operation. It calls describe and then do, both under s.mu. If the rule injects an error, it skips do,
// and passes the error to fail, unless fail is nil.
func (s *Sim) mutate(describe func() Op, do func() error, fail func(error) error) error {
	s.ops.Lock()
	defer s.ops.Unlock()
	s.mu.Lock()
	s.mu.n++
	rule := s.rule.Load()
	var op Op
	if rule != nil || s.hook != nil || s.mu.tracing {
		op = describe()
		op.N = s.mu.n
	}
	var injected error
	if rule != nil {
		s.mu.Unlock()
		injected = (*rule)(op)
		s.mu.Lock()
	}
	err := s.mu.halted
	if err != nil {
		s.mu.Unlock()
		return err
	}
	switch {
	case injected == nil:
		err = do()
	case fail != nil:
		err = fail(injected)
	default:
		err = injected
	}
	if s.mu.tracing {
		line := op.String()
		if err != nil {
			line += ": " + err.Error()
		}
		s.mu.trace = append(s.mu.trace, line)
	}
	if s.mu.writeBack > 0 {
		s.mu.writeSome(rand.New(s.mu.rng), s.mu.writeBack)
	}
	s.mu.Unlock()
	if s.hook != nil {
		s.hook(op)
	}
	return err
}

// injectRead asks the rule about a read.
func (s *Sim) injectRead(kind OpKind, h *simHandle, off int64, n int) error {
	rule := s.rule.Load()
	if rule == nil {
		return nil
	}
	s.mu.Lock()
	op := Op{N: s.mu.n, Kind: kind, Name: h.node.path(), Off: off, Len: n}
	s.mu.Unlock()
	return (*rule)(op)
}

// Pebble returns the same disk as pebble sees it.
func (s *Sim) Pebble() pebblevfs.FS { return pebbleFS{s} }

// Free returns what SetFree has left, or a very large number.
func (s *Sim) Free(string) (free, total int64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.mu.reported; r != nil {
		return *r, s.mu.used + *r, nil
	}
	if s.mu.limit < 0 {
		return Unlimited, Unlimited, nil
	}
	return max(0, s.mu.limit-s.mu.used), s.mu.limit, nil
}

// Close does nothing: a Sim has no helpers, and is still there to be cut.
func (s *Sim) Close() error { return nil }

// writeSome simulates write-back. With probability p it makes some pending changes of one file or directory durable, chosen by r.
func (st *simState) writeSome(r *rand.Rand, p float64) {
	if r.Float64() >= p {
		return
	}
	st.busy = slices.DeleteFunc(st.busy, func(n *simNode) bool {
		n.busy = n.pending()
		return !n.busy
	})
	i := r.IntN(len(st.busy) + 1)
	if i < len(st.busy) {
		st.busy[i].persistSome(r.Uint64(), r.Float64())
		return
	}
	if len(st.queue) > 0 {
		k := r.IntN(len(st.queue))
		st.commit(st.dependencies(k+1, st.queue[k].edits[0].dir))
	}
}
