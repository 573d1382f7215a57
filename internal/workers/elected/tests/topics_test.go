package elected_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// K3
func TestDamagedStateTopic(t *testing.T) {
	remove := func(r *rig) { r.ok(r.kafka.Admin().DeleteTopic(r.ctx, stateTopic)) }
	for cause, damage := range map[string]func(*rig){
		"has cut the topic": func(r *rig) { r.cut(stateTopic) },
		"has been deleted":  remove,
		"has been created again": func(r *rig) {
			remove(r)
			r.ok(r.kafka.Admin().CreateTopic(r.ctx, stateTopic, stream.TopicConfig{}))
		},
	} {
		withRig(t, func(r *rig) {
			first, second := r.open(plain), r.open(plain)
			r.produce(job("a"))
			second.accept("a#1")
			first.kill()
			damage(r)
			began := time.Now()
			kit.Says(r, second.queue.Run(r.ctx, func(context.Context, *stream.Delivery) error {
				r.Error("the queue has started over")
				return nil
			}), stream.ErrCorrupt, cause)
			kit.Eq(r, "the metrics show it", second.Metrics().Err != nil, true)
			kit.Says(r, second.Close(), stream.ErrCorrupt, cause)
			kit.Eq(r, "it stops without a timeout", time.Since(began) < 25*time.Second, true)
			time.Sleep(11 * time.Second) // the group drops the first instance

			in := r.connect()
			kit.Says(r, in.tryOpen(plain), stream.ErrCorrupt, cause)
			kit.Says(r, in.jobs.Pause(r.ctx), stream.ErrCorrupt, cause)
			r.ok(in.Admin().DeleteGroup(r.ctx, "q"))
			r.ok(in.tryOpen(plain))
			in.receive("a#1")
		})
	}
}

func TestKeeperMendsACut(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("a"), job("b", nextYear()))
		in.accept("a#1")
		time.Sleep(time.Second)
		r.cut(stateTopic)
		time.Sleep(time.Minute)
		kit.Contains(r, r.log.String(), "records were deleted from the state topic")
		r.cut(stateTopic)
		r.ok(in.Close())
		r.connect().wantJobs("b scheduled")
	})
}

func TestSettingsThatWouldLoseTheState(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		in := r.connect()
		for name, value := range map[string]string{"cleanup.policy": "compact", "retention.ms": "86400000", "retention.bytes": "9999999"} {
			r.ok(r.kafka.Admin().AlterTopic(r.ctx, stateTopic, map[string]string{name: value}))
			kit.Says(r, in.tryOpen(plain), stream.ErrCorrupt, "set "+name)
			r.ok(r.kafka.Admin().AlterTopic(r.ctx, stateTopic, nil, name))
		}
		r.ok(in.tryOpen(plain))
		r.ok(r.kafka.Admin().AlterTopic(r.ctx, stateTopic, map[string]string{"cleanup.policy": "compact"}))
		time.Sleep(61 * time.Second)
		kit.Contains(r, r.log.String(), "no instance could take over")
	})
}

func TestDeletedTopicOfCalls(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.open(plain)
		r.produce(job("a"), job("b", nextYear()))
		in.accept("a#1")
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "_runnel.q.calls"))
		_, err := in.queue.Receive(r.ctx, 1)
		kit.Says(r, err, stream.ErrUnknownGroup, "_runnel.q.calls")
		r.ok(in.Close())
		r.open(plain).wantJobs("b scheduled")
	})
}

func TestClientWithoutTheOption(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.connect()
		r.ok(errors.Join(in.tryOpen(plain), in.Close()))
		o := &cluster.Options{Dial: r.server.Load().Dial}
		elected.Tuning{}.Apply(o) // the client takes the server for Kafka
		c := kit.Must(cluster.Connect(r.ctx, []string{"kafka:9092"}, o))(r)
		defer c.Close()
		_, errOpen := c.NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}})
		_, errExplain := c.Admin().Explain(r.ctx, "q")
		for _, err := range []error{errOpen, errExplain, c.Admin().SetOffsets(r.ctx, "q", stream.Offsets{{Topic: "jobs"}: {}})} {
			kit.Says(r, err, stream.ErrInconsistentProtocol, "FullQueues")
		}
	})
}

func TestStateOfALaterRelease(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		r.produce(stream.Record{Topic: stateTopic, Key: []byte("runnel.state\x03")})
		kit.Says(r, r.connect().tryOpen(plain), stream.ErrUnsupported, "later Runnel")
	})
}

func TestStrayRecordsAndDeletedReplies(t *testing.T) {
	withRig(t, func(r *rig) {
		first, second := r.open(plain), r.open(plain)
		for _, topic := range []string{stateTopic, "_runnel.q.calls", "_runnel.q.replies"} {
			r.produce(stream.Record{Topic: topic}, stream.Record{Topic: topic, Value: []byte("a line from a console producer")})
		}
		r.produce(job("a"))
		second.accept("a#1")
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "_runnel.q.replies"))
		for _, in := range []*instance{second, first} {
			r.produce(job("b"))
			in.accept("b#1")
		}
	})
}

