package wire

import (
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

// Versions of EndTxn and TxnOffsetCommit that stand for the two protocols.
const (
	keepsEpoch  int16 = 3
	raisesEpoch int16 = 5
)

// produceInTxn sends a batch with one value for the transactional id "x", and returns the code.
func (s *site) produceInTxn(v, acks int16, p txn.Producer, partition, sequence int32, value string) int16 {
	var b batch.Builder
	b.Reset(nil)
	b.Append(time.Now().UnixMilli(), nil, []byte(value), nil)
	stamp := batch.Stamp{ProducerID: p.ID, ProducerEpoch: p.Epoch, BaseSequence: sequence, Attributes: batch.AttrTransactional}
	req := s.rig().produceRequest(b.Seal(stamp), partition)
	req.TransactionID, req.Acks = new("x"), acks
	if v == keepsEpoch {
		req.Version = 9
	}
	return s.rig().produced(req).ErrorCode
}

// committedValues returns the sorted values that a committed reader gets.
func (s *site) committedValues() (values []string) {
	for _, r := range s.readAll(stream.ReadCommitted) {
		values = append(values, string(r.Value))
	}
	slices.Sort(values)
	return values
}

// hasOpenTxn reports whether a transaction holds up committed readers.
func (s *site) hasOpenTxn() bool {
	for _, p := range kit.Must(s.server.Load().b.Catalog.Topic("t"))(s.t).Partitions() {
		if f := kit.Must(p.Log())(s.t); f.LastStableOffset() < f.EndOffset() {
			return true
		}
	}
	return false
}

// The work of a twoPhaseClient.
const (
	txnRounds     = 3
	batchesPerTxn = 4 // they alternate between two partitions
)

// The steps of one transaction. Each batch is one step, starting at stepFirstBatch.
const (
	stepAddPartitions = iota
	stepFirstBatch
	stepAddOffsets = iota + batchesPerTxn - 1
	stepSendOffset
	stepCommit
)

// twoPhaseClient is all that a client remembers. After a crash it repeats the request that had no answer, with its
// producer id and epoch and without InitProducerId. Like Flink's sink, it never sends an acknowledged record again.
type twoPhaseClient struct {
	version, acks int16
	producer      txn.Producer
	round, step   int
	firstRound    int // of this epoch, for the sequences
}

func txnValue(round, n int) string { return fmt.Sprint(round, ".", n) }

func allTxnValues() (values []string) {
	for i := range txnRounds * batchesPerTxn {
		values = append(values, txnValue(i/batchesPerTxn, i%batchesPerTxn))
	}
	return values
}

// advance sends the next request, and returns the client's state after the answer.
func (c twoPhaseClient) advance(s *site) (next twoPhaseClient, code int16) {
	next = c
	next.step++
	switch c.step {
	case stepAddPartitions:
		if c.version == keepsEpoch {
			code = s.addPartitions(c.version, c.producer, 0, 1)[0].ErrorCode
		}
	case stepAddOffsets:
		if c.version == keepsEpoch {
			code = s.addOffsets(c.version, c.producer)
		}
	case stepSendOffset:
		code = s.sendOffset(c.version, c.producer, int64(c.round+1))
	case stepCommit:
		resp := s.endTxn(c.version, c.producer, true)
		code = resp.ErrorCode
		next.round, next.step = c.round+1, 0
		if c.version == raisesEpoch {
			next.producer, next.firstRound = txn.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}, next.round
		}
	default:
		n := c.step - stepFirstBatch
		sequence := (c.round-c.firstRound)*batchesPerTxn/2 + n/2
		code = s.produceInTxn(c.version, c.acks, c.producer, int32(n%2), int32(sequence), txnValue(c.round, n))
	}
	return next, code
}

// startOver aborts a refused transaction as Kafka's clients do, and returns the state in which it is sent again.
func (c twoPhaseClient) startOver(s *site) twoPhaseClient {
	aborted := s.endTxn(c.version, c.producer, false)
	s.is("abort", aborted.ErrorCode, nil)
	next := txn.Producer{ID: aborted.ProducerID, Epoch: aborted.ProducerEpoch}
	if c.version == keepsEpoch {
		resp := s.initTxn(4, c.producer)
		s.is("init", resp.ErrorCode, nil)
		next = txn.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
	}
	c.producer, c.step, c.firstRound = next, 0, c.round
	return c
}

