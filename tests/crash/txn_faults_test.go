package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

var txnFaultRun = flag.Int("txnfaultrun", 0, "the only run of transactions with failing operations to do; 0: all")

// txnFaults is the number of runs of transactions in which an operation of the disk fails.
func txnFaults() int { return kit.Rounds(30, 1000) }

// A commit is refused or complete whichever disk operation fails, once or permanently, especially a sync of one of its
// partitions before the marker is durable. When the disk works again, readers reach the end of every partition. Each
// transaction and its offsets match the reported result, also after a power cut. (D1, D3, D5, F4)
func TestTransactionsSurviveFailingOperations(t *testing.T) {
	start := kit.Seed(t)
	begin := time.Now()
	n, failed := 0, 0
	var refused, unknown, committed int
	for seed := start; n < txnFaults(); seed++ {
		dry := &txnFaultPlay{engineFaultRun: &engineFaultRun{seed: seed}}
		if err := dry.bubble(t, dry.play); err != nil {
			t.Fatalf("seed %d, nothing fails: %v", seed, err)
		}
		for i := 0; i < 60 && n < txnFaults(); i++ {
			x := dry.withFault(random(seed, uint64(2000+i)))
			if n++; *txnFaultRun > 0 && n != *txnFaultRun {
				continue
			}
			err := x.bubble(t, x.play)
			if x.fault.hit() {
				failed++
			}
			if err != nil {
				t.Fatalf("seed %d, run %d, path %q, %v: %s: %v", seed, n, x.fault.Path, &x.fault, x.step, err)
			}
			refused, unknown, committed = refused+x.refused, unknown+x.unknown, committed+x.committed
		}
	}
	t.Logf("%d runs, %d with a failure, %d transactions committed, %d refused, %d left with an unknown outcome, in %.1f s", n, failed, committed, refused, unknown, time.Since(begin).Seconds())
}

// A fault can be drawn for a history that has synced no records.
func TestTransactionFaultWithoutSyncs(t *testing.T) {
	dry := &txnFaultPlay{engineFaultRun: &engineFaultRun{}}
	dry.fault.mu.n = 1
	for seed := range uint64(20) {
		kit.Eq(t, "failing operation", dry.withFault(random(seed, 0)).fault.At, 1)
	}
}

// A txnFaultPlay is a short history of transactions on a disk that fails at some time and works again later.
type txnFaultPlay struct {
	*engineFaultRun
	syncs []int // operations that sync a segment or the journal, when nothing fails
	ids   map[string]stream.Producer
	txns  []*faultTxn
	sent  int

	refused, unknown, committed int
}

// A faultTxn is the model of a transaction.
type faultTxn struct {
	sent   map[string]stream.TopicPartition // values that were not refused
	broken bool                             // a value was refused, so it cannot commit
	state  txnState
	moved  bool // it has offsets
	at     int64
}

// withFault returns the history of x, which has been played without a fault, with a random one. Half of the faults are
// aimed at a sync of records, if there is any.
func (x *txnFaultPlay) withFault(r *rand.Rand) *txnFaultPlay {
	next := &txnFaultPlay{engineFaultRun: &engineFaultRun{seed: x.seed}}
	f := &next.fault
	f.At = 1 + r.IntN(x.fault.count())
	f.Mode = []faultMode{faultOnce, faultEver, faultKind, faultTorn}[r.IntN(4)]
	f.Err = []syscall.Errno{syscall.EIO, syscall.ENOSPC}[r.IntN(2)]
	switch aim := r.IntN(4); {
	case aim < 2 && len(x.syncs) > 0:
		f.At = x.syncs[r.IntN(len(x.syncs))]
	case aim == 2:
		f.Path, f.At = "/meta/", 1+r.IntN(max(1, x.metaOps))
	}
	return next
}

func (x *txnFaultPlay) play(ctx context.Context) (err error) {
	x.r = random(x.seed, 13)
	x.led = newFaultLedger()
	x.ids = map[string]stream.Producer{}
	x.disk = newDisk(x.seed)
	x.fault.install(x.disk)
	if x.fault.At == 0 {
		x.disk.Inject(func(op vfs.Op) error {
			err := x.fault.rule(op)
			x.mu.Lock()
			defer x.mu.Unlock()
			if inMeta(op.Name) {
				x.metaOps++
			}
			if op.Kind == vfs.OpSync && (isSegment(op.Name) || isJournal(op.Name)) {
				x.syncs = append(x.syncs, x.fault.count())
			}
			return err
		})
	}
	x.step = "open"
	defer func() {
		if x.eng != nil {
			err = errors.Join(err, x.shut())
		}
	}()
	if err := errors.Join(x.open(ctx), x.topics(ctx)); err != nil {
		return err
	}
	for range 12 {
		if err := errors.Join(x.turn(ctx), x.led.err()); err != nil {
			return err
		}
	}
	return errors.Join(x.checkAfterFault(ctx, x.use, x.check, x.shut), x.led.err())
}

