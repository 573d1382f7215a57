package crash

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// histories is the number of histories of concurrent operations that are checked to be linearizable.
func histories() int { return kit.Rounds(20, 1000) }

const (
	linearClients = 8
	linearOps     = 100 // of each client
)

type linearKind uint8

const (
	linearAppend linearKind = iota // id is appended at offset
	linearRead                     // offset holds id, or nothing (0)
	linearEnd                      // the end is offset
	linearKill                     // a kill; the records below offset survive
	linearCut                      // a power cut; the records below offset survive
)

type linearInput struct {
	kind   linearKind
	id     uint32 // append
	offset int64  // read
	life   int    // append
}

type linearOutput struct {
	id     uint32 // read
	offset int64  // append, end, kill, cut
	synced bool   // append
	maybe  bool   // an unacknowledged append: if it took effect, it is at offset
}

// A linearState is a partition as its clients see it.
type linearState struct {
	ids    []uint32
	synced int64 // records below this offset survive a power cut
	life   int
}

// appendOnlyList allows a power cut to lose a suffix that was not acknowledged as synced. A kill loses nothing. An
// unacknowledged append takes effect only if it is ordered before the crash of its run.
var appendOnlyList = porcupine.Model{
	Init: func() any { return linearState{} },
	Step: func(state, input, output any) (bool, any) {
		s, in, out := state.(linearState), input.(linearInput), output.(linearOutput)
		end := int64(len(s.ids))
		switch in.kind {
		case linearAppend:
			if out.maybe && in.life < s.life {
				return true, s
			}
			if out.offset != end || in.life != s.life {
				return false, s
			}
			s.ids = append(s.ids[:end:end], in.id)
			if out.synced {
				s.synced = end + 1
			}
			return true, s
		case linearRead:
			if in.offset >= end {
				return out.id == 0, s
			}
			return out.id == s.ids[in.offset], s
		case linearEnd:
			return out.offset == end, s
		default:
			if out.offset > end || out.offset < s.synced || in.kind == linearKill && out.offset < end {
				return false, s
			}
			s.ids = s.ids[:out.offset]
			s.life++
			return true, s
		}
	},
	Equal: func(a, b any) bool {
		s, o := a.(linearState), b.(linearState)
		return s.life == o.life && s.synced == o.synced && slices.Equal(s.ids, o.ids)
	},
	DescribeOperation: func(input, output any) string {
		in, out := input.(linearInput), output.(linearOutput)
		switch in.kind {
		case linearAppend:
			return fmt.Sprintf("append(%d) at %d, unanswered %t", in.id, out.offset, out.maybe)
		case linearRead:
			return fmt.Sprintf("read(%d) = %d", in.offset, out.id)
		case linearEnd:
			return fmt.Sprintf("end() = %d", out.offset)
		case linearKill:
			return fmt.Sprintf("kill, end %d", out.offset)
		default:
			return fmt.Sprintf("power cut, end %d", out.offset)
		}
	},
}

// A linearHistory records what the clients of one partition do.
type linearHistory struct {
	eng     *stream.Engine
	tp      stream.TopicPartition
	clock   atomic.Int64
	ids     atomic.Uint32
	end     atomic.Int64 // approximate log end, for choosing offsets to read
	life    int
	stopped atomic.Bool // this run has crashed, so later operations do not count
	mu      struct {
		sync.Mutex
		ops []porcupine.Operation
	}
}

func (h *linearHistory) add(client int, call int64, in linearInput, out linearOutput) {
	op := porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: h.clock.Add(1)}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.ops = append(h.mu.ops, op)
}

// Append, read and end offset of a partition are linearizable, and no reader sees half a batch. (B3, A4)
func TestPartitionIsLinearizable(t *testing.T) {
	start := kit.Seed(t)
	ops := 0
	for s := start; s < start+uint64(histories()); s++ {
		h, err := runLinear(t.Context(), s)
		if err != nil {
			t.Fatalf("seed %d: %v", s, err)
		}
		ops += len(h.mu.ops)
		h.check(t, s)
	}
	t.Logf("%d histories, %d operations", histories(), ops)
}

