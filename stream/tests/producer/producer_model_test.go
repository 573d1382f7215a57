package producer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// The failures that a record must survive.
const (
	promisedNothing = iota
	promisedWritten // everything but a power cut and the failure of its partition
	promisedSynced
)

// An item is one record of the model, however often it is sent.
type item struct {
	chain, value string // value begins with the chain and the number in it
	n            int    // place in the chain: order of the calls of one goroutine
	part         int32
	maybe        bool // it is, or may be, in the log
	inFlight     int  // attempts without a result
	runs, sends  int  // callbacks run, attempts made
	level        int
	offset       int64 // -1: not known
	epoch        int32
	stamp        int64
	at           int64 // offset at the last check, -1 if absent
	cancels      bool  // its ctx may end
	story        []string
}

// tell adds to the trace that is printed on failure.
func (it *item) tell(format string, args ...any) {
	it.story = append(it.story, time.Now().Format("4:05.000 ")+fmt.Sprintf(format, args...))
}

func (it *item) String() string {
	return fmt.Sprintf("%s/%d in partition %d, level %d, offset %d\n\t%s",
		it.chain, it.n, it.part, it.level, it.offset, strings.Join(it.story, "\n\t"))
}

// A chain is the ordered records that one goroutine sends through one producer.
type chain struct {
	items []*item
	named bool // sequences 1, 2, … in one partition: the log always holds a prefix
}

// A producerModel is what the log may and must hold. Everything in it is guarded by mu.
type producerModel struct {
	t      *testing.T
	seed   uint64
	mu     sync.Mutex
	chains map[string]*chain
	byID   map[string]*item
	// State of the current run.
	dead    bool // further results come from a crashed process
	faults  map[string]bool
	tainted map[int32]bool // partitions with syncs that have failed
	failure string
}

func newProducerModel(t *testing.T, seed uint64) *producerModel {
	return &producerModel{t: t, seed: seed, chains: map[string]*chain{}, byID: map[string]*item{}}
}

// fail records the first failure. Goroutines keep running so that the bubble can end.
func (m *producerModel) fail(format string, args ...any) {
	if m.failure == "" {
		m.failure = fmt.Sprintf(format, args...)
	}
}

// add creates the next item of a chain.
func (m *producerModel) add(name string, named bool, part int32, padding int) *item {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.chains[name]
	if c == nil {
		c = &chain{named: named}
		m.chains[name] = c
	}
	it := &item{chain: name, n: len(c.items), part: part, offset: -1, at: -1}
	id := name + "/" + strconv.Itoa(it.n)
	it.value = id + " " + strings.Repeat("x", padding)
	c.items = append(c.items, it)
	m.byID[id] = it
	return it
}

// send records that an attempt begins.
func (m *producerModel) send(verb string, ctx context.Context, its ...*item) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, it := range its {
		it.tell("%s, ctx %v", verb, ctx.Err())
		it.sends++
		if !m.dead {
			it.inFlight++
		}
	}
}

// answer records the result of an attempt at the given acks level.
func (m *producerModel) answer(it *item, acks stream.Acks, rec stream.Receipt, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if it.runs++; it.runs > it.sends {
		m.fail("%s is answered %d times, it was sent %d times", it.chain, it.runs, it.sends)
	}
	it.tell("answered: acks %v, %+v, %v (dead %t)", acks, rec, err, m.dead)
	if m.dead {
		return
	}
	it.inFlight--
	if err != nil {
		m.explained(it, err)
		if errors.Is(err, stream.ErrOutcomeUnknown) {
			it.maybe = true
		}
		return
	}
	it.maybe = true
	if rec.Acks != acks || rec.Topic != "a" || rec.Partition != it.part {
		m.fail("%s/%d: receipt %+v for acks %v, partition %d", it.chain, it.n, rec, acks, it.part)
	}
	if acks == stream.AcksNone {
		if rec.Offset != -1 {
			m.fail("%s/%d: offset %d for AcksNone", it.chain, it.n, rec.Offset)
		}
		return
	}
	if level := promisedWritten + int(acks-stream.AcksWritten); level > it.level {
		it.level = level
	}
	switch {
	case rec.Duplicate && m.chains[it.chain].named:
	case rec.Duplicate || rec.Offset < 0:
		m.fail("%s/%d: receipt %+v", it.chain, it.n, rec)
	default:
		it.offset, it.epoch, it.stamp = rec.Offset, rec.LeaderEpoch, rec.Timestamp.UnixMilli()
	}
}