// shut closes the engine, which ends open transactions.
func (x *txnFaultPlay) shut() error {
	x.ids = map[string]stream.Producer{}
	err := x.eng.Close()
	x.eng = nil
	return x.allows("close", err)
}

// allows checks the error of a transactional call.
func (x *txnFaultPlay) allows(what string, err error) error {
	if x.fault.hit() && !x.isClean() {
		for _, k := range []error{stream.ErrTxnAborted, stream.ErrConcurrentTransactions, stream.ErrOutcomeUnknown} {
			if errors.Is(err, k) {
				return nil
			}
		}
	}
	return x.checkError(what, err)
}

// backOff lets time pass, and ends the fault after enough attempts.
func (x *txnFaultPlay) backOff(try int) {
	if try >= faultTries {
		x.fault.disable()
	}
	time.Sleep(min(100*time.Millisecond<<try, 3*time.Second))
}

// faultAttempts is the total number of attempts. The disk works again for most of them.
const faultAttempts = 4 * faultTries

// turn performs the next random action.
func (x *txnFaultPlay) turn(ctx context.Context) error {
	if chance(x.r, 0.1) {
		x.step = "close and open"
		return errors.Join(x.shut(), x.open(ctx))
	}
	id := txnNames[x.r.IntN(len(txnNames))]
	if chance(x.r, 0.2) {
		delete(x.ids, id) // another producer takes over
	}
	x.step = "producer"
	for try := 0; x.ids[id] == nil; try++ {
		p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()})
		if err == nil {
			x.ids[id] = p
			break
		}
		if err := x.allows("producer", err); err != nil || try == faultAttempts {
			return fmt.Errorf("D4: no producer of %s, try %d: %w", id, try, errors.Join(err))
		}
		x.backOff(try)
	}
	x.step = "begin"
	tx, err := x.ids[id].Begin(ctx)
	if err != nil {
		return fmt.Errorf("D1: begin: %w", err)
	}
	t := &faultTxn{sent: map[string]stream.TopicPartition{}}
	x.txns = append(x.txns, t)
	x.step = "send"
	if err := x.send(ctx, tx, t); err != nil {
		return err
	}
	if chance(x.r, 0.05) {
		x.step = "left open"
		t.state = txnAborted
		delete(x.ids, id)
		return nil
	}
	if chance(x.r, 0.2) {
		time.Sleep(500 * time.Millisecond) // lets a failed partition recover
	}
	if chance(x.r, 0.25) {
		x.step = "abort"
		return x.abort(ctx, id, tx, t)
	}
	x.step = "commit"
	return x.commit(ctx, id, tx, t)
}

// send sends a record to each partition, and perhaps offsets.
func (x *txnFaultPlay) send(ctx context.Context, tx stream.Txn, t *faultTxn) error {
	for _, tp := range faultParts {
		x.sent++
		value := fmt.Sprintf("%08d/%d", x.sent, len(x.txns)-1)
		acks := []stream.Acks{stream.AcksWritten, stream.AcksWritten, stream.AcksSynced}[x.r.IntN(3)]
		_, err := tx.ProduceSync(ctx, &stream.Record{
			Topic: tp.Topic, Partition: tp.Partition, Value: []byte(value), Acks: acks,
		})
		if err == nil {
			t.sent[value] = tp
			continue
		}
		t.broken = true
		if err := x.allows("produce", err); err != nil {
			return err
		}
	}
	if !chance(x.r, 0.6) || t.broken {
		return nil
	}
	ends, err := x.eng.Admin().EndOffsets(ctx, faultParts[0])
	if err != nil {
		return x.allows("end offsets", err)
	}
	// The offset is below the end of what this transaction sent, so it exists if the transaction commits.
	at := x.r.Int64N(ends[faultParts[0]].Offset)
	err = tx.SendOffsets(ctx, stream.GroupMetadata{Group: faultGroup, Generation: -1}, stream.Offsets{
		faultParts[0]: {Offset: at, LeaderEpoch: -1, Metadata: fmt.Sprint(len(x.txns) - 1)},
	})
	if err == nil {
		t.moved, t.at = true, at
		return nil
	}
	t.broken = errors.Is(err, stream.ErrTxnAborted)
	return x.allows("offsets", err)
}