// isAbortable reports whether a client of this protocol aborts and goes on after the code of a request.
func (c twoPhaseClient) isAbortable(code int16) bool {
	switch {
	case c.version == raisesEpoch:
		return code == kerr.TransactionAbortable.Code
	case c.step >= stepFirstBatch && c.step < stepAddOffsets:
		return code == kerr.InvalidProducerEpoch.Code
	}
	return code == kerr.UnknownProducerID.Code
}

// crashPoint is a disk after a crash or a power cut, and what the client knew then.
type crashPoint struct {
	name   string
	disk   *vfs.Sim
	client twoPhaseClient
}

// crashRecorder takes both kinds of image after one storage operation in oneIn.
type crashRecorder struct {
	mu     sync.Mutex
	client twoPhaseClient
	points []crashPoint
}

func recordCrashes(disk *vfs.Sim, seed uint64, oneIn int, client twoPhaseClient) *crashRecorder {
	r := &crashRecorder{client: client}
	disk.OnOp(func(op vfs.Op) {
		if (uint64(op.N)+seed)%uint64(oneIn) != 0 {
			return
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		cut := vfs.Cut{Seed: seed + uint64(op.N), Keep: -1}
		r.points = append(r.points,
			crashPoint{fmt.Sprint("crash after ", op.N, " ", op), disk.Crash(), r.client},
			crashPoint{fmt.Sprint("power cut after ", op.N, " ", op), disk.Cut(cut), r.client})
	})
	return r
}

func (r *crashRecorder) learn(client twoPhaseClient) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.client = client
}

// A client's transactions meet a crash and a power cut after every storage operation, and some again during the recovery.
// With acks=all no request is refused. With earlier acknowledgements a transaction may be refused, and is then already
// aborted. Either way each record and offset is committed once.
func TestTxnSurvivesEveryCrash(t *testing.T) {
	kit.Slow(t)
	modes := []struct {
		name          string
		acks          int16
		ackBeforeSync bool
	}{{"acks=all", acksAll, false}, {"AckBeforeSync", acksAll, true}, {"acks=1", 1, false}}
	seed := kit.Seed(t)
	for _, mode := range modes {
		for _, version := range []int16{keepsEpoch, raisesEpoch} {
			t.Run(fmt.Sprint(mode.name, " v", version), func(t *testing.T) {
				onSite(t, func(t *testing.T, s *site) {
					s.o.AckBeforeSync, s.logger = mode.ackBeforeSync, slog.New(slog.DiscardHandler)
					s.restartOn(s.disk)
					client := twoPhaseClient{version: version, acks: mode.acks, producer: s.newInstance(4)}
					first := recordCrashes(s.disk, seed, kit.Size(29, 1), client)
					for client.round < txnRounds {
						next, code := client.advance(s)
						s.is("request without a crash", code, nil)
						client = next
						first.learn(client)
					}
					kit.Check(t, s.eng.Close())
					runs := 0
					for _, point := range first.points {
						second := recordCrashes(point.disk, seed+uint64(runs), kit.Size(100, 60), point.client)
						s.finishAfter(point)
						for _, again := range second.points {
							again.name = point.name + ", then " + again.name
							s.finishAfter(again)
						}
						runs += 1 + len(second.points)
					}
					t.Logf("%d first crashes, %d runs", len(first.points), runs)
				})
			})
		}
	}
}

// finishAfter starts an engine on the disk of a crash, lets the client finish its work, and checks the result.
func (s *site) finishAfter(point crashPoint) {
	s.restartOn(point.disk)
	s.disk.OnOp(nil)
	client := point.client
	mayRefuse := s.o.AckBeforeSync || client.acks != acksAll
	wasOpen := s.hasOpenTxn()
	for client.round < txnRounds {
		next, code := client.advance(s)
		if code != 0 && (!mayRefuse || wasOpen || !client.isAbortable(code)) {
			s.t.Fatalf("%s: %+v got %s; open after the start: %v", point.name, client, codeName(code), wasOpen)
		}
		if code != 0 {
			next, mayRefuse = client.startOver(s), false
		}
		client = next
	}
	kit.Eq(s.t, point.name+": records", s.committedValues(), allTxnValues())
	kit.Eq(s.t, point.name+": offset", s.committed(7, false).Offset, txnRounds)
}

