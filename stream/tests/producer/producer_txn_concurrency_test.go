package producer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Records that many goroutines send in one transaction commit together, in each goroutine's order (D1).
func TestManyGoroutinesInOneTxn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 3)
	p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.BatchSize = 300 })
	const workers, each = 8, 60
	for turn := range 3 {
		tx := rig.Begin(t, p)
		var wg sync.WaitGroup
		for w := range workers {
			wg.Go(func() {
				for n := range each {
					r := stream.Record{Topic: "a", Partition: int32(w % 3), Value: fmt.Appendf(nil, "%d.%d.%d", turn, w, n)}
					if n%10 == 9 {
						_, err := tx.ProduceSync(t.Context(), &r)
						rig.Report(t, err)
						continue
					}
					tx.Produce(t.Context(), &r, func(_ stream.Receipt, err error) { rig.Report(t, err) })
				}
			})
		}
		wg.Wait()
		kit.Eq(t, "seen before", len(rig.Seen(t, eng, stream.ReadCommitted, rig.PartitionsOf("a", 0, 3)...)), turn*workers*each)
		kit.Check(t, tx.Commit(t.Context()))
	}
	all := rig.Seen(t, eng, stream.ReadCommitted, rig.PartitionsOf("a", 0, 3)...)
	kit.Eq(t, "seen", len(all), 3*workers*each)
	for turn := range 3 {
		for w := range workers {
			prefix := fmt.Sprintf("%d.%d.", turn, w)
			n := 0
			for _, v := range all {
				if len(v) >= len(prefix) && v[:len(prefix)] == prefix {
					kit.Eq(t, "order", v, fmt.Sprint(prefix, n))
					n++
				}
			}
			kit.Eq(t, "of one goroutine", n, each)
		}
	}
}

// A record that races with Commit is either included or refused, and its callback reports which. Only one of two calls
// that end the transaction succeeds (D1).
func TestProduceRacesCommit(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 2)
	p := rig.TxnProducer(t, eng, "x")
	var want []string
	for turn := range 100 {
		commit := turn%3 > 0
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), fmt.Sprint(turn))
		var mu sync.Mutex
		in := []string{fmt.Sprint(turn)}
		answers := 0
		var wg sync.WaitGroup
		start := make(chan struct{})
		const senders, each = 3, 5
		for w := range senders {
			wg.Go(func() {
				<-start
				for n := range each {
					v := fmt.Sprintf("%d/%d.%d", turn, w, n)
					told := make(chan struct{})
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: int32(n % 2), Value: []byte(v)},
						func(_ stream.Receipt, err error) {
							mu.Lock()
							defer mu.Unlock()
							defer close(told)
							answers++
							if err == nil {
								in = append(in, v)
							} else if !errors.Is(err, stream.ErrInvalidTxnState) && !errors.Is(err, stream.ErrTxnDone) &&
								(commit || !errors.Is(err, stream.ErrTxnAborted)) {
								t.Error(err)
							}
						})
					if n%2 == 0 {
						<-told
					}
				}
			})
		}
		ends := make(chan error, 2)
		for range 2 {
			wg.Go(func() {
				<-start
				if commit {
					ends <- tx.Commit(t.Context())
				} else {
					ends <- tx.Abort(t.Context())
				}
			})
		}
		close(start)
		wg.Wait()
		kit.Check(t, p.Flush(t.Context()))
		one, other := <-ends, <-ends
		if one != nil {
			one, other = other, one
		}
		kit.Check(t, one)
		kit.Is(t, other, stream.ErrTxnDone)
		mu.Lock()
		kit.Eq(t, "answers", answers, senders*each)
		if commit {
			want = append(want, in...)
		}
		mu.Unlock()
	}
	got := rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1))
	slices.Sort(got)
	slices.Sort(want)
	kit.Eq(t, "seen", got, want)
}

// Several transactional producers and readers run concurrently. A waiting read-committed consumer sees only whole
// transactions, in each producer's order and the same in every partition. It sees all committed ones without any
// further event (B2, D1).
func TestReadersWakeUpAtCommits(t *testing.T) {
	eng := streamtest.New(t)
	const parts, makers, turns = 3, 3, 60
	rig.Create(t, eng, "a", parts)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // guards against a hang
	defer cancel()
	r := kit.Rand(t)
	var wg sync.WaitGroup
	committed := make([][]int, makers)
	for m := range makers {
		seed := r.Uint64()
		wg.Go(func() {
			p, err := eng.NewProducer(ctx, stream.ProducerConfig{
				TransactionalID: fmt.Sprint(m), Partitioner: stream.ManualPartitioner(),
			})
			if err != nil {
				t.Error(err)
				return
			}
			for n := range turns {
				tx, err := p.Begin(ctx)
				rig.Report(t, err)
				for part := range int32(parts) {
					for k := range 2 {
						tx.Produce(ctx, &stream.Record{Topic: "a", Partition: part, Value: fmt.Appendf(nil, "%d %d %d", m, n, k)}, nil)
					}
				}
				if (seed>>(n%60))&3 == 0 {
					rig.Report(t, tx.Abort(ctx))
					continue
				}
				rig.Report(t, tx.Commit(ctx))
				committed[m] = append(committed[m], n)
			}
			tx, err := p.Begin(ctx)
			rig.Report(t, err)
			for part := range int32(parts) {
				tx.Produce(ctx, &stream.Record{Topic: "a", Partition: part, Value: fmt.Appendf(nil, "%d last 0", m)}, nil)
			}
			rig.Report(t, tx.Commit(ctx))
		})
	}
	type log [makers][]string
	read := make([][parts]log, 3)
	for i, c := range []stream.ConsumerConfig{{}, {Borrow: true}, {Visibility: stream.Durable}} {
		c.Isolation, c.Reset, c.MaxWait = stream.ReadCommitted, stream.ResetEarliest, time.Minute
		co := rig.NewConsumer(t, eng, c)
		kit.Check(t, co.Assign(rig.PartitionsOf("a", 0, parts)...))
		wg.Go(func() {
			for last := 0; last < parts*makers; {
				rs, err := co.Poll(ctx, 50)
				if err != nil {
					t.Error(err)
					return
				}
				for _, r := range rs {
					m := r.Value[0] - '0'
					read[i][r.Partition][m] = append(read[i][r.Partition][m], string(r.Value))
					if bytes.HasSuffix(r.Value, []byte("last 0")) {
						last++
					}
				}
			}
		})
	}
	wg.Wait()
	for m := range makers {
		var want []string
		for _, n := range committed[m] {
			want = append(want, fmt.Sprintf("%d %d 0", m, n), fmt.Sprintf("%d %d 1", m, n))
		}
		want = append(want, fmt.Sprintf("%d last 0", m))
		for i := range read {
			for part := range parts {
				kit.Eq(t, fmt.Sprintf("reader %d, partition %d, producer %d", i, part, m), read[i][part][m], want)
			}
		}
	}
}

