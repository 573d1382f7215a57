package cluster_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// task is something that a program does, with the rights that the manual gives it.
type task struct {
	name string
	// rights are "operation kind name". A $ stands for rightsRun.name. A name that ends in a dot or in @ is a prefix.
	rights []string
	// prepare, if set, runs with all rights. Topic $ exists by then, and has one record.
	prepare    func(r rightsRun)
	beside     func(r rightsRun) // is prepare with a client that stays open
	do         func(r rightsRun) error
	queue      bool
	fullQueues bool
	needsKafka bool
}

// rightsRun is one run of a task, or its preparation.
type rightsRun struct {
	*testing.T
	stream.Client
	ctx  context.Context
	name string // of its topic, group and transactional id; no other run has it
}

var (
	namedRights = []string{
		"Write topic $", "Write transactional_id runnel.name.$",
		"Read topic _runnel_sequences", "Write topic _runnel_sequences", "DescribeConfigs topic _runnel_sequences",
	}
	queueRights = []string{"Read topic $", "Read group $", "AlterConfigs group $"}
)

var tasks = []task{
	{name: "producer", rights: []string{"Write topic $"}, do: rightsRun.produce},
	{name: "transaction", rights: []string{"Write topic $", "Write transactional_id $"},
		do: func(r rightsRun) error { return r.transact(nil) }},
	{name: "SendOffsets", rights: []string{"Write topic $", "Write transactional_id $", "Read topic $", "Read group $"},
		do: func(r rightsRun) error { return r.transact(stream.Offsets{tp(r.name, 0): {Offset: 1}}) }},
	{name: "first named producer", rights: append(slices.Clip(namedRights), "Create topic _runnel_sequences"),
		prepare: func(r rightsRun) { _ = r.Admin().DeleteTopic(r.ctx, sequenceStore.Topic) },
		do:      func(r rightsRun) error { return cmp.Or(r.produceNamed(), r.produceNamed()) }}, // the second reads
	{name: "named producer", rights: namedRights,
		prepare: func(r rightsRun) { kit.Check(r, r.produceNamed()) }, do: rightsRun.produceNamed},
	{name: "consumer", rights: []string{"Read topic $", "Read group $"},
		do: func(r rightsRun) error { return r.consume(r.name) }},
	{name: "consumer without a group", rights: []string{"Read topic $"},
		do: func(r rightsRun) error { return r.consume("") }},
	{name: "new queue", queue: true, rights: queueRights,
		do: func(r rightsRun) error { return r.work(stream.QueueConfig{}) }},
	{name: "queue", queue: true, rights: []string{"Read topic $", "Read group $", "DescribeConfigs group $"},
		prepare: func(r rightsRun) {
			q := kit.Must(r.NewQueue(r.ctx, stream.QueueConfig{Group: r.name, Topics: []string{r.name + ".none"}}))(r)
			kit.Check(r, q.Close(r.ctx))
		},
		do: func(r rightsRun) error { return r.work(stream.QueueConfig{}) }},
	{name: "DeadLetter", queue: true,
		rights: append(slices.Clip(queueRights), "Describe topic dlq.$", "DescribeConfigs topic dlq.$"),
		prepare: func(r rightsRun) {
			kit.Check(r, r.Admin().CreateTopic(r.ctx, "dlq."+r.name, stream.TopicConfig{}))
		},
		do: func(r rightsRun) error { return r.work(stream.QueueConfig{DeadLetter: "dlq." + r.name}) }},
	{name: "FromGroup", queue: true, rights: append(slices.Clip(queueRights), "Describe group $.from"),
		prepare: func(r rightsRun) {
			kit.Check(r, r.Admin().SetOffsets(r.ctx, r.name+".from", stream.Offsets{tp(r.name, 0): {}}))
		},
		do: func(r rightsRun) error { return r.work(stream.QueueConfig{FromGroup: r.name + ".from"}) }},
	{name: "queue with a keeper", fullQueues: true, do: rightsRun.finishAndReject,
		prepare: func(r rightsRun) {
			create(r.T, r.Client, r.name+".out", 1)
			create(r.T, r.Client, r.name+".dead", 1)
			kit.Check(r, r.produce())
		},
		rights: []string{
			"Read topic _runnel.$.", "Write topic _runnel.$.", "Delete topic _runnel.$.", "DescribeConfigs topic _runnel.$.",
			"Create topic _runnel.$.", "Read group $", "Read topic $", "Write topic $.dead",
			"Write topic $.out", "Write transactional_id _runnel.$.records", "Delete group $",
		}},
	{name: "job.Open",
		rights: []string{
			"Read topic _runnel.$.", "Write topic _runnel.$.", "Delete topic _runnel.$.", "DescribeConfigs topic _runnel.$.",
			"Create topic _runnel.$.", "Read group $", "Read topic $",
		},
		do: func(r rightsRun) error {
			_, err := job.Open(r.ctx, r.Client, job.Config{Name: r.name})
			return err
		}},
	{name: "JobsOf", fullQueues: true, rights: []string{"Write topic _runnel.$.calls", "Read topic _runnel.$.replies"},
		beside: func(r rightsRun) {
			kit.Must(r.NewQueue(r.ctx, stream.QueueConfig{Group: r.name, Topics: []string{r.name}}))(r)
		},
		do: func(r rightsRun) error { return stream.JobsOf(r.Client, r.name).Pause(r.ctx) }},
	{name: "EnsureTopic finds", rights: []string{"Describe topic $"},
		do: func(r rightsRun) error { return r.ensure(r.name, stream.TopicConfig{}) }},
	{name: "EnsureTopic compares", rights: []string{"Describe topic $", "DescribeConfigs topic $"},
		prepare: func(r rightsRun) { kit.Check(r, r.ensure(r.name, stream.TopicConfig{Retention: time.Hour})) },
		do:      func(r rightsRun) error { return r.ensure(r.name, stream.TopicConfig{Retention: time.Hour}) }},
	{name: "EnsureTopic creates", rights: []string{"Describe topic $.new", "Create topic $.new"},
		do: func(r rightsRun) error { return r.ensure(r.name+".new", stream.TopicConfig{Retention: time.Hour}) }},
	{name: "EnsureTopic grows", rights: []string{"Alter topic $"},
		do: func(r rightsRun) error { return r.ensure(r.name, stream.TopicConfig{Partitions: 2}) }},
	{name: "EnsureTopic alters", rights: []string{"Describe topic $", "AlterConfigs topic $"},
		do: func(r rightsRun) error { return r.ensure(r.name, stream.TopicConfig{Retention: time.Hour}) }},
	{name: "move", do: rightsRun.move,
		prepare: func(r rightsRun) {
			_ = r.Admin().DeleteTopic(r.ctx, "_runnel_move")
			_ = r.Admin().DeleteTopic(r.ctx, sequenceStore.Topic)
		},
		rights: []string{
			"Write transactional_id runnel.move", "Read group $",
			"Create topic $.new", "Read topic $.new", "Write topic $.new", "AlterConfigs topic $.new", "Delete topic $.new",
			// DescribeConfigs, which the manual lists too, is needed only if this topic exists and is still empty.
			"Create topic _runnel_move", "Read topic _runnel_move", "Write topic _runnel_move",
			"Create topic _runnel_sequences", "Write topic _runnel_sequences", "DescribeConfigs topic _runnel_sequences",
		}},
	fullMoveTask,
	newProcessorTask, processorTask, commandsTask,
	readerTask, exportTask, replaceTask, recomputeTask, repeatTask, renameTask, deleteStateTask,
	shardsTask, shardedCommandsTask, splitTask,
}

