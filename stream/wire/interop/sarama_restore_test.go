package interop

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/IBM/sarama"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// restoredBroker is an engine with the topic "t" that can go back to a backup. Its clients connect in memory.
type restoredBroker struct {
	t      *testing.T
	eng    *stream.Engine
	backup string
	server atomic.Pointer[wire.Server]
}

func newRestoredBroker(t *testing.T) *restoredBroker {
	b := &restoredBroker{t: t, backup: filepath.Join(t.TempDir(), "backup")}
	b.open(t.TempDir())
	kit.Check(t, b.eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
	b.serve()
	return b
}

func (b *restoredBroker) open(dir string) {
	eng := kit.Must(stream.Open(dir, &stream.Options{Logger: slog.New(slog.DiscardHandler)}))(b.t)
	b.t.Cleanup(func() { kit.Check(b.t, eng.Close()) })
	b.eng = eng
}

func (b *restoredBroker) serve() { b.server.Store(kit.Must(wire.Serve(b.eng, nil, nil))(b.t)) }

// Dial makes the broker a proxy for sarama.
func (b *restoredBroker) Dial(network, address string) (net.Conn, error) {
	return b.server.Load().Dial(context.Background(), network, address)
}

// restore replaces the engine with one on a restored backup. Clients reach it after serve.
func (b *restoredBroker) restore() {
	kit.Check(b.t, b.eng.Close())
	dir := filepath.Join(b.t.TempDir(), "restored")
	kit.Must(stream.Restore(b.t.Context(), b.backup, dir, stream.BackupOptions{}))(b.t)
	b.open(dir)
}

func (b *restoredBroker) config() (addrs []string, c *sarama.Config) {
	c = saramaConfig()
	c.Net.Proxy.Enable, c.Net.Proxy.Dialer = true, b
	return []string{b.server.Load().Addr()}, c
}

// write appends n records whose values are prefix and a number.
func (b *restoredBroker) write(prefix string, n int) {
	p := kit.Must(b.eng.NewProducer(b.t.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(b.t)
	for i := range n {
		kit.Must(p.ProduceSync(b.t.Context(), &stream.Record{Topic: "t", Value: []byte(prefix + strconv.Itoa(i))}))(b.t)
	}
}

func (b *restoredBroker) awaitCommit(offset int64) {
	b.t.Helper()
	kit.Await(b.t, *patience, "the commit", func() bool {
		gs, err := b.eng.Admin().Groups(b.t.Context(), "g")
		return err == nil && gs[0].Offsets[stream.TopicPartition{Topic: "t"}].Offset == offset
	})
}

// valueSet is a handler that keeps and marks all values.
type valueSet struct{ sync.Map }

func (*valueSet) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*valueSet) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (v *valueSet) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		v.Store(string(m.Value), true)
		s.MarkMessage(m, "")
	}
	return nil
}

// A group has read to 200, the backup ends at 100, and 150 new records arrive. sarama does not check leader epochs, but
// gets them all.
func TestSaramaGroupAfterRestore(t *testing.T) {
	for name, instance := range map[string]string{"dynamic": "", "static": "i"} {
		t.Run(name, func(t *testing.T) {
			b := newRestoredBroker(t)
			addrs, config := b.config()
			config.Consumer.Group.InstanceId = instance
			group := kit.Must(sarama.NewConsumerGroup(addrs, "g", config))(t)
			var seen valueSet
			var consuming sync.WaitGroup
			defer consuming.Wait()
			defer group.Close()
			consuming.Go(func() {
				for !errors.Is(group.Consume(t.Context(), []string{"t"}, &seen), sarama.ErrClosedConsumerGroup) {
				}
			})
			b.write("kept", 100)
			b.awaitCommit(100)
			kit.Check(t, b.eng.Backup(t.Context(), b.backup))
			b.write("lost", 100)
			b.awaitCommit(200)
			b.restore()
			b.write("new", 150)
			b.serve()
			b.awaitCommit(250)
			for i := range 150 {
				if _, ok := seen.Load("new" + strconv.Itoa(i)); !ok {
					t.Fatalf("new record %d was skipped", i)
				}
			}
		})
	}
}

// An idempotent producer goes on without an error. A transactional one aborts once.
func TestSaramaProducersAfterRestore(t *testing.T) {
	b := newRestoredBroker(t)
	newProducer := func(txnID string) sarama.SyncProducer {
		addrs, config := b.config()
		config.Producer.Idempotent, config.Producer.Transaction.ID = true, txnID
		config.Producer.RequiredAcks, config.Net.MaxOpenRequests = sarama.WaitForAll, 1
		p := kit.Must(sarama.NewSyncProducer(addrs, config))(t)
		t.Cleanup(func() { _ = p.Close() }) // the engine may have closed first
		return p
	}
	send := func(p sarama.SyncProducer) error {
		_, _, err := p.SendMessage(&sarama.ProducerMessage{Topic: "t", Value: sarama.StringEncoder("v")})
		return err
	}
	idempotent, transactional := newProducer(""), newProducer("x")
	kit.Check(t, send(idempotent))
	kit.Check(t, b.eng.Backup(t.Context(), b.backup))
	kit.Check(t, send(idempotent))
	kit.Check(t, transactional.BeginTxn())
	kit.Check(t, send(transactional))
	b.restore()
	b.serve()
	kit.Check(t, send(idempotent))
	if transactional.CommitTxn() == nil {
		t.Fatal("a transaction was committed whose record is lost")
	}
	kit.Check(t, transactional.AbortTxn())
	kit.Check(t, transactional.BeginTxn())
	kit.Check(t, send(transactional))
	kit.Check(t, transactional.CommitTxn())
}