// Abort does not wait for a call that is blocked on memory. No further record of the transaction is sent.
func TestAbortWhileProduceWaitsForMemory(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		rig.Create(t, eng, "a", 1)
		p := rig.TxnProducer(t, eng, "x", func(c *stream.ProducerConfig) {
			c.BufferMemory, c.BatchSize, c.Retries, c.MaxBlock = 64<<10, 16<<10, -1, time.Minute
		})
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "first")
		rig.Failing(eng, sim, "topics/a-0", vfs.OpSync, vfs.OpWrite, vfs.OpRead, vfs.OpCreate)
		other := rig.NewProducer(t, eng, stream.ProducerConfig{})
		_, err := other.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrPartitionFailed)
		sent := make(chan struct{})
		go func() {
			defer close(sent)
			for range 40 {
				tx.Produce(context.Background(), &stream.Record{Topic: "a", Value: make([]byte, 4000)}, nil)
			}
		}()
		synctest.Wait()
		select {
		case <-sent:
			t.Fatal("there is room for all records")
		default:
		}
		began := time.Now()
		kit.Check(t, tx.Abort(t.Context()))
		if took := time.Since(began); took > 2*time.Second { // for the records in flight
			t.Errorf("Abort took %v", took)
		}
		<-sent
		sim.Inject(nil)
		time.Sleep(15 * time.Second)
		rig.WantNextTxnCommits(t, eng, p, rig.TP("a", 0))
	})
}

// Close with an expired context is safe during a Commit (F1).
func TestCloseBesideCommitOfATxn(t *testing.T) {
	for range 30 {
		eng := rig.OpenMemory(t)
		rig.Create(t, eng, "a", 2)
		p := rig.TxnProducer(t, eng, "x")
		tx := rig.Begin(t, p)
		rig.Put(t, tx, rig.TP("a", 0), "v")
		rig.Put(t, tx, rig.TP("a", 1), "v")
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = tx.Commit(context.Background())
		}()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_ = p.Close(client.WithoutGrace(ended))
		<-done
		if n := len(rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0), rig.TP("a", 1))); n != 0 && n != 2 {
			t.Fatalf("%d of 2 records are seen", n)
		}
	}
}

// A callback that sends while Commit waits for it gets a result and does not block Commit, even while queued. Its
// record is not part of the transaction (D1).
func TestCallbackProducesDuringCommit(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.TxnProducer(t, eng, "x")
		for _, commit := range []bool{true, false} {
			release := d.Hang()
			defer release()
			tx := rig.Begin(t, p)
			var late, other atomic.Pointer[error]
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("in time"), Acks: stream.AcksSynced},
				func(_ stream.Receipt, err error) {
					rig.Report(t, err)
					tx.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("late")}, func(_ stream.Receipt, err error) {
						late.Store(&err)
					})
					err = tx.SendOffsets(t.Context(), rig.NoMember, rig.OffsetAt(rig.TP("a", 0), 0))
					other.Store(&err)
				})
			ended := make(chan error, 1)
			synctest.Wait()
			go func() {
				if commit {
					ended <- tx.Commit(t.Context())
				} else {
					ended <- tx.Abort(t.Context())
				}
			}()
			synctest.Wait()
			release()
			kit.Check(t, <-ended)
			kit.Check(t, p.Flush(t.Context()))
			kit.Is(t, *late.Load(), stream.ErrInvalidTxnState)
			kit.Is(t, *other.Load(), stream.ErrInvalidTxnState)
			kit.Eq(t, "seen", rig.Seen(t, eng, stream.ReadCommitted, rig.TP("a", 0)), []string{"in time"})
			kit.Eq(t, "offset", rig.OffsetOf(t, eng, rig.TP("a", 0)), -1)
		}
	})
}

// Close may be called while another goroutine begins a transaction, which then cannot commit (F1).
func TestCloseBesideBegin(t *testing.T) {
	eng := streamtest.New(t)
	for range 100 {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: "x"})
		begun := make(chan stream.Txn, 1)
		go func() {
			tx, _ := p.Begin(t.Context()) // it fails if Close comes first
			begun <- tx
		}()
		runtime.Gosched()
		kit.Check(t, p.Close(t.Context()))
		if tx := <-begun; tx != nil {
			kit.Is(t, tx.Commit(t.Context()), stream.ErrTxnDone)
		}
	}
}
