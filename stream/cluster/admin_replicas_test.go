package cluster_test

import (
	"cmp"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// replicationOf returns "replicas/min.insync.replicas" for each topic but Kafka's own.
func replicationOf(t *testing.T, seeds []string, dial dialFunc) map[string]string {
	options := []kgo.Opt{kgo.SeedBrokers(seeds...)}
	if dial != nil {
		options = append(options, kgo.Dialer(dial))
	}
	raw := kit.Must(kgo.NewClient(options...))(t)
	defer raw.Close()
	found := map[string]string{}
	for _, topic := range kit.Must(kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), raw))(t).Topics {
		req := kmsg.NewPtrDescribeConfigsRequest()
		req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: *topic.Topic}}
		for _, c := range kit.Must(req.RequestWith(t.Context(), raw))(t).Resources[0].Configs {
			if c.Name == "min.insync.replicas" && !strings.HasPrefix(*topic.Topic, "__") {
				found[*topic.Topic] = fmt.Sprint(len(topic.Partitions[0].Replicas), "/", *c.Value)
			}
		}
	}
	return found
}

// replicaCase is a fake cluster and a client. The zero value is a stock cluster of three brokers, and a client without options.
type replicaCase struct {
	brokers, replicas, inSync int // the last two are the cluster's defaults
	hidesDefaults             bool
	refuses                   func(replicas int16, setsInSync bool) bool // the policy
	restart                   time.Duration                              // for so long, one broker is listed but takes no replicas
	options                   cluster.Options

	want  string
	warns bool
}

// start gives kfake the default of replicas, the policy and the rights of the case.
func (c replicaCase) start(t *testing.T) ([]string, dialFunc) {
	var network kfake.VirtualNetwork
	brokers := cmp.Or(c.brokers, 3)
	k := kit.Must(kfake.NewCluster(
		kfake.Ports([]int{9001, 9002, 9003, 9004, 9005}[:brokers]...), kfake.ListenFn(network.Listen),
		kfake.BrokerConfigs(map[string]string{"min.insync.replicas": fmt.Sprint(max(c.inSync, 1))}),
	))(t)
	t.Cleanup(k.Close)
	restarted := time.Now().Add(c.restart)
	k.ControlKey(int16(kmsg.CreateTopics), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		create, resp := req.(*kmsg.CreateTopicsRequest), req.ResponseKind().(*kmsg.CreateTopicsResponse)
		topic, answer := &create.Topics[0], kmsg.NewCreateTopicsResponseTopic()
		if topic.ReplicationFactor < 0 {
			topic.ReplicationFactor = int16(max(c.replicas, 1))
		}
		setsInSync := false
		for _, setting := range topic.Configs {
			setsInSync = setsInSync || setting.Name == "min.insync.replicas"
		}
		switch {
		case time.Now().Before(restarted) && int(topic.ReplicationFactor) >= brokers:
			answer.ErrorCode = kerr.InvalidReplicationFactor.Code
		case c.refuses != nil && c.refuses(topic.ReplicationFactor, setsInSync):
			answer.ErrorCode = kerr.PolicyViolation.Code
		case !c.hidesDefaults || !create.ValidateOnly:
			return nil, nil, false
		}
		resp.Topics = append(resp.Topics, answer)
		return resp, nil, true
	})
	k.ControlKey(int16(kmsg.DescribeConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.KeepControl()
		resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
		resp.Resources = []kmsg.DescribeConfigsResponseResource{{ErrorCode: kerr.ClusterAuthorizationFailed.Code}}
		return resp, nil, c.hidesDefaults && req.(*kmsg.DescribeConfigsRequest).Resources[0].ResourceType == kmsg.ConfigResourceTypeBroker
	})
	return k.ListenAddrs(), network.DialContext
}

func TestReplicasOfANewTopic(t *testing.T) {
	inSync := func(value string) map[string]string { return map[string]string{"min.insync.replicas": value} }
	for name, c := range map[string]replicaCase{
		"stock":                   {want: "3/2"},
		"five brokers":            {brokers: 5, replicas: 2, want: "3/2"},
		"two brokers":             {brokers: 2, want: "1/1"},
		"one broker":              {brokers: 1, want: "1/1"},
		"more replicas":           {brokers: 5, replicas: 4, want: "4/2"},
		"more of both":            {brokers: 5, replicas: 5, inSync: 3, want: "5/3"},
		"more in sync":            {inSync: 3, want: "3/3"},
		"the user's one":          {options: cluster.Options{ReplicationFactor: 1}, want: "1/1"},
		"the user's three":        {options: cluster.Options{ReplicationFactor: 3}, want: "3/2"},
		"the user's in sync":      {options: cluster.Options{TopicDefaults: inSync("1")}, want: "3/1"},
		"left to the cluster":     {options: cluster.Options{TopicDefaults: inSync("")}, want: "3/1"},
		"a policy on replicas":    {refuses: func(n int16, _ bool) bool { return n > 1 }, want: "1/1", warns: true},
		"a policy on the setting": {refuses: func(_ int16, isSet bool) bool { return isSet }, want: "3/1", warns: true},
		"a restart":               {restart: 10 * time.Second, want: "3/2"},
		"a restart, by default":   {restart: 10 * time.Second, replicas: 3, want: "3/2"},
		"hidden on three brokers": {hidesDefaults: true, want: "3/2"},
		"hidden, and too few":     {hidesDefaults: true, brokers: 5, want: "1/1", warns: true},
		"hidden on five brokers":  {hidesDefaults: true, brokers: 5, replicas: 5, inSync: 3, want: "5/3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				seeds, dial := c.start(t)
				var log kit.Log
				c.options.Dial, c.options.Logger = dial, log.Logger()
				kit.Check(t, connect(t, seeds, c.options).Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
				kit.Eq(t, "replication", replicationOf(t, seeds, dial)["t"], c.want)
				kit.Eq(t, "it warns", log.Count("WARN") > 0, c.warns)
			})
		})
	}
}