func (r rightsRun) produce() error { return r.send(stream.ProducerConfig{}, 0) }

func (r rightsRun) produceNamed() error {
	return r.send(stream.ProducerConfig{Name: r.name}, time.Now().UnixNano())
}

func (r rightsRun) send(cfg stream.ProducerConfig, sequence int64) error {
	p, err := r.NewProducer(r.ctx, cfg)
	if err == nil {
		_, err = p.ProduceSync(r.ctx, &stream.Record{Topic: r.name, Sequence: sequence})
	}
	return err
}

// transact aborts one transaction, and commits another.
func (r rightsRun) transact(o stream.Offsets) error {
	p, err := r.NewProducer(r.ctx, stream.ProducerConfig{TransactionalID: r.name})
	if err != nil {
		return err
	}
	for _, end := range []func(stream.Txn, context.Context) error{stream.Txn.Abort, stream.Txn.Commit} {
		tx := kit.Must(p.Begin(r.ctx))(r)
		_, err := tx.ProduceSync(r.ctx, &stream.Record{Topic: r.name})
		if err == nil && o != nil {
			err = tx.SendOffsets(r.ctx, stream.GroupMetadata{Group: r.name, Generation: -1}, o)
		}
		if err = errors.Join(err, end(tx, r.ctx)); err != nil {
			return err
		}
	}
	return nil
}