// explained checks that an error has a possible cause in this run.
func (m *producerModel) explained(it *item, err error) {
	held := m.chains[it.chain].named // a record with a sequence fails with the error of one before it
	fault := len(m.faults) > 0
	for reason, ok := range map[error]bool{
		context.Canceled:          it.cancels || held && m.faults["cancel"],
		context.DeadlineExceeded:  it.cancels || held && m.faults["cancel"],
		stream.ErrBufferFull:      true,
		stream.ErrDiskFull:        m.faults["full"],
		stream.ErrPartitionFailed: m.faults["sync"] || held,
		stream.ErrTimeout:         m.faults["sync"] || m.faults["full"] || m.faults["slow"] || m.faults["timeout"] && fault,
		stream.ErrClosed:          m.faults["closing"],
	} {
		if errors.Is(err, reason) {
			if !ok {
				m.fail("nothing explains %v: %v", err, it)
			}
			return
		}
	}
	m.fail("unexpected error %v: %v, faults %v", err, it, m.faults)
}

// lost records that partitions may have lost unsynced records.
func (m *producerModel) lost(part int32) {
	for _, it := range m.byID {
		if it.part == part && it.level == promisedWritten {
			it.tell("the partition has failed and come back")
			it.level = promisedNothing
		}
	}
}

// die simulates a crash, which leaves pending outcomes unknown. It takes the image while no result can be recorded.
func (m *producerModel) die(power bool, image func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	image()
	m.dead = true
	for _, it := range m.byID {
		it.tell("end of the process (power %t, tainted %t)", power, m.tainted[it.part])
		if it.inFlight > 0 {
			it.maybe, it.inFlight = true, 0
		}
		if it.level == promisedWritten && (power || m.tainted[it.part]) {
			it.level = promisedNothing
		}
	}
}

// closed records a clean shutdown, which makes all records durable.
func (m *producerModel) closed() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, it := range m.byID {
		if it.runs != it.sends || it.inFlight != 0 {
			m.fail("%s/%d: %d answers to %d attempts, %d open", it.chain, it.n, it.runs, it.sends, it.inFlight)
		}
		if it.level == promisedWritten {
			it.level = promisedSynced
			if m.tainted[it.part] {
				it.level = promisedNothing
			}
		}
	}
}

// check compares the log with the model, then updates the model to match. It ends one run and begins the next.
func (m *producerModel) check(eng *stream.Engine, partitions int) {
	t := m.t
	t.Helper()
	var all [][]stream.Record
	for n := range int32(partitions) {
		all = append(all, rig.ReadAll(t, eng, rig.TP("a", n)))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, it := range m.byID {
		it.at = -1
		it.tell("checked")
	}
	for n, rs := range all {
		last := map[string]int{}
		for _, r := range rs {
			id, _, _ := strings.Cut(string(r.Value), " ")
			it := m.byID[id]
			if it == nil || it.value != string(r.Value) || it.part != int32(n) {
				t.Fatalf("seed %d: partition %d, offset %d: no such record was sent: %.60q", m.seed, n, r.Offset, r.Value)
			}
			switch prev, ok := last[it.chain]; {
			case it.at >= 0:
				t.Fatalf("seed %d: partition %d: %s is at offset %d and at %d", m.seed, n, id, it.at, r.Offset)
			case ok && prev > it.n:
				t.Fatalf("seed %d: behind %v\ncomes %v", m.seed, m.chains[it.chain].items[prev], it)
			case !it.maybe:
				t.Fatalf("seed %d: at offset %d is what was refused, or lost already: %v", m.seed, r.Offset, it)
			case it.level > promisedNothing && it.offset >= 0 &&
				(it.offset != r.Offset || it.epoch != r.LeaderEpoch || it.stamp != r.Timestamp.UnixMilli()):
				t.Fatalf("seed %d: at offset %d, epoch %d: %v", m.seed, r.Offset, r.LeaderEpoch, it)
			}
			it.at, last[it.chain] = r.Offset, it.n
		}
	}
	for name, c := range m.chains {
		missing := -1
		for _, it := range c.items {
			switch {
			case it.at < 0 && it.level > promisedNothing:
				later := slices.IndexFunc(c.items[it.n:], func(o *item) bool { return o.at >= 0 })
				if later < 0 {
					t.Fatalf("seed %d: lost: %v\nnone of its chain is behind it", m.seed, it)
				}
				t.Fatalf("seed %d: lost: %v\nthis is behind it: %v", m.seed, it, c.items[it.n+later])
			case it.at < 0 && missing < 0:
				missing = it.n
			case it.at >= 0 && missing >= 0 && c.named:
				t.Fatalf("seed %d: %s has a hole: %v\nis missing, this is there: %v", m.seed, name, c.items[missing], it)
			}
			if it.at < 0 {
				it.maybe, it.offset = false, -1
			}
		}
	}
	if m.failure != "" {
		t.Fatalf("seed %d: %s", m.seed, m.failure)
	}
	m.dead, m.faults, m.tainted = false, map[string]bool{}, map[int32]bool{}
}

// present returns how many items of a named chain the log held when it was checked.
func (m *producerModel) present(name string) (n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := m.chains[name]; c != nil {
		n = slices.IndexFunc(c.items, func(it *item) bool { return it.at < 0 })
		if n < 0 {
			n = len(c.items)
		}
	}
	return n
}

// producerHistories is the number of random histories of TestProducersAsAModel.
func producerHistories() int { return kit.Rounds(20, 300) }

// Producers keep their guarantees through any calls, failures and shutdowns. Acknowledged records survive at the
// requested level, refused ones are absent, none is duplicated, order is kept and receipts are correct. A named
// producer that resends unanswered records, or resumes at LastSequence, has each record once in the end (A1, A2, C1,
// F2, F4).
func TestProducersAsAModel(t *testing.T) {
	first := kit.Rand(t).Uint64() >> 1
	if kit.SeedOr(0) != 0 {
		first = kit.SeedOr(0)
	}
	n := producerHistories()
	for i := range n {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			(&producerHistory{t: t, r: rand.New(rand.NewPCG(seed, 7)), m: newProducerModel(t, seed)}).run()
		})
		if t.Failed() {
			t.Fatalf("history %d of %d; repeat with -args -scale=0 -seed=%d", i, n, seed)
		}
	}
}