func TestNames(t *testing.T) {
	withRig(t, func(r *rig) {
		in := r.connect()
		open := func(c stream.Client, name string) error {
			q, err := c.NewQueue(r.ctx, stream.QueueConfig{Group: name, Topics: []string{"jobs"}})
			if err == nil {
				time.Sleep(2 * time.Second)
				err = q.Close(r.ctx)
			}
			return err
		}
		kit.Says(r, in.jobs.Pause(r.ctx), stream.ErrUnknownGroup, "")
		r.ok(open(r.kafka, "shared"))
		kit.Says(r, open(in, "shared"), stream.ErrInconsistentProtocol, "share group")
		r.ok(in.Admin().SetOffsets(r.ctx, "group", stream.Offsets{{Topic: "jobs"}: {}}))
		kit.Says(r, open(in, "group"), stream.ErrInconsistentProtocol, "FromGroup")
		kit.Says(r, open(in, strings.Repeat("ü", 100)), stream.ErrInvalidGroup, "too long")
		kit.Eq(r, "topics so far", len(kit.Must(r.kafka.Admin().Topics(r.ctx))(r)), 2)

		r.ok(errors.Join(open(in, "a.b"), open(in, "a_b"), open(in, "ü /%")))
		kit.Says(r, open(r.kafka, "a.b"), stream.ErrInconsistentProtocol, "")
		var names []string
		for _, g := range kit.Must(in.Admin().Groups(r.ctx))(r) {
			if g.Queue != nil {
				names = append(names, g.Group)
			}
		}
		kit.Eq(r, "queues", names, []string{"a.b", "a_b", "shared", "ü /%"})
		kit.Eq(r, "topics that it shows", len(kit.Must(in.Admin().Topics(r.ctx))(r)), 2)
	})
}

func TestInstancesCreateAQueueTogether(t *testing.T) {
	withRig(t, func(r *rig) {
		r.produce(job("a"))
		opened := make(chan error)
		instances := []*instance{r.connect(), r.connect(), r.connect()}
		for _, in := range instances {
			go func() { opened <- in.tryOpen(plain) }()
		}
		r.ok(errors.Join(<-opened, <-opened, <-opened))
		instances[0].accept("a#1")
		instances[1].wantJobs()
		kit.Says(r, instances[2].Admin().DeleteGroup(r.ctx, "q"), stream.ErrGroupNotEmpty, "")
	})
}

func TestDeleteFinishedBecomesARetention(t *testing.T) {
	withRig(t, func(r *rig) {
		admin := r.connect().Admin()
		for retention, want := range map[time.Duration]string{0: elected.FinishedRetention, time.Hour: "3600000"} {
			r.ok(admin.CreateTopic(r.ctx, want, stream.TopicConfig{DeleteFinished: true, Retention: retention}))
			r.ok(admin.AlterTopic(r.ctx, want, map[string]string{"runnel.delete.finished": "true"}))
			kit.Must(admin.EnsureTopic(r.ctx, want, stream.TopicConfig{DeleteFinished: true}))(r)
			settings := kit.Must(r.kafka.Admin().Topics(r.ctx, want))(r)[0].Config
			kit.Eq(r, "settings", settings["retention.ms"]+settings["runnel.delete.finished"], want)
		}
		for topic, want := range map[string]string{elected.FinishedRetention: "-1", "3600000": "3600000"} {
			r.ok(admin.AlterTopic(r.ctx, topic, nil, "runnel.delete.finished"))
			kit.Eq(r, "without it", kit.Must(r.kafka.Admin().Topics(r.ctx, topic))(r)[0].Config["retention.ms"], want)
		}
	})
}

func (r *rig) createTopicsAhead(state stream.TopicConfig) {
	r.ok(r.kafka.Admin().CreateTopic(r.ctx, stateTopic, state))
	for _, topic := range []string{"_runnel.q.calls", "_runnel.q.replies"} {
		r.ok(r.kafka.Admin().CreateTopic(r.ctx, topic, stream.TopicConfig{}))
	}
}

func TestTopicsThatAnOperatorHasCreated(t *testing.T) {
	withRig(t, func(r *rig) {
		r.createTopicsAhead(stream.TopicConfig{Retention: time.Hour, RetentionBytes: 1 << 30})
		in := r.connect()
		kit.Is(r, in.jobs.Pause(r.ctx), stream.ErrUnknownGroup)
		r.ok(r.newWatcher().Monitor.Metrics().Err)
		kit.Says(r, in.tryOpen(plain), stream.ErrInvalidConfig, "set retention.bytes=-1 and retention.ms=-1")
		r.ok(r.kafka.Admin().AlterTopic(r.ctx, stateTopic, map[string]string{"retention.bytes": "-1", "retention.ms": "-1"}))

		r.ok(in.tryOpen(plain))
		for range 4 { // each finds the only partition of the replies
			r.produce(job("a"))
			r.open(plain).accept("a#1")
		}
		kit.Eq(r, "failures", strings.Contains(r.log.String(), "will retry"), false)
	})
}

func TestMoveIntoTopicsThatAnOperatorHasCreated(t *testing.T) {
	withRig(t, func(r *rig) {
		r.createTopicsAhead(stream.TopicConfig{})
		r.ok(r.kafka.Admin().DeleteTopic(r.ctx, "jobs"))
		before := kit.Must(r.kafka.Admin().Topics(r.ctx, stateTopic))(r)[0].ID
		source := streamtest.New(r.T)
		r.ok(source.Admin().CreateTopic(r.ctx, "jobs", stream.TopicConfig{}))
		q := kit.Must(source.NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}}))(r)
		kit.Must(kit.Must(source.NewProducer(r.ctx, stream.ProducerConfig{}))(r).ProduceSync(r.ctx, new(job("a", nextYear()))))(r)
		r.ok(q.Close(r.ctx))
		kit.Must(cluster.Move(r.ctx, source, r.connect().Client, cluster.MoveOptions{Switch: true, FullQueues: true}))(r)
		r.open(plain).wantJobs("a scheduled")
		kit.Eq(r, "the topic", kit.Must(r.kafka.Admin().Topics(r.ctx, stateTopic))(r)[0].ID, before)
	})
}
