package wire

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// These helpers use the transactional id "x", with a timeout of 10 s.

var noProducer = txn.Producer{ID: -1, Epoch: -1}

func (s *site) initTxn(v int16, own txn.Producer) *kmsg.InitProducerIDResponse {
	return call[*kmsg.InitProducerIDResponse](s.raw, &kmsg.InitProducerIDRequest{
		Version: v, TransactionalID: new("x"), TransactionTimeoutMillis: 10_000, ProducerID: own.ID, ProducerEpoch: own.Epoch,
	})
}

func (s *site) newInstance(v int16) txn.Producer {
	resp := s.initTxn(v, noProducer)
	s.is("init", resp.ErrorCode, nil)
	return txn.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
}

func (s *site) addPartitions(v int16, p txn.Producer, ns ...int32) []kmsg.AddPartitionsToTxnResponseTopicPartition {
	return call[*kmsg.AddPartitionsToTxnResponse](s.raw, &kmsg.AddPartitionsToTxnRequest{
		Version: upTo(v, kmsg.AddPartitionsToTxn), TransactionalID: "x", ProducerID: p.ID, ProducerEpoch: p.Epoch,
		Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: ns}},
	}).Topics[0].Partitions
}

func addOffsetsOf(v int16, id string, p txn.Producer) *kmsg.AddOffsetsToTxnRequest {
	return &kmsg.AddOffsetsToTxnRequest{
		Version: upTo(v, kmsg.AddOffsetsToTxn), TransactionalID: id, ProducerID: p.ID, ProducerEpoch: p.Epoch,
	}
}

func (s *site) addOffsets(v int16, p txn.Producer) int16 {
	return call[*kmsg.AddOffsetsToTxnResponse](s.raw, addOffsetsOf(v, "x", p)).ErrorCode
}

func txnOffsetOf(v int16, id, group string, p txn.Producer, n int32, offset int64) *kmsg.TxnOffsetCommitRequest {
	return &kmsg.TxnOffsetCommitRequest{
		Version: v, TransactionalID: id, ProducerID: p.ID, ProducerEpoch: p.Epoch, Group: group, Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Partition: n, Offset: offset, LeaderEpoch: -1}},
		}},
	}
}

func (s *site) sendOffset(v int16, p txn.Producer, offset int64) int16 {
	req := txnOffsetOf(v, "x", "g", p, 0, offset)
	return call[*kmsg.TxnOffsetCommitResponse](s.raw, req).Topics[0].Partitions[0].ErrorCode
}

func (s *site) endTxn(v int16, p txn.Producer, commit bool) *kmsg.EndTxnResponse {
	return call[*kmsg.EndTxnResponse](s.raw, &kmsg.EndTxnRequest{
		Version: v, TransactionalID: "x", ProducerID: p.ID, ProducerEpoch: p.Epoch, Commit: commit,
	})
}

func (s *site) describeTxn() kmsg.DescribeTransactionsResponseTransactionState {
	req := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{"x"}}
	return call[*kmsg.DescribeTransactionsResponse](s.raw, req).TransactionStates[0]
}

// A transaction commits offsets in every version. Only version 5 opens it implicitly and raises the epoch.
func TestTxnInEveryVersion(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		for v := range int16(6) {
			p := s.newInstance(v)
			if v < 5 {
				want := map[bool]error{false: kerr.InvalidTxnState, true: kerr.TransactionAbortable}[v == 4]
				s.is("offset that was not announced", s.sendOffset(v, p, 9), want)
				s.is("add offsets", s.addOffsets(v, p), nil)
			}
			s.is("send offset", s.sendOffset(v, p, int64(v)), nil)
			s.is("stable fetch", s.committed(7, false).ErrorCode, kerr.UnstableOffsetCommit)
			kit.Eq(t, "plain fetch", s.committed(6, false).Offset, int64(v-1))
			for range 2 {
				s.is("commit", s.endTxn(v, p, true).ErrorCode, nil)
			}
			s.is("abort afterwards", s.endTxn(v, p, false).ErrorCode, kerr.InvalidTxnState)
			kit.Eq(t, "offset", s.committed(7, false).Offset, int64(v))
			d := s.describeTxn()
			kit.Eq(t, "state, new epoch", []any{d.State, d.ProducerEpoch > p.Epoch}, []any{"CompleteCommit", v == 5})
		}
	})
}