// A producerHistory is a series of engine runs on one directory.
type producerHistory struct {
	t     *testing.T
	r     *rand.Rand
	m     *producerModel
	d     *rig.SlowDisk
	eng   *stream.Engine
	parts int
	names int
	rolls bool // segments are small
}

func (h *producerHistory) run() {
	h.d = &rig.SlowDisk{Sim: vfs.NewSim(h.r.Uint64())}
	defer func() {
		h.heal()
		_ = h.eng.Close()
	}()
	h.parts, h.names, h.rolls = 1+h.r.IntN(3), h.r.IntN(3), h.r.IntN(2) == 0
	h.m.check(h.open(), 0)
	c := stream.TopicConfig{Partitions: h.parts}
	if h.rolls {
		c.SegmentBytes = 4096
	}
	kit.Check(h.t, h.eng.Admin().CreateTopic(context.Background(), "a", c))
	lives := 1 + h.r.IntN(4)
	for life := range lives {
		h.runProcess(life)
		h.m.check(h.open(), h.parts)
	}
	for _, d := range h.drivers(lives) {
		if d.named {
			d.finish(h.t)
		}
		kit.Check(h.t, d.p.Close(context.Background()))
	}
	h.m.closed()
	h.m.check(h.eng, h.parts)
	kit.Check(h.t, h.eng.Close())
	h.m.mu.Lock()
	defer h.m.mu.Unlock()
	for name, c := range h.m.chains {
		for _, it := range c.items {
			if c.named && it.at < 0 {
				h.t.Fatalf("seed %d: %s/%d is missing in the end", h.m.seed, name, it.n)
			}
		}
	}
}

func (h *producerHistory) open() *stream.Engine {
	h.d.SetWriteBack(0.2)
	h.eng = kit.Must(stream.Open("/data", internals.OnFS(h.d, stream.Options{MinFree: -1,
		SyncInterval: time.Duration(50+h.r.IntN(2000)) * time.Millisecond, Events: stream.Events{
			PartitionState: func(tp stream.TopicPartition, s stream.PartitionState, _ error) {
				if s == stream.PartitionOK {
					h.m.mu.Lock()
					defer h.m.mu.Unlock()
					if h.m.tainted[tp.Partition] && !h.m.dead {
						h.m.lost(tp.Partition)
					}
				}
			},
		}})))(h.t)
	return h.eng
}

// drivers creates the producers of a run: plain ones, and one for each name.
func (h *producerHistory) drivers(life int) (ds []*driver) {
	for i := range h.names + 1 + h.r.IntN(2) {
		r := rand.New(rand.NewPCG(h.r.Uint64(), 0))
		c := stream.ProducerConfig{
			Acks: stream.Acks(r.IntN(4)), Partitioner: stream.ManualPartitioner(),
			Linger:    []time.Duration{0, 0, time.Millisecond, 7 * time.Millisecond, 100 * time.Millisecond}[r.IntN(5)],
			BatchSize: []int{1, 150, 400, 0}[r.IntN(4)], MaxInFlight: 1 + r.IntN(5),
			MaxBlock:        []time.Duration{-1, 10 * time.Millisecond, time.Second, 0}[r.IntN(4)],
			DeliveryTimeout: []time.Duration{0, 0, 150 * time.Millisecond, 2 * time.Second}[r.IntN(4)],
			Retries:         []int{0, 2, -1}[r.IntN(3)],
			Compression:     stream.Compression(r.IntN(5)),
		}
		if c.BatchSize != 0 && r.IntN(2) == 0 {
			c.BufferMemory = int64(1200 + r.IntN(2000))
		}
		d := &driver{m: h.m, r: r, acks: c.Acks, name: fmt.Sprintf("%d.%d", life, i), parts: h.parts, quiet: r.IntN(3) == 0}
		if d.acks == stream.AcksDefault {
			d.acks = stream.AcksSynced
		}
		if i < h.names {
			c.Name, d.name, d.named = fmt.Sprint("n", i), fmt.Sprint("n", i), true
			if c.Acks == stream.AcksNone {
				c.Acks, d.acks = stream.AcksWritten, stream.AcksWritten
			}
		}
		d.p = kit.Must(h.eng.NewProducer(context.Background(), c))(h.t)
		d.start(h.t)
		ds = append(ds, d)
	}
	return ds
}

