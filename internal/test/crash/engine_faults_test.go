package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

var faultRun = flag.Int("faultrun", 0, "the only run of an engine with failing operations to do; 0: all")

// loadFaults is the number of runs with a failing operation and five clients at once.
func loadFaults() int { return kit.Rounds(15, 1000) }

// engineFaults is the number of runs of an engine in which an operation of the disk fails.
func engineFaults() int { return kit.Rounds(45, 4000) }

// The engine survives the failure of any disk operation, once or permanently, in the metadata store or anywhere.
// Nothing acknowledged is lost, errors are typed, and the engine recovers by itself when the disk does. Open must not
// assume that the directory entries of an interrupted Open are durable. (F2 to F4, A1 to A5, A10, C1, E3)
func TestEngineSurvivesFailingOperations(t *testing.T) {
	runEngineFaults(t, engineFaults(), false)
}

// The engine also survives failing operations with four concurrent producers and a committing consumer.
func TestEngineSurvivesFailingOperationsUnderLoad(t *testing.T) {
	runEngineFaults(t, loadFaults(), true)
}

func runEngineFaults(t *testing.T, runs int, load bool) {
	start := kit.Seed(t)
	begin := time.Now()
	n, histories, failed := 0, 0, 0
	for seed := start; n < runs; seed++ {
		dry := &engineFaultRun{seed: seed, load: load}
		if err := dry.bubble(t); err != nil {
			t.Fatalf("seed %d, nothing fails: %v", seed, err)
		}
		ops := dry.fault.count()
		histories++
		// With a prime stride, a short test spans the whole history, and as many seeds as the stride cover every operation.
		for i := 0; i < ops && n < runs; i++ {
			at := 1 + (i*7919+int(seed%1000)*31)%ops
			for j := range 3 {
				x := &engineFaultRun{seed: seed, load: load}
				r := random(seed, uint64(1000+4*at+j))
				x.fault.At, x.fault.Mode = at, []faultMode{faultOnce, faultEver, faultKind, faultTorn}[r.IntN(4)]
				x.fault.Err = []syscall.Errno{syscall.EIO, syscall.ENOSPC}[r.IntN(2)]
				if chance(r, 0.4) {
					x.fault.Path, x.fault.At = "/meta/", 1+at%max(1, dry.metaOps)
				}
				if n++; *faultRun > 0 && n != *faultRun {
					continue
				}
				err := x.bubble(t)
				if x.fault.hit() {
					failed++
				}
				if err != nil {
					t.Fatalf("seed %d, run %d, path %q, %v: %s: %v", seed, n, x.fault.Path, &x.fault, x.step, err)
				}
			}
		}
	}
	t.Logf("%d histories, %d runs, %d with a failure, in %.1f s", histories, n, failed, time.Since(begin).Seconds())
}

// An engineFaultRun is a short history of an engine whose disk fails at some time and works again later.
type engineFaultRun struct {
	seed    uint64
	load    bool
	fault   fault
	metaOps int

	r     *rand.Rand
	disk  *vfs.Sim
	eng   *stream.Engine
	led   *faultLedger
	step  string
	names map[string]stream.Producer
	plain stream.Producer
	grown bool // the second topic may have another partition
	third int  // topic c: 0 absent, 1 unknown, 2 present

	mu struct {
		sync.Mutex
		metaDown bool
		clean    bool // nothing may fail any more
		missed   map[ledgerName]missedRecord
	}
}

// A missedRecord is a named producer's unacknowledged record.
type missedRecord struct {
	rec      *ledgerRecord
	sequence int64
}

const (
	faultGroup    = "g"
	faultTopicA   = "a"
	faultTopicB   = "b"
	faultTopicC   = "c"
	faultPatience = 2 * time.Minute // of virtual time
	faultTries    = 5               // attempts at a call that later steps depend on
)

var faultParts = []stream.TopicPartition{{Topic: faultTopicA}, {Topic: faultTopicA, Partition: 1}, {Topic: faultTopicB}}

// bubble runs the history in virtual time: probes, retries and background syncs happen when all goroutines are blocked.
func (x *engineFaultRun) bubble(t *testing.T) (err error) {
	defer sizeJournal(x.seed)()
	synctest.Test(t, func(t *testing.T) { err = catchPanic(func() error { return x.play(t.Context()) }) })
	return err
}