// commit retries until the outcome is known, or abandons the transaction.
func (x *txnFaultPlay) commit(ctx context.Context, id string, tx stream.Txn, t *faultTxn) error {
	doubt := false
	for try := range faultAttempts {
		err := tx.Commit(ctx)
		if err == nil {
			if t.broken {
				return errors.New("D1: a transaction of which something was refused has been committed")
			}
			t.state = txnCommitted
			x.committed++
			return nil
		}
		if err := x.allows("commit", err); err != nil {
			return err
		}
		if errors.Is(err, stream.ErrTxnAborted) {
			x.refused++
			return x.abort(ctx, id, tx, t)
		}
		doubt = doubt || errors.Is(err, stream.ErrOutcomeUnknown)
		if chance(x.r, 0.2) { // no more retries: the id's next producer or a shutdown ends it
			t.state = txnAborted
			if doubt {
				t.state = txnCommitting
				x.unknown++
			}
			delete(x.ids, id)
			return nil
		}
		x.backOff(try)
	}
	return errors.New("D3: the disk works again, and the commit gets no answer")
}

func (x *txnFaultPlay) abort(ctx context.Context, id string, tx stream.Txn, t *faultTxn) error {
	t.state = txnAborted
	for try := range faultAttempts {
		err := tx.Abort(ctx)
		if err == nil {
			return nil
		}
		if err := x.allows("abort", err); err != nil {
			return err
		}
		if chance(x.r, 0.2) {
			delete(x.ids, id)
			return nil
		}
		x.backOff(try)
	}
	return errors.New("D3: the disk works again, and the abort gets no answer")
}

// use commits once more for every id, with a new producer. The only error allowed is that the previous transaction is
// still ending.
func (x *txnFaultPlay) use(ctx context.Context) error {
	for _, id := range txnNames {
		err := x.retryWhileEnding(func() (err error) {
			x.ids[id], err = x.eng.NewProducer(ctx, stream.ProducerConfig{
				TransactionalID: id, Partitioner: stream.ManualPartitioner(),
			})
			return err
		})
		if err != nil {
			return fmt.Errorf("D4: producer of %s: %w", id, err)
		}
		tx, err := x.ids[id].Begin(ctx)
		if err != nil {
			return fmt.Errorf("D4: begin: %w", err)
		}
		t := &faultTxn{sent: map[string]stream.TopicPartition{}}
		x.txns = append(x.txns, t)
		err = x.send(ctx, tx, t)
		if err == nil {
			err = x.retryWhileEnding(func() error { return tx.Commit(ctx) })
		}
		if err != nil || t.broken {
			return fmt.Errorf("D1: the disk works again, broken %t: %w", t.broken, err)
		}
		t.state = txnCommitted
	}
	return nil
}

// retryWhileEnding retries call until the previous transaction has ended.
func (x *txnFaultPlay) retryWhileEnding(call func() error) (err error) {
	for range faultTries {
		if err = call(); !errors.Is(err, stream.ErrConcurrentTransactions) {
			return err
		}
		time.Sleep(time.Second)
	}
	return err
}

// check compares what readers see with the reported results, which a power cut must not change.
func (x *txnFaultPlay) check(ctx context.Context, _ bool) error {
	var got map[stream.TopicPartition][]stream.Record
	for range faultPatience / time.Second {
		ends, err := x.eng.Admin().EndOffsets(ctx, faultParts...)
		if err != nil {
			return fmt.Errorf("F4: end offsets: %w", err)
		}
		if got, err = readAs(ctx, x.eng, faultParts, ends, stream.ReadCommitted); err == nil {
			break
		}
		got = nil
		time.Sleep(time.Second) // lets the engine retry a failed marker write
	}
	if got == nil {
		return errors.New("D3: readers of committed records do not come to the end")
	}
	seen := make([]int, len(x.txns))
	for _, tp := range faultParts {
		last := ""
		for i := range got[tp] {
			value := string(got[tp][i].Value)
			var number, n int
			if _, err := fmt.Sscanf(value, "%d/%d", &number, &n); err != nil || n >= len(x.txns) || value <= last {
				return fmt.Errorf("A4/B2: %q follows %q in %v, error %v", value, last, tp, err)
			}
			last = value
			if at, ok := x.txns[n].sent[value]; !ok || at != tp {
				return fmt.Errorf("D1: record %q of %v is seen, which was refused", value, tp)
			}
			seen[n]++
		}
	}
	moved := -1
	for n, t := range x.txns {
		switch is := seen[n]; {
		case is != 0 && is != len(t.sent):
			return fmt.Errorf("D1: %d of %d records of transaction %d are seen, which was %v", is, len(t.sent), n, t.state)
		case is == 0 && t.state == txnCommitted:
			return fmt.Errorf("D1: nothing of transaction %d is seen, whose commit was acknowledged", n)
		case is > 0 && t.state != txnCommitted && t.state != txnCommitting:
			return fmt.Errorf("D1: transaction %d is seen, which was %v", n, t.state)
		case is > 0 && t.moved:
			moved = n
		}
	}
	return x.checkMoved(ctx, moved)
}