// check searches for a valid linearization of the operations.
func (h *linearHistory) check(t *testing.T, seed uint64) {
	t.Helper()
	if porcupine.CheckOperations(appendOnlyList, h.mu.ops) {
		return
	}
	_, info := porcupine.CheckOperationsVerbose(appendOnlyList, h.mu.ops, 0)
	f, err := os.CreateTemp(*images, "runnel-linear-*.html")
	if err == nil {
		err = errors.Join(porcupine.Visualize(appendOnlyList, info, f), f.Close())
	}
	t.Fatalf("seed %d: B3: the history is not linearizable; drawn in %s (%v)", seed, f.Name(), err)
}

func runLinear(ctx context.Context, seed uint64) (h *linearHistory, err error) {
	r := random(seed, 6)
	eng, err := stream.OpenMemory(nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	h = &linearHistory{eng: eng, tp: stream.TopicPartition{Topic: "t"}}
	if err := eng.Admin().CreateTopic(ctx, "t",
		stream.TopicConfig{SegmentBytes: int64(between(r, 1, 16)) << 10}); err != nil {
		return nil, err
	}
	return h, h.clients(ctx, seed, linearOps)
}

// clients run until each has done some operations, or until this run is over.
func (h *linearHistory) clients(ctx context.Context, seed uint64, ops int) error {
	shared, err := h.eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	errs := make([]error, linearClients)
	var wg sync.WaitGroup
	for i := range errs {
		r := random(seed, uint64(100+i))
		wg.Go(func() { errs[i] = h.client(ctx, i, r, shared, ops) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (h *linearHistory) client(ctx context.Context, client int, r *rand.Rand, p stream.Producer, ops int) (err error) {
	if client%2 == 1 {
		if p, err = h.eng.NewProducer(ctx, stream.ProducerConfig{}); err != nil {
			return err
		}
	}
	c, err := h.eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: -1, Borrow: client%4 == 0, Visibility: stream.Published})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if err := c.Assign(h.tp); err != nil {
		return err
	}
	for n := 0; n < ops && !h.stopped.Load(); n++ {
		switch k := r.IntN(10); {
		case k < 3:
			rec, in := h.record(r)
			call := h.clock.Add(1)
			rc, err := p.ProduceSync(ctx, rec)
			if err != nil {
				return fmt.Errorf("append: %w", err)
			}
			h.appended(client, call, in, rc)
		case k < 4:
			rs := make([]stream.Record, between(r, 2, 4))
			ins := make([]linearInput, len(rs))
			for i := range rs {
				rec, in := h.record(r)
				rs[i], ins[i] = *rec, in
			}
			n += len(rs) - 1
			call := h.clock.Add(1)
			out, err := p.ProduceAll(ctx, rs, nil)
			if err != nil {
				return fmt.Errorf("append all: %w", err)
			}
			for i := range out {
				h.appended(client, call, ins[i], out[i].Receipt)
			}
		case k < 5:
			rec, in := h.record(r)
			done := make(chan error, 1)
			call := h.clock.Add(1)
			p.Produce(ctx, rec, func(rc stream.Receipt, err error) {
				if err == nil {
					h.appended(client, call, in, rc)
				}
				done <- err
			})
			if chance(r, 0.5) {
				err = <-done
			} else if err = p.Flush(ctx); err == nil {
				err = <-done
			}
			if err != nil {
				return fmt.Errorf("append async: %w", err)
			}
		case k < 8:
			if err := h.read(ctx, client, c, max(0, h.end.Load()+int64(between(r, -8, 2)))); err != nil {
				return err
			}
		default:
			call := h.clock.Add(1)
			ends, err := h.eng.Admin().EndOffsets(ctx, h.tp)
			if err != nil {
				return fmt.Errorf("end: %w", err)
			}
			h.add(client, call, linearInput{kind: linearEnd}, linearOutput{offset: ends[h.tp].Offset})
		}
	}
	return nil
}

// record returns a random record with its id and bytes derived from it.
func (h *linearHistory) record(r *rand.Rand) (*stream.Record, linearInput) {
	id := h.ids.Add(1)
	acks := stream.AcksWritten
	if chance(r, 0.3) {
		acks = stream.AcksSynced
	}
	return &stream.Record{Topic: h.tp.Topic, Value: linearValue(id), Acks: acks}, linearInput{
		kind: linearAppend, id: id, life: h.life,
	}
}

func linearValue(id uint32) []byte {
	r := random(uint64(id), 7)
	return append(binary.BigEndian.AppendUint32(nil, id), fill(r, r.IntN(300))...)
}

func (h *linearHistory) appended(client int, call int64, in linearInput, rc stream.Receipt) {
	h.add(client, call, in, linearOutput{offset: rc.Offset, synced: rc.Acks == stream.AcksSynced})
	h.end.Store(rc.Offset + 1)
}

func (h *linearHistory) read(ctx context.Context, client int, c stream.Consumer, offset int64) error {
	in, out := linearInput{kind: linearRead, offset: offset}, linearOutput{}
	if err := c.Seek(h.tp, offset); err != nil {
		return fmt.Errorf("seek: %w", err)
	}
	call := h.clock.Add(1)
	rs, err := c.Poll(ctx, 1)
	switch {
	case errors.Is(err, stream.ErrOffsetOutOfRange): // after the end
	case err != nil:
		return fmt.Errorf("read at %d: %w", offset, err)
	case len(rs) > 0:
		v := rs[0].Value
		if rs[0].Offset != offset || len(v) < 4 {
			return fmt.Errorf("A4: reading at %d found offset %d with %d bytes", offset, rs[0].Offset, len(v))
		}
		if out.id = binary.BigEndian.Uint32(v); !slices.Equal(v, linearValue(out.id)) {
			return fmt.Errorf("A4: record %d at offset %d is not what was sent", out.id, offset)
		}
	}
	h.add(client, call, in, out)
	return nil
}

// crashHistories is the number of histories of concurrent operations with stops and recoveries in them.
func crashHistories() int { return kit.Rounds(10, 1000) }

// linearRuns is how often the engine is opened in a history with crashes.
const linearRuns = 4

// Append, read and end offset of a partition are linearizable across kills and power cuts. An unacknowledged operation
// may have taken effect, and a power cut may lose a suffix that was not acknowledged as synced. (B3, A1 to A4)
func TestPartitionIsLinearizableAcrossStops(t *testing.T) {
	start := kit.Seed(t)
	begin := time.Now()
	ops, open := 0, 0
	for s := start; s < start+uint64(crashHistories()); s++ {
		h := &linearHistory{tp: stream.TopicPartition{Topic: "t"}}
		if err := catchPanic(func() error { return h.runWithCrashes(t.Context(), s) }); err != nil {
			t.Fatalf("seed %d: %v", s, err)
		}
		ops += len(h.mu.ops)
		for _, op := range h.mu.ops {
			if in := op.Input.(linearInput); in.kind == linearAppend && op.Output.(linearOutput).maybe {
				open++
			}
		}
		h.check(t, s)
	}
	t.Logf("%d histories, %d operations, %d of them appends without an answer, in %.1f s",
		crashHistories(), ops, open, time.Since(begin).Seconds())
}

// A linearStop is the crash that ends a run of the engine.
type linearStop struct {
	kind        linearKind
	disk        *vfs.Sim
	call, until int64 // when the image was taken
}

// runWithCrashes runs the clients, crashes after some disk operation, and continues on the image.
func (h *linearHistory) runWithCrashes(ctx context.Context, seed uint64) (err error) {
	r := random(seed, 13)
	disk := newDisk(seed)
	segment := int64(between(r, 1, 16)) << 10
	o := &stream.Options{MinFree: -1, SyncInterval: time.Millisecond}
	for h.life = range linearRuns {
		disk.SetWriteBack([]float64{0, 0.1, 0.4}[r.IntN(3)])
		// Yield between the end of a sync and its return. The sync does not cover what other goroutines do then.
		var syncing atomic.Bool
		hidden.Of(o).FS = syncFS{disk, func(name string, done bool) {
			syncing.Store(isSegment(name))
			for range 4 {
				runtime.Gosched()
			}
			syncing.Store(syncing.Load() && !done)
		}}
		if h.eng, err = stream.Open(engineDir, o); err != nil {
			return fmt.Errorf("A1/A2: open: %w", err)
		}
		if h.life == 0 {
			err = h.eng.Admin().CreateTopic(ctx, h.tp.Topic, stream.TopicConfig{SegmentBytes: segment})
		} else {
			err = h.recovered(ctx)
		}
		if err != nil {
			return errors.Join(err, h.eng.Close())
		}
		if h.life == linearRuns-1 {
			return errors.Join(h.readEverything(ctx), h.eng.Close())
		}
		// Roughly the number of disk operations that the clients cause, including metadata.
		after, keep, cut := between(r, 1, 250), r.Float64()*1.4-0.2, r.Uint64()
		kind := []linearKind{linearKill, linearCut}[r.IntN(2)]
		h.stopped.Store(false)
		var stop linearStop
		image := func() {
			stop = linearStop{kind: kind, call: h.clock.Add(1)}
			if kind == linearKill {
				stop.disk = disk.Crash()
			} else {
				stop.disk = disk.Cut(vfs.Cut{Seed: cut, Keep: min(max(keep, 0), 1)})
			}
			stop.until = h.clock.Add(1)
			h.stopped.Store(true)
		}
		// Or crash soon after a write that a sync only appears to cover.
		late, soon := chance(r, 0.5), between(r, 1, 4)
		disk.OnOp(func(op vfs.Op) {
			after--
			switch {
			case after > 0 || h.stopped.Load():
			case late && !(op.Kind == vfs.OpWrite && isSegment(op.Name) && syncing.Load()):
			case late:
				late, after = false, soon
			default:
				image()
			}
		})
		err = h.clients(ctx, seed+uint64(h.life)<<32, linearOps/(linearRuns-1))
		disk.OnOp(nil)
		if stop.disk == nil && err == nil {
			image()
		}
		if err = errors.Join(err, h.eng.Close()); err != nil {
			return err
		}
		h.discardAfterCrash(stop)
		disk = stop.disk
	}
	return nil
}

// discardAfterCrash drops the operations that started after a crash. Those in flight lose their results.
func (h *linearHistory) discardAfterCrash(stop linearStop) {
	var kept []porcupine.Operation
	for _, op := range h.mu.ops {
		in := op.Input.(linearInput)
		switch {
		case op.Return < stop.call:
			kept = append(kept, op)
		case op.Call < stop.until && in.kind == linearAppend:
			// The original engine kept running and reported the offset that the record has if it exists.
			op.Output = linearOutput{offset: op.Output.(linearOutput).offset, maybe: true}
			op.Return = stop.until + 1
			kept = append(kept, op)
		}
	}
	h.mu.ops = append(kept, porcupine.Operation{
		ClientId: linearClients, Input: linearInput{kind: stop.kind}, Call: stop.call, Return: stop.until,
	})
	h.clock.Store(stop.until + 1)
}

// recovered records what survived the crash before this run.
func (h *linearHistory) recovered(ctx context.Context) error {
	ends, err := h.eng.Admin().EndOffsets(ctx, h.tp)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return h.eng.Admin().CreateTopic(ctx, h.tp.Topic, stream.TopicConfig{})
	}
	if err != nil {
		return fmt.Errorf("A1/A2: end: %w", err)
	}
	h.mu.ops[len(h.mu.ops)-1].Output = linearOutput{offset: ends[h.tp].Offset}
	h.end.Store(ends[h.tp].Offset)
	return nil
}

// readEverything reads all offsets one by one.
func (h *linearHistory) readEverything(ctx context.Context) error {
	c, err := h.eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: -1, Visibility: stream.Published})
	if err != nil {
		return err
	}
	err = c.Assign(h.tp)
	for at := int64(0); at <= h.end.Load() && err == nil; at++ {
		err = h.read(ctx, linearClients, c, at)
	}
	return errors.Join(err, c.Close(ctx))
}