// consume also calls Health, by which stream/watermill looks for a topic.
func (r rightsRun) consume(group string) error {
	co, err := r.NewConsumer(r.ctx, stream.ConsumerConfig{
		Group: group, Topics: []string{r.name}, Reset: stream.ResetEarliest,
	})
	var rs []stream.Record
	for err == nil && len(rs) == 0 {
		rs, err = co.Poll(r.ctx, 1)
	}
	if err != nil {
		return err
	}
	_, errLag := co.Lag(r.ctx)
	_, errHealth := r.Admin().Health(r.ctx, tp(r.name, 0))
	return errors.Join(errLag, errHealth, co.Close(r.ctx))
}

func (r rightsRun) work(cfg stream.QueueConfig) error {
	cfg.Group = r.name
	cfg.Topics = []string{r.name}
	q, err := r.NewQueue(r.ctx, cfg)
	if err != nil {
		return err
	}
	for r.ctx.Err() == nil {
		short, cancel := context.WithTimeout(r.ctx, 500*time.Millisecond)
		ds, err := q.Receive(short, 1)
		cancel()
		if err == nil {
			return errors.Join(q.Accept(r.ctx, ds...), q.Close(r.ctx))
		} else if errors.Is(err, cluster.ErrAccessDenied) {
			return err
		}
	}
	return r.ctx.Err()
}

func (r rightsRun) finishAndReject() error {
	q, err := r.NewQueue(r.ctx, stream.QueueConfig{Group: r.name, Topics: []string{r.name}, DeadLetter: r.name + ".dead"})
	if err != nil {
		return err
	}
	return cmp.Or(
		kit.Must(q.Receive(r.ctx, 1))(r)[0].Finish(r.ctx, nil, stream.Record{Topic: r.name + ".out"}),
		q.Reject(r.ctx, nil, kit.Must(q.Receive(r.ctx, 1))(r)...), q.Close(r.ctx), r.Admin().DeleteGroup(r.ctx, r.name))
}

func (r rightsRun) ensure(topic string, c stream.TopicConfig) error {
	_, err := r.Admin().EnsureTopic(r.ctx, topic, c)
	return err
}

// move copies a topic with a retention, and switches its group and its named producer after a record has been deleted.
func (r rightsRun) move() error {
	e, at, cfg := streamtest.New(r.T), tp(r.name+".new", 0), producerKinds["named"]
	kit.Check(r, e.Admin().CreateTopic(r.ctx, at.Topic, stream.TopicConfig{Retention: time.Hour}))
	kit.Must(produceAll(r.T, e, cfg, padded(at.Topic, cfg, 0, 2)))(r)
	kit.Check(r, e.Admin().SetOffsets(r.ctx, r.name, stream.Offsets{at: {}}))
	if _, err := cluster.Move(r.ctx, e, r.Client, cluster.MoveOptions{}); err != nil {
		return err
	}
	kit.Check(r, e.Admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{at: 1}))
	_, err := cluster.Move(r.ctx, e, r.Client, cluster.MoveOptions{Switch: true})
	return err
}