// If three brokers are listed and keep refusing three replicas, the topic is not created with fewer.
func TestReplicasThatStayRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seeds, dial := replicaCase{restart: time.Hour}.start(t)
		err := connect(t, seeds, cluster.Options{Dial: dial}).Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{})
		kit.Says(t, err, stream.ErrTimeout, "Options.ReplicationFactor")
		kit.Eq(t, "topics", len(replicationOf(t, seeds, dial)), 0)

		// No wait can help a program that asks for more replicas than there are brokers.
		tooMany := connect(t, seeds, cluster.Options{Dial: dial, ReplicationFactor: 4})
		kit.Is(t, tooMany.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}), stream.ErrInvalidConfig)
	})
}

// On a stock cluster, the topics of queues, processors, schedulers and the outbox are replicated.
func TestTopicsOfFeaturesAreReplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seeds, dial := replicaCase{}.start(t)
		c := connect(t, seeds, cluster.Options{Dial: dial, FullQueues: true, CacheDir: t.TempDir()})
		startFeatures(t, c, slog.New(slog.DiscardHandler))
		kit.Check(t, kit.Must(job.Open(t.Context(), c, job.Config{Name: "q"}))(t).Close(t.Context()))

		want := map[string]string{}
		for _, topic := range []string{
			"q", "_runnel.q.state", "_runnel.q.calls", "_runnel.q.replies", processorTopic, "p.dead", "p.late",
			schedulerTopic, outboxTopic, sequenceStore.Topic,
		} {
			want[topic] = "3/2"
		}
		kit.Eq(t, "replication", replicationOf(t, seeds, dial), want)
	})
}

// On a stock cluster, the topics of users, of Runnel itself and of the move are all replicated.
func TestAllTopicsAreReplicated(t *testing.T) {
	check := func(t *testing.T, seeds []string, dial dialFunc) {
		c, eng := connect(t, seeds, cluster.Options{Dial: dial}), streamtest.New(t)
		create(t, c, "created", 2)
		kit.Must(c.Admin().EnsureTopic(t.Context(), "ensured", stream.TopicConfig{}))(t)
		newProducer(t, c, stream.ProducerConfig{Name: "n"})
		streamtest.Produce(t, eng, "moved", "1")
		kit.Must(cluster.Move(t.Context(), eng, c, cluster.MoveOptions{}))(t)
		kit.Eq(t, "replication", replicationOf(t, seeds, dial),
			map[string]string{"created": "3/2", "ensured": "3/2", "moved": "3/2", "_runnel_move": "3/2", sequenceStore.Topic: "3/2"})

		// A program can still give one topic's settings to another.
		settings := kit.Must(c.Admin().Topics(t.Context(), "created"))(t)[0].Config
		kit.Check(t, c.Admin().CreateTopic(t.Context(), "like", stream.TopicConfig{Config: settings}))
	}
	t.Run("kfake", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			seeds, dial := replicaCase{}.start(t)
			check(t, seeds, dial)
		})
	})
	t.Run("kafka", func(t *testing.T) {
		if !*kafkaStrict {
			t.Skip("needs -kafka.strict, Java and Maven")
		}
		k := kit.Must(realkafka.Start(t.Context(), realkafka.Options{
			Version: *kafkaVersion, Brokers: 3, Settings: []string{"default.replication.factor=1", "min.insync.replicas=1"},
		}))(t)
		t.Cleanup(func() { kit.Check(t, k.Close()) })
		check(t, k.Addrs, nil)

		// A topic that is created while a broker is down gets its third replica on that broker.
		k.Kill(2)
		c := connect(t, k.Addrs[:2], cluster.Options{})
		raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(k.Addrs[:2]...)))(t)
		defer raw.Close()
		kit.Await(t, hang, "the cluster misses the broker", func() bool {
			resp, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), raw)
			return err == nil && len(resp.Brokers) == 2
		})
		create(t, c, "meanwhile", 1)
		kit.Eq(t, "replication", replicationOf(t, k.Addrs[:2], nil)["meanwhile"], "3/2")
	})
}
