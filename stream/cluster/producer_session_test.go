package cluster_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// begin opens a transaction with one record in topic t.
func begin(t *testing.T, p stream.Producer) stream.Txn {
	t.Helper()
	tx := kit.Must(p.Begin(t.Context()))(t)
	kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
	return tx
}

// A replaced producer is fenced, whatever its successor is doing, and leaves the successor's transaction alone.
func TestFencedProducerDoesNoHarm(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, cfg := t.Context(), stream.ProducerConfig{TransactionalID: "replaced"}
		create(t, c, "t", 1)
		older := newProducer(t, c, cfg)
		kit.Check(t, begin(t, older).Commit(ctx))
		for _, busy := range []bool{true, false} {
			late, newer := kit.Must(older.Begin(ctx))(t), newProducer(t, dial(), cfg)
			tx := kit.Must(newer.Begin(ctx))(t)
			if busy {
				kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
			}
			_, err := late.ProduceSync(ctx, &stream.Record{Topic: "t"})
			kit.ErrorOf(t, "the older instance", err, stream.ErrFenced)
			kit.Check(t, tx.Commit(ctx))
			older = newer
		}
	})
}

// A named producer takes over from one that writes without a pause, and goes on at its last sequence.
func TestTakeOverFromBusyProducer(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx, cfg := t.Context(), stream.ProducerConfig{Name: "busy"}
		create(t, c, "t", 1)
		older, ended := newProducer(t, c, cfg), make(chan error, 1)
		go func() {
			var err error
			// A commit that meets the takeover can get UNKNOWN_SERVER_ERROR. Repeating its sequence is safe.
			for n := int64(1); err == nil || stream.IsRetriable(err) || isUndecided(err); {
				if _, err = older.ProduceSync(ctx, &stream.Record{Topic: "t", Sequence: n}); err == nil {
					n++
				}
			}
			ended <- err
		}()
		kit.Await(t, hang, "it writes", func() bool { return older.Metrics().Records > 2 })
		last := kit.Must(newProducer(t, dial(), cfg).LastSequence(ctx, tp("t", 0)))(t)
		kit.ErrorOf(t, "the older instance", <-ended, stream.ErrFenced)
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), int(last))
	})
}

func isUndecided(err error) bool {
	return errors.Is(err, stream.ErrOutcomeUnknown) && !errors.Is(err, stream.ErrFenced)
}

// changeEpoch fails a transaction, arms a fault, and commits the next transaction, which asks for a new epoch.
func changeEpoch(t *testing.T, c stream.Client, armed *atomic.Bool) {
	create(t, c, "t", 1)
	p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "renewed"})
	tx, stranger := begin(t, p), stream.GroupMetadata{Group: "none", MemberID: "m", Generation: 7}
	kit.ErrorOf(t, "SendOffsets", tx.SendOffsets(t.Context(), stranger, stream.Offsets{tp("t", 0): {}}), stream.ErrTxnAborted)
	kit.Check(t, tx.Abort(t.Context()))
	armed.Store(true)
	kit.Check(t, begin(t, p).Commit(t.Context()))
	kit.Eq(t, "the fault is still armed", armed.Load(), false)
}

// refusingConn turns the next response to InitProducerID into PRODUCER_FENCED, once it is armed.
type refusingConn struct {
	*lossyConn
	armed *atomic.Bool
}

func (c refusingConn) Read(p []byte) (int, error) {
	const afterCode = 11 // bytes: producer id, epoch and tags
	n, err := c.Conn.Read(p)
	if n > afterCode && c.key.Load() == int32(kmsg.InitProducerID) && c.armed.Swap(false) {
		p[n-afterCode-1] = byte(kerr.ProducerFenced.Code)
	}
	return n, err
}

// A producer goes on if its new epoch was stored and the retry refused, as a new coordinator does.
func TestRefusedRetryIsNotFencing(t *testing.T) {
	run := func(t *testing.T, seeds []string, dial dialFunc) {
		var armed atomic.Bool
		c := connect(t, seeds, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := dial(ctx, network, address)
			return refusingConn{&lossyConn{Conn: nc}, &armed}, err
		}})
		changeEpoch(t, c, &armed)
	}
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			run(t, []string{b.Addr}, b.Dial)
		})
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		run(t, kafka.Addrs, new(net.Dialer).DialContext)
	})
}

// A producer goes on if its coordinator dies between storing a new epoch and responding.
func TestCoordinatorDiesDuringEpochChange(t *testing.T) {
	onThreeBrokers(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		newProducer(t, c, stream.ProducerConfig{TransactionalID: "renewed"})
		makeLeader(t, 1)
		var armed atomic.Bool
		b := &streamtest.KafkaBroker{Addr: kafka.Addrs[0], Dial: new(net.Dialer).DialContext}
		changeEpoch(t, connectLossy(t, b, func(key int32) bool {
			lost := key == int32(kmsg.InitProducerID) && armed.Swap(false)
			if lost {
				kafka.Kill(1)
			}
			return lost
		}), &armed)
	})
}

// A commit that has succeeded unnoticed is not reported as aborted, even if its producer is replaced and cannot ask why.
func TestCommitInDoubtIsFenced(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		var armed, isReplaced atomic.Bool
		c := connectLossy(t, &streamtest.KafkaBroker{Addr: k.ListenAddrs()[0], Dial: dial}, func(key int32) bool {
			lost := key == int32(kmsg.EndTxn) && armed.Swap(false)
			if lost {
				isReplaced.Store(true)
				k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.ProducerFenced})
			}
			return lost || (key == int32(kmsg.DescribeTransactions) && isReplaced.Load())
		})
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
		tx := begin(t, p)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		armed.Store(true)
		if err := tx.Commit(ctx); !errors.Is(err, stream.ErrOutcomeUnknown) || stream.NeedsAbort(err) {
			t.Errorf("Commit: %v", err)
		}
		_ = p.Close(ctx)
	})
}

// An internal error of the coordinator leaves a commit's outcome open.
func TestCommitWithServerError(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		tx := begin(t, newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"}))
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.UnknownServerError})
		kit.ErrorOf(t, "Commit", tx.Commit(t.Context()), stream.ErrOutcomeUnknown)
		kit.Check(t, tx.Commit(t.Context()))
	})
}
