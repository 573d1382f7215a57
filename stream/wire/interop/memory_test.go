package interop

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/segmentio/kafka-go"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// kafka-go connects again after a restart, in memory as over a socket, and in real as in virtual time.
func TestKafkaGoOutlastsARestart(t *testing.T) {
	sendAcrossARestart := func(t *testing.T, usesDial bool) {
		k := streamtest.Kafka(t)
		streamtest.CreateTopic(t, k.Engine, "t", 1)
		transport := &kafka.Transport{}
		if usesDial {
			transport.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				return k.Dial(ctx, network, address)
			}
		}
		defer transport.CloseIdleConnections()
		w := &kafka.Writer{
			Addr: kafka.TCP(k.Addr), Transport: transport, Topic: "t", RequiredAcks: kafka.RequireAll, BatchSize: 1,
			WriteBackoffMin: time.Millisecond,
		}
		defer w.Close()

		kit.Check(t, w.WriteMessages(t.Context(), kafka.Message{Value: []byte("before")}))
		k.Engine = streamtest.Restart(t, k.Engine)
		kit.Check(t, w.WriteMessages(t.Context(), kafka.Message{Value: []byte("after")}))
		streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "t"), "before", "after")
	}
	t.Run("socket", func(t *testing.T) { sendAcrossARestart(t, false) })
	t.Run("memory", func(t *testing.T) { sendAcrossARestart(t, true) })
	t.Run("virtual time", func(t *testing.T) { synctest.Test(t, func(t *testing.T) { sendAcrossARestart(t, true) }) })
}

// ReadAll finds what kafka-go has written with its default of acks=0.
func TestReadAllAfterKafkaGo(t *testing.T) {
	for range 40 {
		t.Run("", func(t *testing.T) {
			k := streamtest.Kafka(t)
			streamtest.CreateTopic(t, k.Engine, "t", 1)
			transport := new(kafka.Transport)
			defer transport.CloseIdleConnections()
			w := &kafka.Writer{Addr: kafka.TCP(k.Addr), Transport: transport, Topic: "t", BatchSize: 1}
			defer w.Close()
			kit.Check(t, w.WriteMessages(t.Context(), kafka.Message{Value: []byte("a")}))
			streamtest.RequireValues(t, streamtest.ReadAll(t, k.Engine, "t"), "a")
		})
	}
}

// A reader of kafka-go that joins before its topic exists never reads it, and the failure says so.
func TestKafkaGoJoinsBeforeItsTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t)
		streamtest.SetWaitLimit(t, time.Minute)
		syncs := k.Watch(t, streamtest.Match{Kind: "SyncGroup"}) // the reader joins as soon as it is made
		r := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{k.Addr}, Dialer: &kafka.Dialer{DialFunc: k.Dial}, GroupID: "g", Topic: "t"})
		defer r.Close()
		syncs.Wait(t, 1)
		streamtest.Produce(t, k.Engine, "t", "a")

		trap := &reportTrap{TB: t}
		var call sync.WaitGroup
		call.Go(func() { streamtest.WaitCaughtUp(trap, k.Engine, "g") })
		call.Wait()
		kit.Contains(t, trap.report, `A member joined the group "g" before the topic "t" existed`)
	})
}

// kafka-go works under TortureService in virtual time.
func TestTortureOfKafkaGoInVirtualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		streamtest.TortureService(t, streamtest.Service{
			Run: kafkaGoService(true, kafka.RequireAll), Input: map[string][]string{"orders": {"order 1", "order 2"}}, Output: []string{"invoices"},
		})
	})
}
