package crash

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// The bank has branches, each a partition of three topics: transfers between a checking and a savings account, and the
// balances of both kinds.
const (
	bankBranches  = 2
	bankAccounts  = 4 // of each kind in a branch
	bankStart     = 1000
	bankTransfers = "transfers"
	bankChecking  = "checking"
	bankSavings   = "savings"
	bankGroup     = "bank"
	bankSource    = "bank-source"
	bankLoops     = 2 // concurrent calls of Process
)

var bankTopics = []string{bankTransfers, bankChecking, bankSavings}

// A transfer moves an amount, which may be negative, from a checking to a savings account of a branch. It is derived
// from its number, which is its offset plus one.
type transfer struct {
	branch   int32
	number   int64
	from, to int
	amount   int64
}

func newTransfer(branch int32, number int64) transfer {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d/%d", branch, number)
	r := random(h.Sum64(), 70)
	return transfer{branch, number, r.IntN(bankAccounts), r.IntN(bankAccounts), r.Int64N(201) - 100}
}

func (t transfer) value() []byte {
	return fmt.Appendf(nil, "%d/%d: %d from %d to %d", t.branch, t.number, t.amount, t.from, t.to)
}

// A branch is the balances of a branch after some transfers.
type branch struct {
	applied           int64
	checking, savings [bankAccounts]int64
}

func newBranch() *branch {
	b := &branch{}
	for i := range bankAccounts {
		b.checking[i], b.savings[i] = bankStart, bankStart
	}
	return b
}

// apply performs a transfer and returns the two changed balances.
func (b *branch) apply(t transfer) (checking, savings *stream.Record) {
	b.applied = t.number
	b.checking[t.from] -= t.amount
	b.savings[t.to] += t.amount
	record := func(topic string, account int, balance int64) *stream.Record {
		return &stream.Record{
			Topic: topic, Partition: t.branch, Key: []byte(strconv.Itoa(account)),
			Value: fmt.Appendf(nil, "%d/%d", balance, t.number),
		}
	}
	return record(bankChecking, t.from, b.checking[t.from]), record(bankSavings, t.to, b.savings[t.to])
}

// parseBalance reads a balance and the number of the transfer that produced it.
func parseBalance(r *stream.Record) (account int, balance, number int64, err error) {
	if account, err = strconv.Atoi(string(r.Key)); err == nil {
		_, err = fmt.Sscanf(string(r.Value), "%d/%d", &balance, &number)
	}
	if err != nil || account < 0 || account >= bankAccounts {
		return 0, 0, 0, fmt.Errorf("A4: a balance with key %q and value %q: %w", r.Key, r.Value, err)
	}
	return account, balance, number, nil
}

// A bankChild runs BankWorkload. Its line "commit BRANCH OFFSET" means that the transfers before OFFSET are applied.
type bankChild struct {
	*child
	asked [bankBranches]int64 // the last transfer requested in each branch
	mu    struct {
		sync.Mutex
		r    *rand.Rand
		made [bankBranches]int64
	}
	all chan struct{} // closed when all work is done
}

// BankWorkload requests transfers and applies them in transactions. The total must not change, and every transfer must
// be applied exactly once. (D1, D5, E5)
func BankWorkload(base *child, r *rand.Rand) error {
	c := &bankChild{child: base, all: make(chan struct{})}
	c.mu.r = r
	count, closes := between(r, 5, 60), chance(r, 0.3)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	eng, err := openKill(c.dir)
	if err != nil {
		return fmt.Errorf("A1: open: %w", err)
	}
	c.eng = eng
	for _, name := range bankTopics {
		if err := c.ensureTopic(ctx, name, stream.TopicConfig{Partitions: bankBranches, SegmentBytes: 16 << 10}); err != nil {
			return err
		}
	}
	c.line("ready")
	if err := c.requestTransfers(ctx, count); err != nil {
		return err
	}
	errs := make([]error, bankLoops)
	var loops sync.WaitGroup
	for i := range bankLoops {
		loops.Go(func() {
			if errs[i] = c.loop(ctx, i); errs[i] != nil {
				cancel()
			}
		})
	}
	select {
	case <-c.all:
	case <-ctx.Done():
	}
	c.line("done") // it is killed while it closes, or afterwards
	cancel()
	loops.Wait()
	if err := errors.Join(errs...); err != nil || !closes {
		return err
	}
	return eng.Close()
}