func (x *engineFaultRun) play(ctx context.Context) (err error) {
	x.r = random(x.seed, 12)
	x.led = newFaultLedger()
	x.mu.missed = map[ledgerName]missedRecord{}
	x.disk = newDisk(x.seed)
	x.fault.install(x.disk)
	x.step = "open"
	if x.fault.At == 0 {
		x.disk.Inject(func(op vfs.Op) error {
			if inMeta(op.Name) {
				x.mu.Lock()
				x.metaOps++
				x.mu.Unlock()
			}
			return x.fault.rule(op)
		})
	}
	defer func() {
		if x.eng != nil {
			err = errors.Join(err, x.closeEngine())
		}
	}()
	if err := x.open(ctx); err != nil {
		return err
	}
	if err := x.topics(ctx); err != nil {
		return err
	}
	if x.load {
		err = x.clients(ctx)
	} else {
		for range 14 {
			if err = errors.Join(x.act(ctx), x.led.err()); err != nil {
				break
			}
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(x.checkAfterFault(ctx), x.led.err())
}

func inMeta(name string) bool { return (&fault{Path: "/meta/"}).matches(name) }

func (x *engineFaultRun) options() *stream.Options {
	return &stream.Options{
		FS: x.disk, MinFree: -1, SyncInterval: 10 * time.Millisecond,
		Events: stream.Events{
			PartitionState: func(tp stream.TopicPartition, s stream.PartitionState, err error) {
				if s == stream.PartitionFailed {
					x.led.failed(tp)
				}
				if s == stream.PartitionDamaged || s != stream.PartitionOK && x.isClean() {
					x.led.wrong(fmt.Errorf("F4: partition %v is %v: %w", tp, s, err))
				}
			},
			MetaFailed: func(err error) {
				if x.isClean() {
					x.led.wrong(fmt.Errorf("F4: the disk works, and the metadata store: %w", err))
				}
				x.meta(true)
			},
			MetaRecovered:  func() { x.meta(false) },
			StrayDirectory: func(from, to string) { x.led.wrong(fmt.Errorf("A10: directory %s is a stray, now %s", from, to)) },
			OffsetClamped: func(group string, tp stream.TopicPartition, from, to int64) {
				if group == faultGroup {
					x.led.wrong(fmt.Errorf("E3: offset in %v clamped from %d to %d", tp, from, to))
				}
			},
		},
	}
}

func (x *engineFaultRun) meta(down bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.metaDown = down
}

func (x *engineFaultRun) isClean() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.clean
}

// checkError checks the error of a call.
func (x *engineFaultRun) checkError(what string, err error) error {
	if err == nil {
		return nil
	}
	if x.fault.hit() && !x.isClean() {
		for _, k := range []error{stream.ErrMetaFailed, stream.ErrPartitionFailed, stream.ErrDiskFull, stream.ErrStorage} {
			if errors.Is(err, k) {
				return nil
			}
		}
	}
	return fmt.Errorf("F2/F4: %s: unexpected error: %w", what, err)
}

// checkOpenError is checkError for Open, which may also return errors of the file system.
func (x *engineFaultRun) checkOpenError(err error) error {
	if x.fault.hit() && !x.isClean() && x.fault.caused(err) && !errors.Is(err, stream.ErrCorrupt) {
		return nil
	}
	return x.checkError("open", err)
}

// open opens the engine. If the fault prevents that, it ends the fault.
func (x *engineFaultRun) open(ctx context.Context) error {
	x.names, x.plain = map[string]stream.Producer{}, nil
	x.meta(false)
	var err error
	for range faultTries {
		if x.eng, err = stream.Open(engineDir, x.options()); err == nil {
			return nil
		}
		x.eng = nil
		if err := x.checkOpenError(err); err != nil {
			return err
		}
		if x.fault.Mode != faultOnce && x.fault.Mode != faultTorn {
			x.fault.disable()
		}
	}
	return fmt.Errorf("F2/F4: the disk works again: %w", err)
}

// closeEngine closes the engine.
func (x *engineFaultRun) closeEngine() error {
	err := x.eng.Close()
	x.eng = nil
	return x.checkError("close", err)
}

// topics creates the history's topics. While the disk fails, it is unknown whether they exist.
func (x *engineFaultRun) topics(ctx context.Context) error {
	x.step = "create"
	for i, name := range []string{faultTopicA, faultTopicB} {
		if err := x.create(ctx, name, 2-i); err != nil {
			return err
		}
	}
	return nil
}

func (x *engineFaultRun) create(ctx context.Context, name string, n int) (err error) {
	for range faultTries {
		err = x.eng.Admin().CreateTopic(ctx, name, stream.TopicConfig{Partitions: n, SegmentBytes: 2 << 10})
		if err == nil || errors.Is(err, stream.ErrTopicExists) && x.fault.hit() {
			return nil
		}
		if err := x.checkError("create topic", err); err != nil {
			return err
		}
		if x.fault.Mode != faultOnce && x.fault.Mode != faultTorn {
			x.fault.disable()
		}
		if err := x.awaitRecovery(ctx); err != nil {
			return err
		}
	}
	return fmt.Errorf("F4: the disk works again: %w", err)
}

// act performs the next random action.
func (x *engineFaultRun) act(ctx context.Context) error {
	tp := faultParts[x.r.IntN(len(faultParts))]
	switch n := x.r.IntN(100); {
	case n < 30:
		x.step = "produce"
		return x.produce(ctx, 0, x.r, tp)
	case n < 45:
		x.step = "produce all"
		return x.produceAll(ctx)
	case n < 65:
		x.step = "produce by name"
		return x.produceNamed(ctx, 0, x.r, tp, producerNames[x.r.IntN(len(producerNames))])
	case n < 85:
		x.step = "consume"
		return x.consume(ctx, x.r)
	case n < 91:
		x.step = "background"
		time.Sleep(20 * time.Millisecond)
		return nil
	case n < 94:
		x.step = "add partitions"
		if x.grown {
			return nil
		}
		x.grown = true
		return x.checkError(x.step, x.eng.Admin().AddPartitions(ctx, faultTopicB, 2))
	case n < 97:
		x.step = "create another topic"
		if x.third > 0 {
			return nil
		}
		x.third = 1
		err := x.eng.Admin().CreateTopic(ctx, faultTopicC, stream.TopicConfig{Partitions: 1})
		if err == nil {
			x.third = 2
		}
		return x.checkError(x.step, err)
	default:
		x.step = "close and open"
		return errors.Join(x.closeEngine(), x.open(ctx))
	}
}

// clients runs four producers and a consumer concurrently.
func (x *engineFaultRun) clients(ctx context.Context) error {
	x.step = "clients"
	if _, err := x.producer(ctx); err != nil {
		if err := x.checkError("producer", err); err != nil {
			return err
		}
		x.fault.disable()
		if err := x.awaitRecovery(ctx); err != nil {
			return err
		}
		if _, err := x.producer(ctx); err != nil {
			return err
		}
	}
	for _, name := range producerNames {
		if _, err := x.named(ctx, name); err != nil {
			if err := x.checkError("producer by name", err); err != nil {
				return err
			}
		}
	}
	errs := make([]error, 5)
	var wg sync.WaitGroup
	for i := range errs {
		r := random(x.seed, uint64(300+i))
		wg.Go(func() {
			for range 12 {
				tp := faultParts[r.IntN(len(faultParts))]
				var err error
				switch {
				case i == 4:
					err = x.consume(ctx, r)
				case i < len(producerNames) && x.names[producerNames[i]] != nil:
					err = x.produceNamed(ctx, i, r, tp, producerNames[i])
				default:
					err = x.produce(ctx, i, r, tp)
				}
				if err != nil {
					errs[i] = err
					return
				}
				if chance(r, 0.2) {
					time.Sleep(time.Duration(r.IntN(200)) * time.Millisecond)
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// awaitRecovery waits until the engine reports that it has recovered.
func (x *engineFaultRun) awaitRecovery(ctx context.Context) error {
	var hs []stream.PartitionHealth
	for range faultPatience / (50 * time.Millisecond) {
		time.Sleep(50 * time.Millisecond)
		x.mu.Lock()
		well := !x.mu.metaDown
		x.mu.Unlock()
		var err error
		if hs, err = x.eng.Admin().Health(ctx); err != nil {
			return fmt.Errorf("F4: health: %w", err)
		}
		for _, h := range hs {
			well = well && h.State == stream.PartitionOK
		}
		if well {
			return nil
		}
	}
	return fmt.Errorf("F4: the disk has worked for %v, but (metadata store down: %t) %+v", faultPatience, x.mu.metaDown, hs)
}

// checkAfterFault ends the fault and checks that the engine works and has all data: now, after a power cut, and after
// Close and Open.
func (x *engineFaultRun) checkAfterFault(ctx context.Context) error {
	x.fault.disable()
	x.step = "healed"
	if err := x.awaitRecovery(ctx); err != nil {
		return err
	}
	x.mu.Lock()
	x.mu.clean = true
	x.mu.Unlock()
	if err := x.use(ctx); err != nil {
		return err
	}
	if err := x.check(ctx, false); err != nil {
		return err
	}
	x.step = "healed, power cut"
	cut := x.disk.Cut(vfs.Cut{Seed: x.seed, Keep: float64(x.seed%3) / 2})
	disk := x.disk
	if err := x.closeEngine(); err != nil {
		return err
	}
	x.disk = cut
	if err := errors.Join(x.open(ctx), x.check(ctx, true), x.closeEngine()); err != nil {
		return err
	}
	x.step = "healed, close and open"
	x.disk = disk
	if err := x.open(ctx); err != nil {
		return err
	}
	return errors.Join(x.check(ctx, false), x.use(ctx), x.check(ctx, false))
}

func (x *engineFaultRun) drawAcks(r *rand.Rand) stream.Acks {
	return []stream.Acks{
		stream.AcksSynced, stream.AcksSynced, stream.AcksWritten, stream.AcksWritten, stream.AcksNone,
	}[r.IntN(5)]
}

func (x *engineFaultRun) producer(ctx context.Context) (stream.Producer, error) {
	if x.plain == nil {
		p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		if err != nil {
			return nil, err
		}
		x.plain = p
	}
	return x.plain, nil
}

func (x *engineFaultRun) named(ctx context.Context, name string) (stream.Producer, error) {
	if x.names[name] == nil {
		p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Name: name, Partitioner: stream.ManualPartitioner()})
		if err != nil {
			return nil, err
		}
		x.names[name] = p
	}
	return x.names[name], nil
}

func (x *engineFaultRun) produce(ctx context.Context, client int, r *rand.Rand, tp stream.TopicPartition) error {
	p, err := x.producer(ctx)
	if err != nil {
		return x.checkError("producer", err)
	}
	return x.send(ctx, p, x.led.sending(client, "", tp, x.drawAcks(r)), 0)
}

// send sends or resends a record and notes the result.
func (x *engineFaultRun) send(ctx context.Context, p stream.Producer, rec *ledgerRecord, sequence int64) error {
	acks := rec.acks
	rc, err := p.ProduceSync(ctx, &stream.Record{
		Topic: rec.tp.Topic, Partition: rec.tp.Partition, Value: ledgerValue(rec.id), Sequence: sequence, Acks: acks,
	})
	x.led.answered(rec, rc, err)
	if sequence != 0 && errors.Is(err, stream.ErrPartitionFailed) && !errors.Is(err, stream.ErrOutcomeUnknown) {
		// An earlier record of this producer may have been lost with its partition. Asking for the sequence abandons it.
		_, err = p.LastSequence(ctx, rec.tp)
		return x.checkError("last sequence", err)
	}
	return x.checkError("produce", err)
}

func (x *engineFaultRun) produceAll(ctx context.Context) error {
	p, err := x.producer(ctx)
	if err != nil {
		return x.checkError("producer", err)
	}
	var recs []*ledgerRecord
	var rs []stream.Record
	for range between(x.r, 2, 12) {
		rec := x.led.sending(0, "", faultParts[x.r.IntN(len(faultParts))], x.drawAcks(x.r))
		recs = append(recs, rec)
		rs = append(rs, stream.Record{
			Topic: rec.tp.Topic, Partition: rec.tp.Partition, Value: ledgerValue(rec.id), Acks: rec.acks,
		})
	}
	out, err := p.ProduceAll(ctx, rs, nil)
	if len(out) != len(rs) {
		return fmt.Errorf("A1: %d results for %d records, error %w", len(out), len(rs), err)
	}
	for i, res := range out {
		x.led.answered(recs[i], res.Receipt, res.Err)
		if err := x.checkError("produce all", res.Err); err != nil {
			return err
		}
	}
	return x.checkError("produce all", err)
}

// produceNamed sends a record with a sequence. An unacknowledged record must be resent or abandoned before its producer
// sends the next. (C1)
func (x *engineFaultRun) produceNamed(
	ctx context.Context, client int, r *rand.Rand, tp stream.TopicPartition, name string,
) error {
	p, err := x.named(ctx, name)
	if err != nil {
		return x.checkError("producer by name", err)
	}
	k := ledgerName{name, tp}
	x.mu.Lock()
	s, again := x.mu.missed[k]
	x.mu.Unlock()
	if again && chance(r, 0.3) {
		if _, err := p.LastSequence(ctx, tp); err != nil {
			return x.checkError("last sequence", err)
		}
		again = false
	}
	if !again {
		acks := stream.AcksWritten
		if chance(r, 0.5) {
			acks = stream.AcksSynced
		}
		s = missedRecord{x.led.sending(client, name, tp, acks), x.led.next(name, tp)}
	}
	for i := range between(r, 1, 3) {
		s.rec.again = again || i > 0
		if err := x.send(ctx, p, s.rec, s.sequence); err != nil {
			return err
		}
		if s.rec.fate == fateKept {
			break
		}
		if chance(r, 0.5) {
			time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond)
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.mu.missed, k)
	if s.rec.fate != fateKept {
		x.mu.missed[k] = s
	}
	return nil
}

// consume reads from the committed offsets and commits. (E3)
func (x *engineFaultRun) consume(ctx context.Context, r *rand.Rand) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: faultGroup, ManualCommit: true, Reset: stream.ResetEarliest, MaxWait: -1,
	})
	if err != nil {
		return x.checkError("consumer", err)
	}
	defer func() { err = errors.Join(err, x.checkError("close of a consumer", c.Close(ctx))) }()
	if err := c.Assign(faultParts...); err != nil {
		return x.checkError("assign", err)
	}
	for range between(r, 1, 3) {
		if _, err := c.Poll(ctx, between(r, 1, 20)); err != nil {
			return x.checkError("poll", err)
		}
		o := stream.Offsets{}
		for _, tp := range faultParts {
			if at, err := c.Position(tp); err == nil {
				o[tp] = stream.OffsetMetadata{Offset: at}
			} else if err := x.checkError("position", err); err != nil && !errors.Is(err, stream.ErrNoOffset) {
				return err
			}
		}
		x.led.committing(o)
		if err := c.Commit(ctx); err != nil {
			return x.checkError("commit", err)
		}
		x.led.committed(o)
	}
	return nil
}

// use makes every kind of call once. None may fail.
func (x *engineFaultRun) use(ctx context.Context) error {
	for i, tp := range faultParts {
		rec := x.led.sending(0, "", tp, stream.AcksSynced)
		p, err := x.producer(ctx)
		if err != nil {
			return fmt.Errorf("F4: %w", err)
		}
		if err := x.send(ctx, p, rec, 0); err != nil {
			return err
		}
		name := producerNames[i%len(producerNames)]
		if err := x.produceNamed(ctx, i, x.r, tp, name); err != nil {
			return err
		}
	}
	if err := x.consume(ctx, x.r); err != nil {
		return err
	}
	const topic = "last"
	return errors.Join(x.eng.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}), x.eng.Admin().DeleteTopic(ctx, topic))
}

