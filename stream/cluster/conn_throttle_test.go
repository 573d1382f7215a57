package cluster_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func TestThrottlingIsLogged(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		k.ControlKey(int16(kmsg.ListGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
			k.KeepControl()
			resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
			resp.ThrottleMillis = 3
			return resp, nil, true
		})
		var log kit.Log
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		for range 3 {
			kit.Must(c.Admin().Groups(t.Context()))(t)
		}
		kit.Check(t, c.Close())
		kit.Contains(t, log.String(), "exceeds a quota", "delay=3ms")
		kit.Eq(t, "lines", strings.Count(log.String(), "quota"), 1)
	})
}

// A move writes its batches on connections of their own, which a quota throttles too.
func TestThrottledMoveIsLogged(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			topic := req.(*kmsg.ProduceRequest).Topics[0]
			if !bytes.Contains(topic.Partitions[0].Records, []byte("moved value")) {
				return nil, nil, false
			}
			resp := req.ResponseKind().(*kmsg.ProduceResponse)
			resp.ThrottleMillis = 3
			refusal := kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.NotEnoughReplicas.Code}
			resp.Topics = []kmsg.ProduceResponseTopic{
				{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{refusal}},
			}
			return resp, nil, true
		})
		engine := streamtest.New(t)
		streamtest.Produce(t, engine, "old", "moved value")
		var log kit.Log
		c := connect(t, k.ListenAddrs(), cluster.Options{Dial: dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		kit.Must(cluster.Move(t.Context(), engine, c, cluster.MoveOptions{}))(t)
		kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, tp("old", 0))), []string{"moved value"})
		kit.Check(t, c.Close())
		kit.Contains(t, log.String(), "exceeds a quota")
	})
}
