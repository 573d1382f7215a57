//go:build linux

package processors

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The only broker is killed, and its restart takes longer than a transaction's timeout. Kafka may then skip markers, yet each
// processor continues, and has each output once. (D1)
func TestSlowRestartOfTheOnlyBroker(t *testing.T) {
	const processors, recordsPerKill = 8, 300
	kafka := startKafka(t, 1)
	var log kit.Log
	c := kit.Must(cluster.Connect(t.Context(), kafka.Addrs, &cluster.Options{Logger: log.Logger()}))(t)
	defer c.Close()

	input := state.Input[int]{Topic: "numbers"}
	streamtest.CreateTopic(t, c, input.Topic, 1)
	all := map[string]*state.Processor{}
	for i := range processors {
		name := fmt.Sprint("copier", i)
		p := newProcessor(t, c, state.Config{Name: name, Producer: stream.ProducerConfig{TransactionTimeout: 3 * time.Second}})
		input.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[int]) error {
			kit.Pause(ctx, 10*time.Millisecond) // so that the kill comes in the middle of the work
			texts.Put(tx, "last", strconv.Itoa(r.Value))
			state.Output[int]{Topic: name + ".out"}.Produce(tx, "", r.Value)
			return nil
		})
		defer streamtest.Go(t, p.Run)()
		all[name] = p
	}
	awaitAll := func(receipt stream.Receipt) {
		ctx, cancel := context.WithTimeout(t.Context(), hangTime)
		defer cancel()
		for _, p := range all {
			kit.Check(t, p.Wait(ctx, receipt))
		}
	}

	var want []string
	for range kit.Rounds(4, 20) {
		first := len(want)
		for i := range recordsPerKill {
			want = append(want, strconv.Itoa(first+i))
		}
		receipts := streamtest.Produce(t, c, input.Topic, want[first:]...)
		awaitAll(receipts[recordsPerKill/10])
		kafka.Kill(0)
		kit.Check(t, kafka.Revive(t.Context()))
		awaitAll(receipts[recordsPerKill-1])
	}
	t.Logf("hanging transactions: %d aborted, %d committed", log.Count("committed=false"), log.Count("committed=true"))
	for name := range all {
		streamtest.RequireValues(t, streamtest.ReadAll(t, c, name+".out"), want...)
	}
}
