package interop

import (
	"context"
	"net"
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
