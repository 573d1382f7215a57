package streamtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Without Sync, a lost disk costs what followed the last upload, and no time. A restart or a power cut keeps the disk.
func TestLoseDisk(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.Produce(t, eng, "t", "before a restart")
		eng = streamtest.Restart(t, eng)
		streamtest.Produce(t, eng, "t", "before a power cut")
		eng = streamtest.PowerCut(t, eng)
		for range 2 {
			kit.Check(t, eng.WaitRemote(t.Context()))
			streamtest.Produce(t, eng, "t", "lost")
			began := time.Now()
			eng = streamtest.LoseDisk(t, eng)
			kit.Eq(t, "time for the takeover", time.Since(began), 0)
			streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "t"), "before a restart", "before a power cut")
		}
	}, streamtest.WithRemote(stream.Remote{}), noBackgroundSync)
}

// Engines that share the option do not share a store, and a closed engine has left everything in its own.
func TestLoseDiskInRealTime(t *testing.T) {
	option := streamtest.WithRemote(stream.Remote{})
	for _, value := range []string{"a", "b"} {
		eng := streamtest.New(t, option)
		streamtest.Produce(t, eng, "t", value)
		kit.Check(t, eng.Close())
		streamtest.RequireValues(t, streamtest.ReadAll(t, streamtest.LoseDisk(t, eng), "t"), value)
	}
}

func TestLoseDiskNeedsARemoteCopy(t *testing.T) {
	eng := streamtest.New(t)
	failsWith(t, "WithRemote", func(t testing.TB) { streamtest.LoseDisk(t, eng) })
}

// With Sync, a history finds nothing lost. Without it, it finds the loss (R5).
func TestHistoryAcrossALostDisk(t *testing.T) {
	for _, sync := range []bool{true, false} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			var h streamtest.History
			streamtest.Produce(t, h.Wrap(eng), "t", "a")
			kit.Check(t, eng.WaitRemote(t.Context()))
			streamtest.Produce(t, h.Wrap(eng), "t", "b")
			if err := h.Check(t.Context(), streamtest.LoseDisk(t, eng)); (err == nil) != sync {
				t.Errorf("Sync is %t, and Check returned %v", sync, err)
			}
		}, streamtest.WithRemote(stream.Remote{Sync: sync}))
	}
}

// With Sync, a Kafka client goes on after the disk is lost, even with its open transaction (R5).
func TestKafkaSurvivesALostDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := streamtest.Kafka(t, streamtest.WithRemote(stream.Remote{Sync: true}))
		streamtest.CreateTopic(t, k.Engine, "t", 1)
		c := kit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addr), kgo.Dialer(k.Dial), kgo.DefaultProduceTopic("t"),
			kgo.TransactionalID("id")))(t)
		defer c.Close()
		defer time.AfterFunc(time.Hour, c.Close).Stop() // ends a hang
		kit.Check(t, c.BeginTransaction())
		for _, v := range []string{"a", "b"} {
			kit.Check(t, c.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr())
			k.Engine = streamtest.LoseDisk(t, k.Engine)
		}
		kit.Check(t, c.EndTransaction(t.Context(), kgo.TryCommit))
		streamtest.RequireValues(t, streamtest.ReadAll(t, streamtest.LoseDisk(t, k.Engine), "t"), "a", "b")
	})
}
