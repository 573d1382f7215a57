package wire

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// remoteSite is a site with a remote copy.
type remoteSite struct {
	*site
	store *memstore.Store
	link  *memstore.View
}

func onRemoteSite(t *testing.T, sync bool, fn func(t *testing.T, s *remoteSite)) {
	onSite(t, func(t *testing.T, plain *site) {
		s := &remoteSite{site: plain, store: memstore.New()}
		s.remote = &stream.Remote{Sync: sync, Lease: 2 * time.Second}
		s.newLink()
		s.restartOn(s.disk)
		kit.Check(t, s.eng.WaitRemote(t.Context()))
		fn(t, s)
	})
}

func (s *remoteSite) newLink() {
	s.link = s.store.View()
	s.link.Inject(memstore.Latency(10 * time.Millisecond))
	s.remote.Store = s.link
}

// loseMachine starts the server again on an empty disk.
func (s *remoteSite) loseMachine() {
	s.link.SetDown(true)
	internals.Broker(s.eng).Injection.Clients.Kill()
	s.newLink()
	s.restartOn(vfs.NewSim(1))
}

// With Sync, a transaction goes on after the loss of the machine at any of its steps (R5).
func TestTxnOutlivesTheMachine(t *testing.T) {
	kit.Slow(t)
	for _, v := range []int16{keepsEpoch, raisesEpoch} {
		for lossAfter := range 7 {
			onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
				p := s.newInstance(v)
				steps := []func() int16{
					func() int16 { return 0 },
					func() int16 { return s.addPartitions(v, p, 0)[0].ErrorCode },
					func() int16 { return s.produceInTxn(v, acksAll, p, 0, 0, "a") },
					func() int16 { return s.addOffsets(v, p) },
					func() int16 { return s.sendOffset(v, p, 1) },
					func() int16 { return s.produceInTxn(v, acksAll, p, 0, 1, "b") },
					func() int16 { return s.endTxn(v, p, true).ErrorCode },
				}
				for i, step := range steps {
					s.is("step", step(), nil)
					if i == lossAfter {
						s.loseMachine()
						s.loseMachine() // before the successor has sent anything of its own
					}
				}
				kit.Eq(t, "values", s.committedValues(), []string{"a", "b"})
				group := kit.Must(s.eng.Admin().Groups(t.Context(), "g"))(t)[0]
				kit.Eq(t, "offset", group.Offsets[stream.TopicPartition{Topic: "t"}].Offset, 1)
			})
		}
	}
}

// A transaction never commits without a record that was acknowledged before the machine was lost (D1).
func TestTxnIsWholeAfterALostMachine(t *testing.T) {
	for sync, acks := range map[bool]int16{false: acksAll, true: 1} {
		onRemoteSite(t, sync, func(t *testing.T, s *remoteSite) {
			p := s.newInstance(raisesEpoch)
			s.is("first", s.produceInTxn(raisesEpoch, acksAll, p, 0, 0, "a"), nil)
			kit.Check(t, s.eng.WaitRemote(t.Context()))
			s.is("second", s.produceInTxn(raisesEpoch, acks, p, 0, 1, "b"), nil)
			s.loseMachine()
			isCommitted := s.endTxn(raisesEpoch, p, true).ErrorCode == 0
			if values := s.committedValues(); isCommitted && len(values) != 2 || !isCommitted && len(values) > 0 {
				t.Errorf("with Sync %v, committed is %v, and the values are %q", sync, isCommitted, values)
			}
		})
	}
}

// In an outage, a request for all replicas times out. Later ones are refused before they append (R5).
func TestProduceWithoutTheStore(t *testing.T) {
	onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
		r := s.rig()
		req := r.produceRequest(sizedBatch(1), 0)
		req.TimeoutMillis = 7000
		s.link.SetDown(true)
		began := time.Now()
		s.is("first", r.produced(req).ErrorCode, kerr.RequestTimedOut)
		kit.Eq(t, "wait", time.Since(began), 7*time.Second)
		s.is("retry", r.produced(req).ErrorCode, kerr.NotEnoughReplicas)
		req.Acks = 1
		kit.Eq(t, "offset with acks=1", r.produced(req).BaseOffset, 1)
	})
}

// Each kind of request that changes something is answered only once the store has all (R5).
func TestChangesWaitForTheStore(t *testing.T) {
	keys := []kmsg.Key{
		kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.DeleteRecords, kmsg.AlterConfigs,
		kmsg.IncrementalAlterConfigs, kmsg.DeleteGroups, kmsg.OffsetCommit, kmsg.OffsetDelete, kmsg.AlterShareGroupOffsets,
		kmsg.DeleteShareGroupOffsets, kmsg.AddOffsetsToTxn, kmsg.WriteTxnMarkers,
	}
	onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
		for _, key := range keys {
			s.link.SetDown(true)
			s.write(1)
			began := time.Now()
			time.AfterFunc(time.Second, func() { s.link.SetDown(false) })
			call[kmsg.Response](s.raw, key.Request())
			kit.Eq(t, key.Name()+" has waited", time.Since(began) >= time.Second, true)
		}
	})
}