// check compares what the engine holds with what it has acknowledged.
func (x *engineFaultRun) check(ctx context.Context, cut bool) error {
	infos, err := x.eng.Admin().Topics(ctx)
	if err != nil {
		return err
	}
	there := map[string]int{}
	for _, info := range infos {
		there[info.Name] = info.Partitions
	}
	if b := there[faultTopicB]; there[faultTopicA] != 2 || b != 1 && !(x.grown && b == 2) ||
		x.third == 2 && there[faultTopicC] != 1 || x.third == 0 && there[faultTopicC] != 0 {
		return fmt.Errorf("A10: there are %v (%t, %d)", there, x.grown, x.third)
	}
	ends, err := x.eng.Admin().EndOffsets(ctx, faultParts...)
	if err != nil {
		return err
	}
	total := 0
	for _, o := range ends {
		total += int(o.Offset)
	}
	got, err := readAll(ctx, x.eng, faultParts, total)
	if err != nil {
		return err
	}
	for _, tp := range faultParts {
		got[tp] = got[tp][:len(got[tp]):len(got[tp])]
	}
	if err := x.led.checkRecords(got, cut); err != nil {
		return err
	}
	return x.checkState(ctx, got, ends)
}

// checkState checks the group's offsets and the named producers' sequences.
func (x *engineFaultRun) checkState(
	ctx context.Context, got map[stream.TopicPartition][]stream.Record, ends stream.Offsets,
) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: faultGroup, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	is, err := c.Committed(ctx, faultParts...)
	if err != nil {
		return err
	}
	if err := x.led.checkCommits(is, ends); err != nil {
		return err
	}
	for _, name := range producerNames {
		p, err := x.named(ctx, name)
		if err != nil {
			return fmt.Errorf("C1: %w", err)
		}
		for _, tp := range faultParts {
			last := int64(0)
			for i := range got[tp] {
				r := &got[tp][i]
				seq, err := sequenceOf(r)
				if err != nil {
					return err
				}
				if seq > 0 && x.led.nameOf(r) == name {
					last = max(last, seq)
				}
			}
			is, err := p.LastSequence(ctx, tp)
			if err == nil && is != last {
				err = fmt.Errorf("it is %d", is)
			}
			if err != nil {
				return fmt.Errorf("C1: last sequence of %s in %v, in the log %d: %w", name, tp, last, err)
			}
		}
	}
	return nil
}