// After a timeout each version gets a code that it knows. TRANSACTION_ABORTABLE is for version 2 of KIP-890 only.
func TestCodesAfterTxnTimeout(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		p := s.newInstance(0)
		s.addPartitions(0, p, 0)
		time.Sleep(time.Minute)
		for v := range int16(5) {
			want := map[bool]error{false: kerr.InvalidProducerEpoch, true: kerr.ProducerFenced}[v >= 2]
			s.is("add partitions", s.addPartitions(v, p, 1)[0].ErrorCode, want)
			s.is("add offsets", s.addOffsets(v, p), want)
			s.is("send offset", s.sendOffset(v, p, 0), kerr.InvalidProducerEpoch)
			s.is("commit", s.endTxn(v, p, true).ErrorCode, want)
		}
		s.is("commit", s.endTxn(5, p, true).ErrorCode, kerr.TransactionAbortable)
		kit.Eq(t, "epoch from the abort", s.endTxn(5, p, false).ProducerEpoch, p.Epoch+1)
		kit.Eq(t, "epoch from init", s.initTxn(3, p).ProducerEpoch, p.Epoch+1)
		s.newInstance(0)
		s.is("init of a fenced instance", s.initTxn(3, p).ErrorCode, kerr.InvalidProducerEpoch)
		s.is("init of a fenced instance", s.initTxn(4, p).ErrorCode, kerr.ProducerFenced)
	})
}

// AddPartitionsToTxn names the partition at fault, and adds none.
func TestAddPartitionsAnswersForEach(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		got := s.addPartitions(3, s.newInstance(0), 0, 99)
		s.is("good partition", got[0].ErrorCode, kerr.OperationNotAttempted)
		s.is("bad partition", got[1].ErrorCode, kerr.UnknownTopicOrPartition)
		kit.Eq(t, "state", s.describeTxn().State, "Empty")
	})
}

// The partitions of one Produce request enter a transaction with one sync.
func TestProduceAddsPartitionsAtOnce(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.o.AckBeforeSync = true
		s.restartOn(s.disk)
		cl := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial)}}.client(kgo.TransactionalID("x"), kgo.ManualFlushing())
		var syncs atomic.Int32
		s.disk.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync {
				syncs.Add(1)
			}
		})
		for round := range 2 { // the first creates the files
			time.Sleep(settleTime) // otherwise the client's last flush may still run, and send these records too
			kit.Check(t, cl.BeginTransaction())
			for p := range int32(sitePartitions) {
				cl.Produce(t.Context(), &kgo.Record{Topic: "t", Partition: p}, nil)
			}
			time.Sleep(settleTime)
			syncs.Store(0)
			kit.Check(t, cl.Flush(t.Context()))
			if round == 1 {
				kit.Eq(t, "syncs", syncs.Load(), 1)
			}
			kit.Check(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
		}
	})
}

// An id that is no longer used expires, also on an engine that has nothing else to clean.
func TestIdleTxnIDExpires(t *testing.T) {
	kit.Slow(t)
	onSite(t, func(t *testing.T, s *site) {
		time.Sleep(time.Minute)
		p := s.newInstance(5)
		time.Sleep(txn.Expiry + time.Hour)
		s.raw = s.connect()
		s.is("add offsets", s.addOffsets(4, p), kerr.InvalidProducerIDMapping)
	})
}

// A transaction that AddOffsetsToTxn has opened survives a restart.
func TestRestartAfterAddOffsets(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		p := s.newInstance(3)
		s.addOffsets(3, p)
		s.restartOn(s.disk)
		s.is("send offset", s.sendOffset(3, p, 0), nil)
		s.is("commit", s.endTxn(3, p, true).ErrorCode, nil)
	})
}