// grantOnly replaces the rights of a user, and waits until the broker has the new ones.
func (b *secureBroker) grantOnly(t *testing.T, name string, rights []string) {
	user := new("User:" + name)
	await := func(want int) {
		find := &kmsg.DescribeACLsRequest{
			ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny, Principal: user,
			Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny,
		}
		kit.Await(t, hang, "the ACLs apply", func() bool {
			found := 0
			for _, r := range kit.Must(find.RequestWith(t.Context(), b.admin))(t).Resources {
				found += len(r.ACLs)
			}
			return found == want
		})
	}
	revoke := &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{
		ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny, Principal: user,
		Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny,
	}}}
	kit.Check(t, kerr.ErrorForCode(kit.Must(revoke.RequestWith(t.Context(), b.admin))(t).Results[0].ErrorCode))
	await(0)

	grant := &kmsg.CreateACLsRequest{}
	for _, right := range rights {
		words := strings.Fields(right)
		pattern := kmsg.ACLResourcePatternTypeLiteral
		if strings.HasSuffix(right, ".") || strings.HasSuffix(right, "@") {
			pattern = kmsg.ACLResourcePatternTypePrefixed
		}
		grant.Creations = append(grant.Creations, kmsg.CreateACLsRequestCreation{
			Operation:    kit.Must(kmsg.ParseACLOperation(words[0]))(t),
			ResourceType: kit.Must(kmsg.ParseACLResourceType(words[1]))(t), ResourceName: words[2],
			ResourcePatternType: pattern, Principal: *user, Host: "*",
			PermissionType: kmsg.ACLPermissionTypeAllow,
		})
	}
	if len(rights) > 0 {
		kit.Must(grant.RequestWith(t.Context(), b.admin))(t)
	}
	await(len(rights))
}

// run does a task as app, with these rights and no others.
func (b *secureBroker) run(t *testing.T, task task, rights []string) error {
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	b.runs++
	r := rightsRun{T: t, ctx: ctx, name: fmt.Sprint("r", b.runs)}
	o := cluster.Options{TLS: b.tls, Dial: b.dial, SASL: cluster.Plain("admin", "right"), FullQueues: task.fullQueues}
	o.ShareGroups = task.queue
	o.CacheDir = t.TempDir()
	if task.name == "DeadLetter" {
		o.TopicDefaults = map[string]string{"errors.deadletterqueue.group.enable": "true"}
	}
	r.Client = kit.Must(cluster.Connect(ctx, b.seeds, &o))(t)
	create(t, r.Client, r.name, 1)
	kit.Check(t, r.produce())
	if task.prepare != nil {
		task.prepare(r)
	}
	if task.beside != nil {
		task.beside(r)
		defer r.Close()
	} else {
		kit.Check(t, r.Close())
	}

	var named []string
	for _, right := range rights {
		named = append(named, strings.ReplaceAll(right, "$", r.name))
	}
	b.grantOnly(t, "app", named)
	o.SASL = cluster.Plain("app", "right")
	r.Client = kit.Must(cluster.Connect(ctx, b.seeds, &o))(t)
	defer r.Close()
	return task.do(r)
}

// testRights shows that each task works with exactly the manual's rights, and is denied without any one of them.
func (b *secureBroker) testRights(t *testing.T) {
	t.Run("named", func(t *testing.T) { b.testRightsAreNamed(t) })
	for _, task := range tasks {
		t.Run(task.name, func(t *testing.T) {
			if task.queue {
				skipWithoutQueues(t)
			}
			kit.Check(t, b.run(t, task, task.rights))
			for i, right := range task.rights {
				err := b.run(t, task, slices.Delete(slices.Clone(task.rights), i, i+1))
				if !errors.Is(err, cluster.ErrAccessDenied) {
					t.Errorf("without %s: got %v, want ErrAccessDenied", right, err)
				}
			}
		})
	}
}

// onSecureFake runs fn with a fake cluster that has the users of a secureBroker. That needs no JVM.
func onSecureFake(t *testing.T, fn func(t *testing.T, b *secureBroker)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		b := &secureBroker{seeds: k.ListenAddrs(), dial: dial}
		b.admin = kit.Must(kgo.NewClient(kgo.SeedBrokers(b.seeds...), kgo.Dialer(dial),
			kgo.SASL(plain.Auth{User: "admin", Pass: "right"}.AsMechanism())))(t)
		t.Cleanup(b.admin.Close)
		fn(t, b)
	}, kfake.EnableSASL(), kfake.EnableACLs(), kfake.Superuser("PLAIN", "admin", "right"),
		kfake.User("PLAIN", "app", "right"), kfake.User("PLAIN", "other", "right"))
}

// The manual's rights are enough on a fake cluster too. It has no rights of share groups.
func TestRightsSuffice(t *testing.T) {
	kit.Sample(t, 3)
	onSecureFake(t, func(t *testing.T, b *secureBroker) {
		for _, task := range tasks {
			if task.queue || task.needsKafka {
				continue
			}
			if err := b.run(t, task, task.rights); err != nil {
				t.Errorf("%s: %v", task.name, err)
			}
		}
	})
}
