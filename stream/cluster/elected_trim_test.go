package cluster_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// A queue runs on a cluster that cannot delete records. It warns when it is opened if the cluster lacks the request, and once more
// when the request is first refused.
func TestFullQueueWithoutDeleteRecords(t *testing.T) {
	kit.Slow(t)
	const warning = "does not support DeleteRecords"
	without := kversion.Stable()
	without.SetMaxKeyVersion(int16(kmsg.DeleteRecords), -1)
	for name, c := range map[string]struct {
		options        []kfake.Opt
		refusal        *kerr.Error
		atOpen, inTerm int
	}{
		"supported": {},
		"missing":   {options: []kfake.Opt{kfake.MaxVersions(without)}, atOpen: 1, inTerm: 1},
		"refused":   {refusal: kerr.PolicyViolation, inTerm: 1},
	} {
		t.Run(name, func(t *testing.T) {
			onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
				if c.refusal != nil {
					k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DeleteRecords}, Err: c.refusal, Count: -1})
				}
				var log kit.Log
				ctx, o := t.Context(), cluster.Options{FullQueues: true, Dial: dial, CacheDir: "/cache", Logger: log.Logger()}
				elected.Tuning{FS: vfs.NewMemory(), RewriteBytes: 1, Slowdown: 10}.Apply(&o)
				client := connect(t, k.ListenAddrs(), o)
				create(t, client, "t", 1)
				q := kit.Must(client.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)
				kit.Eq(t, "warnings at the start", log.Count(warning+", so the queue's state topic and its topics with DeleteFinished "+
					`grow without limit; do not give the state topic a retention" queue=q topic=_runnel.q.state`+"\n"), c.atOpen)

				for i := range 3 {
					fill(t, client, tp("t", 0), i, i+1)
					kit.Check(t, q.Accept(ctx, receive(t, q, fmt.Sprint(i), 1)))
					time.Sleep(11 * time.Minute)
				}
				kit.Eq(t, "warnings", log.Count(warning), c.atOpen+c.inTerm)
				kit.Eq(t, "errors that name the request", log.Count("the cluster refuses DeleteRecords"), c.inTerm)
			}, c.options...)
		})
	}
}