// runProcess is one process: producers, faults, and finally a clean shutdown, a crash or a power cut.
func (h *producerHistory) runProcess(number int) {
	ds := h.drivers(number)
	ctx, end := context.WithCancel(context.Background())
	defer end()
	var working, trouble sync.WaitGroup
	calls := 10 + h.r.IntN(60)
	for _, d := range ds {
		d.life = ctx
		working.Go(func() { d.run(calls) })
	}
	r := rand.New(rand.NewPCG(h.r.Uint64(), 0))
	trouble.Go(func() { h.injectFaults(ctx, r) })

	how := h.r.IntN(4)
	if how < 2 { // a crash or power cut in mid-run
		time.Sleep(time.Duration(h.r.IntN(1+calls*15)) * time.Millisecond)
		var image *vfs.Sim
		h.m.die(how == 0, func() {
			image = h.d.Crash()
			if how == 0 {
				image = h.d.Cut(vfs.Cut{Seed: h.r.Uint64(), Keep: -1})
			}
		})
		end()
		trouble.Wait()
		working.Wait()
		h.heal()
		_ = h.eng.Close() // stops the goroutines of the crashed process
		image.SetFree(-1)
		h.d = &rig.SlowDisk{Sim: image}
		return
	}
	if how == 2 {
		working.Wait()
		end()
		trouble.Wait()
		h.heal()
		time.Sleep(15 * time.Second) // partitions that failed are reopened
	}
	h.note("closing")
	for _, d := range ds {
		c, cancel := context.WithTimeout(context.Background(), time.Duration(h.r.IntN(200))*time.Millisecond)
		if h.r.IntN(2) == 0 {
			c = context.Background()
		}
		_ = d.p.Close(c)
		cancel()
	}
	end()
	trouble.Wait()
	working.Wait()
	h.heal()
	time.Sleep(15 * time.Second)
	kit.Check(h.t, h.eng.Close())
	synctest.Wait()
	h.m.closed()
}

func (h *producerHistory) note(fault string) {
	h.m.mu.Lock()
	defer h.m.mu.Unlock()
	h.m.faults[fault] = true
}

func (h *producerHistory) heal() {
	h.d.OnSync(nil)
	h.d.Inject(nil)
}

// injectFaults may inject intermittent disk faults: failed syncs, a full disk or slow syncs.
func (h *producerHistory) injectFaults(ctx context.Context, r *rand.Rand) {
	kind := []string{"", "sync", "full", "slow"}[r.IntN(4)]
	if h.rolls && kind == "slow" {
		return // a full segment is synced under a lock, which would stall virtual time
	}
	d := h.d
	for ctx.Err() == nil && kind != "" {
		kit.Pause(ctx, time.Duration(r.IntN(300))*time.Millisecond)
		if ctx.Err() != nil {
			return
		}
		part := r.IntN(h.parts)
		dir := fmt.Sprintf("topics/a-%d/", part)
		h.note(kind)
		switch kind {
		case "sync":
			d.Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && strings.Contains(op.Name, dir) {
					h.m.mu.Lock()
					h.m.tainted[int32(part)] = true
					h.m.mu.Unlock()
					return syscall.EIO
				}
				return nil
			})
		case "full":
			d.Inject(func(op vfs.Op) error {
				if strings.Contains(op.Name, dir) && (op.Kind == vfs.OpReserve || op.Kind == vfs.OpCreate) {
					return vfs.ErrNoSpace
				}
				return nil
			})
		case "slow":
			most := 1 + r.IntN(400)
			seed := r.Uint64()
			d.OnSync(func(name string) {
				seed := seed + uint64(time.Now().UnixNano())
				time.Sleep(time.Duration(seed%uint64(most)) * time.Millisecond)
			})
		}
		kit.Pause(ctx, time.Duration(r.IntN(600))*time.Millisecond)
		h.heal()
	}
}