// requestTransfers sends transfers, continuing where the previous child stopped. (C1)
func (c *bankChild) requestTransfers(ctx context.Context, count int) error {
	p, err := c.eng.NewProducer(ctx, stream.ProducerConfig{Name: bankSource, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return fmt.Errorf("C1: producer: %w", err)
	}
	for b := range int32(bankBranches) {
		last, err := p.LastSequence(ctx, stream.TopicPartition{Topic: bankTransfers, Partition: b})
		if err != nil {
			return fmt.Errorf("C1: last sequence: %w", err)
		}
		c.asked[b] = last
	}
	var rs []stream.Record
	for range count {
		b := int32(c.intN(bankBranches))
		c.asked[b]++
		t := newTransfer(b, c.asked[b])
		rs = append(rs, stream.Record{
			Topic: bankTransfers, Partition: b, Value: t.value(), Sequence: t.number, Acks: stream.AcksWritten,
		})
	}
	if _, err := p.ProduceAll(ctx, rs, nil); err != nil {
		return fmt.Errorf("C1: transfers: %w", err)
	}
	for b := range int32(bankBranches) {
		tp := stream.TopicPartition{Topic: bankTransfers, Partition: b}
		at, err := committedOf(ctx, c.eng, bankGroup, []stream.TopicPartition{tp})
		if err != nil {
			return err
		}
		c.markApplied(b, at[tp])
	}
	return p.Close(ctx)
}

func (c *bankChild) intN(n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.r.IntN(n)
}

// errBank occasionally fails a transaction after its last record.
var errBank = errors.New("the bank is closed")

// loop applies transfers until ctx ends. When a transaction fails, it restarts Process with the same id.
func (c *bankChild) loop(ctx context.Context, n int) error {
	for {
		w := bankTeller{c: c}
		err := c.eng.Process(ctx, stream.ProcessConfig{
			Producer:   stream.ProducerConfig{TransactionalID: fmt.Sprint("bank-", n), Partitioner: stream.ManualPartitioner()},
			Consumer:   stream.ConsumerConfig{Group: bankGroup, Topics: []string{bankTransfers}, Reset: stream.ResetEarliest},
			MaxRecords: 1 + c.intN(4),
		}, w.work)
		switch {
		case ctx.Err() != nil:
			return nil
		case !errors.Is(err, errBank):
			return fmt.Errorf("E5: process: %w", err)
		}
	}
}

// A bankTeller is one call of Process and its cached balances.
type bankTeller struct {
	c        *bankChild
	branches [bankBranches]*branch
}

// work applies transfers and writes both balances of each.
func (w *bankTeller) work(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	first := map[int32]int64{}
	for i := range rs {
		r := &rs[i]
		if _, ok := first[r.Partition]; ok {
			continue
		}
		first[r.Partition] = r.Offset
		w.c.line("commit %d %d", r.Partition, r.Offset) // covers the earlier transfers
		if b := w.branches[r.Partition]; b == nil || b.applied != r.Offset {
			// Load before writing, or two transactions could wait for each other.
			b, err := w.c.load(ctx, r.Partition)
			if err != nil {
				return err
			}
			w.branches[r.Partition] = b
		}
	}
	for i := range rs {
		r := &rs[i]
		t := newTransfer(r.Partition, r.Offset+1)
		if string(r.Value) != string(t.value()) {
			return fmt.Errorf("A4: transfer %d of branch %d reads %q", t.number, t.branch, r.Value)
		}
		checking, savings := w.branches[r.Partition].apply(t)
		tx.Produce(ctx, checking, nil)
		tx.Produce(ctx, savings, nil)
		defer w.c.markApplied(t.branch, t.number)
	}
	if w.c.intN(20) == 0 {
		return errBank
	}
	return nil
}

// markApplied records that a branch's transfers up to number are applied, except perhaps for the last commit.
func (c *bankChild) markApplied(b int32, number int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.made[b] = max(c.mu.made[b], number)
	if c.mu.made != c.asked {
		return
	}
	select {
	case <-c.all:
	default:
		close(c.all)
	}
}

// bankLoadTimeout is how long a branch may take to be loaded.
const bankLoadTimeout = time.Minute

// load reads a branch's balances up to the current end offsets, which covers all that its previous owner committed.
func (c *bankChild) load(ctx context.Context, b int32) (_ *branch, err error) {
	ctx, cancel := context.WithTimeout(ctx, bankLoadTimeout)
	defer cancel()
	tps := []stream.TopicPartition{{Topic: bankChecking, Partition: b}, {Topic: bankSavings, Partition: b}}
	ends, err := c.eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return nil, fmt.Errorf("B2: end offsets: %w", err)
	}
	co, err := c.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Isolation: stream.ReadCommitted, Reset: stream.ResetEarliest, MaxWait: 10 * time.Millisecond,
	})
	if err != nil {
		return nil, fmt.Errorf("B2: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, co.Close(ctx)) }()
	if err := errors.Join(co.Assign(tps...), co.SeekToStart()); err != nil {
		return nil, fmt.Errorf("B2: assign: %w", err)
	}
	is := newBranch()
	for {
		there := 0
		for _, tp := range tps {
			if at, err := co.Position(tp); err == nil && at >= ends[tp].Offset {
				there++
			}
		}
		if there == len(tps) {
			return is, nil
		}
		rs, err := co.Poll(ctx, 0)
		if err != nil {
			return nil, fmt.Errorf("B2: balances: %w", err)
		}
		for i := range rs {
			account, balance, number, err := parseBalance(&rs[i])
			if err != nil {
				return nil, err
			}
			if rs[i].Topic == bankChecking {
				is.checking[account] = balance
			} else {
				is.savings[account] = balance
			}
			is.applied = max(is.applied, number)
		}
	}
}