// An open transaction commits after a restart or a crash. If it may have lost records or has timed out, it aborts, and
// its producer goes on.
func TestTxnOutlivesTheEngine(t *testing.T) {
	for _, versions := range []*kversion.Versions{kversion.Stable(), kversion.V3_6_0()} {
		onSite(t, func(t *testing.T, s *site) {
			cl := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial), kgo.MaxVersions(versions)}}.client(kgo.TransactionalID("x"))
			run := func(value string, during func()) error {
				produce := func() error {
					return cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr()
				}
				kit.Check(t, cl.BeginTransaction())
				kit.Check(t, produce())
				during()
				err := produce()
				if err == nil {
					err = cl.EndTransaction(t.Context(), kgo.TryCommit)
				}
				if err != nil {
					kit.Check(t, cl.EndTransaction(t.Context(), kgo.TryAbort))
				}
				return err
			}
			kit.Check(t, run("a", func() { s.restartOn(s.disk) }))
			s.o.AckBeforeSync = true // from the next start on
			kit.Check(t, run("b", func() { s.restartOn(s.disk.Crash()) }))
			kit.Eq(t, "failed by the crash", run("x", func() { s.restartOn(s.disk.Crash()) }) != nil, true)
			kit.Check(t, run("c", func() {}))
			kit.Eq(t, "failed by the timeout", run("d", func() { time.Sleep(2 * time.Minute) }) != nil, true)
			kit.Check(t, run("e", func() {}))
			got := ""
			for _, r := range s.readAll(stream.ReadCommitted) {
				got += string(r.Value)
			}
			kit.Eq(t, "committed", got, "aabbccee")
		})
	}
}

// The requests of kafka-transactions.sh find an open transaction and abort it.
func TestOperatorAbortsTxn(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		nativeSide{site: s}.writer("x").produce([]stream.Record{{Topic: "t"}})
		time.Sleep(time.Second)
		list := func(pattern string, ms int64) *kmsg.ListTransactionsResponse {
			return call[*kmsg.ListTransactionsResponse](s.raw, &kmsg.ListTransactionsRequest{
				Version: 2, StateFilters: []string{"Ongoing"}, TransactionalIDPattern: &pattern, DurationFilterMillis: ms,
			})
		}
		kit.Eq(t, "found", len(list("x|y", 500).TransactionStates), 1)
		kit.Eq(t, "filtered", len(list("y*", -1).TransactionStates)+len(list("", 2000).TransactionStates), 0)
		s.is("bad pattern", list("(", -1).ErrorCode, kerr.InvalidRegularExpression)
		kit.Eq(t, "partitions", s.describeTxn().Topics[0].Partitions, []int32{0})
		p := call[*kmsg.DescribeProducersResponse](s.raw, &kmsg.DescribeProducersRequest{
			Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "t", Partitions: []int32{0}}},
		}).Topics[0].Partitions[0].ActiveProducers[0]
		mark := func(epoch int32, commit bool) int16 {
			return call[*kmsg.WriteTxnMarkersResponse](s.raw, &kmsg.WriteTxnMarkersRequest{
				Markers: []kmsg.WriteTxnMarkersRequestMarker{{
					ProducerID: p.ProducerID, ProducerEpoch: int16(epoch), Committed: commit,
					Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "t", Partitions: []int32{0}}},
				}},
			}).Markers[0].Topics[0].Partitions[0].ErrorCode
		}
		s.is("commit", mark(p.ProducerEpoch, true), kerr.ClusterAuthorizationFailed)
		s.is("other epoch", mark(p.ProducerEpoch+1, false), kerr.InvalidProducerEpoch)
		s.is("abort", mark(p.ProducerEpoch, false), nil)
		kit.Eq(t, "state", s.describeTxn().State, "CompleteAbort")
	})
}