// A job that a Kafka client has accepted stays finished (R5).
func TestShareAcknowledgementOutlivesTheMachine(t *testing.T) {
	onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
		r := &rig{rawClient: s.raw, s: s.server.Load(), eng: s.eng, id: s.topicID()}
		kit.Check(t, r.openQueue(stream.QueueConfig{}).Close(t.Context()))
		r.enqueue(2)
		w := r.worker("w").join()
		w.take(1)
		s.is("accept", w.ack(0, 0, ackAccept), nil)
		s.loseMachine()
		r.eng = s.eng
		kit.Eq(t, "ready jobs", r.queueInfo().Ready, 1)
	})
}

// A fenced server confirms nothing: it hangs up (R5).
func TestFencedServerHangsUp(t *testing.T) {
	onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
		old, oldLink := s.rig(), s.link
		defer s.eng.Close()
		oldLink.SetDown(true)
		topic := kmsg.CreateTopicsRequestTopic{Topic: "u", NumPartitions: 1, ReplicationFactor: 1}
		old.send(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}})
		s.newLink()
		s.disk = vfs.NewSim(1)
		s.open()
		oldLink.SetDown(false)
		old.awaitClose()
	})
}

// A writer whose standby may have taken over hangs up on its clients, until the store answers (R5).
func TestCutOffServerHangsUp(t *testing.T) {
	onRemoteSite(t, true, func(t *testing.T, s *remoteSite) {
		standby := s.store.View()
		o := stream.Options{Remote: &stream.Remote{Store: standby}, LockTimeout: time.Hour}
		internals.SetFS(&o, vfs.NewSim(1))
		go stream.OpenContext(t.Context(), "/standby", &o)
		time.Sleep(s.remote.Lease)
		r := s.rig()
		r.produced(r.produceRequest(sizedBatch(1), 0))

		s.link.SetDown(true)
		standby.SetDown(true)
		kit.Eq(t, "it has hung up within the lease", r.awaitClose() < s.remote.Lease, true)
		_, err := r.s.Dial(t.Context(), "tcp", "")
		kit.Says(t, err, stream.ErrLeaseLost, "a standby may take over")
		kit.Must(s.eng.Admin().Health(t.Context()))(t)

		s.link.SetDown(false)
		time.Sleep(s.remote.Lease)
		s.raw = s.connect()
		r = s.rig()
		s.is("a later client", r.produced(r.produceRequest(sizedBatch(1), 0)).ErrorCode, nil)
	})
}

// countingListener counts the connections that it accepts.
type countingListener struct {
	net.Listener
	accepted atomic.Int64
}

func (l *countingListener) Accept() (net.Conn, error) {
	defer l.accepted.Add(1)
	return l.Listener.Accept()
}

// The records of a client with default settings outlast an outage in which the server refuses its connections (R5).
func TestClientOutlastsACutOffServer(t *testing.T) {
	kit.LongOnly(t, "waits for a lease and a client's retries, on real sockets")
	const hang = 2 * time.Minute
	view := memstore.New().View()
	options := func() *stream.Options {
		remote := stream.Remote{Store: view, Sync: true, Lease: 3 * time.Second}
		return &stream.Options{Remote: &remote, LockTimeout: time.Hour, AutoCreate: &stream.TopicConfig{}}
	}
	eng := kit.Must(stream.Open(t.TempDir(), options()))(t)
	defer eng.Close()
	standbyDir, ended := t.TempDir(), make(chan struct{})
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer close(ended)
		if standby, err := stream.OpenContext(ctx, standbyDir, options()); err == nil {
			_ = standby.Close()
		}
	}()
	defer func() { <-ended }()
	defer cancel()
	kit.Await(t, hang, "the standby", func() bool { return eng.Metrics().Remote.Standbys == 1 })

	ln := &countingListener{Listener: kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)}
	s := kit.Must(Serve(eng, ln, nil))(t)
	quickly := kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond })
	client := kit.Must(kgo.NewClient(kgo.SeedBrokers(s.Addr()), kgo.AllowAutoTopicCreation(), quickly, kgo.MetadataMinAge(10*time.Millisecond)))(t)
	defer client.Close()
	kit.Check(t, client.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr())

	view.SetDown(true)
	defer view.SetDown(false)
	kit.Receive(t, hang, "the end of the lease", internals.Broker(eng).Remote.WhileReady().Done())
	before, result := ln.accepted.Load(), make(chan error, 1)
	client.Produce(ctx, &kgo.Record{Topic: "t"}, func(_ *kgo.Record, err error) { result <- err })
	kit.Await(t, hang, "refused connections", func() bool { return ln.accepted.Load() > before+40 || len(result) > 0 })
	view.SetDown(false)
	kit.Check(t, kit.Receive(t, hang, "the record", result))
}
