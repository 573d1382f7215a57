package cluster_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
)

// A processor says why it waits while a coordinator does not complete its commit, and continues afterwards.
func TestProcessorWarnsOfACommitWithoutAnOutcome(t *testing.T) {
	kit.Slow(t)
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		create(t, c, "in", 1)
		create(t, c, "out", 1)
		log := new(kit.Log)
		p := kit.Must(state.New(c, state.Config{Name: "p", Logger: log.Logger()}))(t)
		amplify(p)
		defer runUntilStopped(t.Context(), t, p.Run)()
		kit.Check(t, p.Wait(t.Context(), kit.Must(blobInput.Send(t.Context(), p, "before", []byte("1")))(t)))

		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.RequestTimedOut})
		stall := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.EndTxn}, Err: kerr.ConcurrentTransactions, Count: -1})
		receipt := kit.Must(blobInput.Send(t.Context(), p, "during", []byte("2")))(t)
		time.Sleep(65 * time.Second)
		stall.Remove()
		kit.Contains(t, log.String(), "processor waits for the outcome of a commit")
		kit.Contains(t, log.String(), "CONCURRENT_TRANSACTIONS")
		kit.Check(t, p.Wait(t.Context(), receipt))
		requireBlobs(t.Context(), t, p, 2)
	})
}