// franz-go notices nothing of a crash or a power cut, after whichever storage operation it happens.
func TestFranzGoCommitsAfterEveryCrash(t *testing.T) {
	seed, stride := kit.Seed(t), kit.Size(23, 1)
	for _, versions := range []*kversion.Versions{kversion.Stable(), kversion.V3_6_0()} {
		for _, power := range []bool{false, true} {
			for n, crashed := 1+int(seed%uint64(stride)), true; crashed; n += stride {
				onSite(t, func(t *testing.T, s *site) {
					cl := kgoSide{s, []kgo.Opt{kgo.Dialer(s.dial), kgo.MaxVersions(versions)}}.client(kgo.TransactionalID("x"))
					_, _, err := cl.ProducerID(t.Context()) // it would not repeat the first request of its life
					kit.Check(t, err)
					restarted := s.crashAfter(n, power, seed)
					for round := range txnRounds {
						kit.Check(t, cl.BeginTransaction())
						for i := range batchesPerTxn {
							r := &kgo.Record{Topic: "t", Partition: int32(i % 2), Value: []byte(txnValue(round, i))}
							kit.Check(t, cl.ProduceSync(t.Context(), r).FirstErr())
						}
						kit.Check(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
					}
					crashed = restarted()
					kit.Eq(t, "records after operation "+strconv.Itoa(n), s.committedValues(), allTxnValues())
				})
			}
		}
	}
}

// crashAfter ends the server after n more storage operations, and starts one on what is left. The result waits for
// that, and reports whether it came to it.
func (s *site) crashAfter(n int, power bool, seed uint64) (restarted func() bool) {
	disk, server := s.disk, s.server.Load()
	var restart sync.WaitGroup
	disk.OnOp(func(vfs.Op) {
		if n--; n != 0 {
			return
		}
		_ = server.close() // no answer leaves from now on
		image := disk.Crash()
		if power {
			image = disk.Cut(vfs.Cut{Seed: seed, Keep: -1})
		}
		restart.Go(func() { s.restartOn(image) })
	})
	return func() bool {
		synctest.Wait()
		disk.OnOp(nil)
		restart.Wait()
		return n <= 0
	}
}

// A storage error in another partition is no reason to refuse a commit after a restart. Giving up records is.
func TestTxnAfterTroubleInAPartition(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		p := s.newInstance(5)
		s.is("produce", s.produceInTxn(raisesEpoch, acksAll, p, 1, 0, "a"), nil)
		s.write(1)
		s.failPartition()
		s.restartOn(s.disk.Crash())
		s.is("commit", s.endTxn(5, p, true).ErrorCode, nil)

		p.Epoch++
		s.is("produce", s.produceInTxn(raisesEpoch, acksAll, p, 1, 0, "b"), nil)
		partition := func() *broker.Partition {
			return kit.Must(internals.Broker(s.eng).Catalog.Partition(stream.TopicPartition{Topic: "t", Partition: 1}))(t)
		}
		kit.Check(t, partition().SkipCorrupt(0, 2))
		kit.Eq(t, "open after a skip of earlier records", s.hasOpenTxn(), true)
		kit.Check(t, partition().SkipCorrupt(2, 3))
		s.restartOn(s.disk.Crash())
		s.is("commit", s.endTxn(5, p, true).ErrorCode, kerr.TransactionAbortable)

		p.Epoch++
		s.is("produce", s.produceInTxn(raisesEpoch, acksAll, p, 1, 0, "c"), nil)
		s.restartOn(s.disk.Crash())
		kit.Check(t, partition().SkipCorrupt(0, 1))
		s.is("commit after a restart and a skip", s.endTxn(5, p, true).ErrorCode, kerr.TransactionAbortable)
		kit.Eq(t, "records", strings.Join(s.committedValues(), ""), "a")
	})
}