// Partitions that fail together reopen together, each with a greater leader epoch. Their later writes are readable
// after Close and Open. (A5, F4)
func TestPartitionsThatFailedTogether(t *testing.T) {
	for round := range kit.Size(30, 300) {
		var err error
		synctest.Test(t, func(t *testing.T) {
			err = catchPanic(func() error { return failTogether(t.Context(), uint64(round)) })
		})
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
	}
}

func failTogether(ctx context.Context, seed uint64) (err error) {
	const partitions = 8
	disk := vfs.NewSim(seed)
	o := &stream.Options{FS: disk, MinFree: -1}
	eng, err := stream.Open(engineDir, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	if err := eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: partitions}); err != nil {
		return err
	}
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return err
	}
	var tps []stream.TopicPartition
	rs := make([]stream.Record, partitions)
	for i := range rs {
		rs[i] = stream.Record{Topic: "t", Partition: int32(i), Value: []byte("value"), Acks: stream.AcksSynced}
		tps = append(tps, stream.TopicPartition{Topic: "t", Partition: int32(i)})
	}
	all := func() error {
		out, err := p.ProduceAll(ctx, rs, nil)
		for _, r := range out {
			err = errors.Join(err, r.Err)
		}
		return err
	}
	if err := all(); err != nil {
		return err
	}
	eng.Broker().SuspendJournal(true)
	disk.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && isSegment(op.Name) {
			return syscall.EIO
		}
		return nil
	})
	if err := all(); !errors.Is(err, stream.ErrPartitionFailed) {
		return fmt.Errorf("F4: no sync succeeds: %w", err)
	}
	disk.Inject(nil)
	time.Sleep(faultPatience)
	if err := all(); err != nil {
		return fmt.Errorf("F4: the disk works again: %w", err)
	}
	if err := eng.Close(); err != nil {
		return err
	}
	if eng, err = stream.Open(engineDir, o); err != nil {
		return err
	}
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return err
	}
	n := 0
	for _, end := range ends {
		n += int(end.Offset)
	}
	_, err = readAll(ctx, eng, tps, n)
	return err
}

// A partition whose partition.metadata could not be synced writes it again, although the file reads well. (F4)
func TestFailedSyncOfTheTopicID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		eng := kit.Must(stream.Open(engineDir, &stream.Options{FS: disk, MinFree: -1}))(t)
		defer eng.Close()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
		p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
		name := dirOf(part("t", 0)) + "/" + kindMetadata
		disk.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && op.Name == name {
				return syscall.EIO
			}
			return nil
		})
		if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}); err == nil {
			t.Fatal("the sync has not failed")
		}
		disk.Inject(nil)
		time.Sleep(faultPatience)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
		durable := kit.Must(readWhole(disk.Cut(vfs.Cut{}), name))(t)
		kit.Eq(t, "after a power cut", string(durable), string(kit.Must(readWhole(disk, name))(t)))
	})
}