// checkMoved checks that the group has the offsets of transaction n, the last visible one with offsets.
func (x *txnFaultPlay) checkMoved(ctx context.Context, n int) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: faultGroup, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return fmt.Errorf("D5: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	got, err := c.Committed(ctx, faultParts[0])
	if err != nil {
		return fmt.Errorf("D5: committed: %w", err)
	}
	is, ok := got[faultParts[0]]
	if ok != (n >= 0) || ok && (is.Metadata != fmt.Sprint(n) || is.Offset != x.txns[n].at) {
		return fmt.Errorf("D5: the group stands at %+v (%t), the last transaction with offsets that is seen is %d, of %d",
			is, ok, n, len(x.txns))
	}
	return nil
}

// A lost marker does not change a transaction's result. A partition fails before the marker is durable. The id's next
// transaction writes there before the marker is rewritten, and ends the other way. (D1)
func TestLostMarkerAndTheNextTransaction(t *testing.T) {
	for _, commits := range [][]bool{{true, false}, {false, true}} {
		t.Run(fmt.Sprint(commits), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { lostMarker(t, commits[0], commits[1]) })
		})
	}
}

func lostMarker(t *testing.T, first, second bool) {
	ctx := t.Context()
	check := func(err error) {
		t.Helper()
		kit.Check(t, err)
	}
	disk := vfs.NewSim(1)
	eng, err := stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1, SyncInterval: time.Hour}))
	check(err)
	defer func() { check(eng.Close()) }()
	check(eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{Partitions: 1}))
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "id"})
	check(err)
	send := func(value string) stream.Txn {
		tx, err := p.Begin(ctx)
		check(err)
		_, err = tx.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte(value), Acks: stream.AcksSynced})
		check(err)
		return tx
	}
	end := func(tx stream.Txn, commit bool) {
		call := tx.Abort
		if commit {
			call = tx.Commit
		}
		for {
			err := call(ctx)
			if stream.IsRetriable(err) {
				time.Sleep(50 * time.Millisecond)
				continue
			}
			check(err)
			return
		}
	}
	end(send("one"), first)

	failed := false
	disk.Inject(func(op vfs.Op) error {
		if op.Kind != vfs.OpSync || !isSegment(op.Name) || failed {
			return nil
		}
		failed = true
		return &fs.PathError{Op: "sync", Path: op.Name, Err: syscall.EIO}
	})
	other, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	if _, err := other.ProduceSync(ctx, &stream.Record{
		Topic: "a", Value: []byte("outside"), Acks: stream.AcksSynced,
	}); err == nil || !failed {
		t.Fatalf("the sync has not failed (%t): %v", failed, err)
	}
	for { // the partition opens again by itself
		hs, err := eng.Admin().Health(ctx)
		check(err)
		if !slices.ContainsFunc(hs, func(h stream.PartitionHealth) bool { return h.State != stream.PartitionOK }) {
			break
		}
		time.Sleep(time.Millisecond)
	}
	tx, err := p.Begin(ctx)
	check(err)
	for {
		_, err = tx.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("two"), Acks: stream.AcksSynced})
		if !stream.IsRetriable(err) && !stream.NeedsAbort(err) {
			break
		}
		end(tx, false) // the previous transaction is still ending
		time.Sleep(50 * time.Millisecond)
		tx, err = p.Begin(ctx)
		check(err)
	}
	check(err)
	end(tx, second)

	tp := stream.TopicPartition{Topic: "a"}
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	check(err)
	got, err := readAs(ctx, eng, []stream.TopicPartition{tp}, ends, stream.ReadCommitted)
	check(err)
	var is, want []string
	for _, r := range got[tp] {
		is = append(is, string(r.Value))
	}
	if first {
		want = append(want, "one")
	}
	if second {
		want = append(want, "two")
	}
	if is = slices.DeleteFunc(is, func(s string) bool { return s == "outside" }); !slices.Equal(is, want) {
		t.Errorf("D1: %q is seen, want %q", is, want)
	}
}
