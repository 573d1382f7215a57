package cluster_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// An older Runnel is not taken for Kafka, since its upgrade would then start each queue over.
func TestFullQueuesRefuseAnOlderRunnel(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		_, err := cluster.Connect(t.Context(), k.ListenAddrs(), &cluster.Options{FullQueues: true, Dial: dial})
		kit.Says(t, err, stream.ErrUnsupported, "older Runnel")
	}, kfake.ClusterID("UnVubmVsLWVtYmVkZGVkAA"))
}

// While one broker still shows the topics, no job is dropped and no worker stops. Leaders move meanwhile.
func TestFullQueueOutlastsStaleBrokers(t *testing.T) {
	kit.Slow(t)
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		ctx := t.Context()
		o := cluster.Options{FullQueues: true, Dial: dial, CacheDir: t.TempDir()}
		first, second := connect(t, k.ListenAddrs(), o), connect(t, k.ListenAddrs(), o)
		create(t, first, "jobs", 3)
		config := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}}
		kit.Must(first.NewQueue(ctx, config))(t)
		q := kit.Must(second.NewQueue(ctx, config))(t)
		p := kit.Must(second.NewProducer(ctx, stream.ProducerConfig{}))(t)
		runJob := func(value string) {
			t.Helper()
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Value: []byte(value)}))(t)
			taken := kit.Must(q.Receive(ctx, 0))(t)
			kit.Eq(t, "only this job", len(taken) == 1 && string(taken[0].Value) == value, true)
			kit.Check(t, q.Accept(ctx, taken...))
		}
		runJob("before")
		k.ShufflePartitionLeaders()
		runJob("with other leaders")

		raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(k.ListenAddrs()...), kgo.Dialer(dial)))(t)
		defer raw.Close()
		brokers := kit.Must(new(kmsg.MetadataRequest).RequestWith(ctx, raw))(t).Brokers
		var isStale atomic.Bool
		isStale.Store(true)
		k.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := &kmsg.MetadataResponse{Version: req.GetVersion(), Brokers: brokers}
			for _, topic := range req.(*kmsg.MetadataRequest).Topics {
				resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{Topic: topic.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code})
			}
			return resp, nil, isStale.Load() && k.CurrentNode() != 0
		})
		time.Sleep(time.Minute)
		_ = first.Close()
		time.Sleep(time.Minute)
		isStale.Store(false)
		runJob("after")
	})
}
