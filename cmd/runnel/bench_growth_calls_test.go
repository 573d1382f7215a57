package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// call is something to measure.
type call struct {
	name    string    // of the method or command; after a comma, of the variant
	grows   dimension // those in which its answer or its subject grows
	only    mode      // "": any
	prepare func(*world)
	run     func(*world)
}

// lagging are the dimensions of a call that counts the records of t. Where markers lie between them, the first count
// reads the batches, and later ones add up a figure for each thousand offsets.
const lagging = partitions | transactions

// findsKeys are the dimensions of a call that names the keys with the most open jobs. It reads up to half a million jobs for that.
const findsKeys = lagging | records

var (
	subject = stream.TopicPartition{Topic: "t"}
	scratch = stream.TopicPartition{Topic: "scratch"}
)

// method returns the call of a function whose result does not matter.
func method[T any](name string, grows dimension, fn func(w *world) (T, error)) call {
	return action(name, grows, func(w *world) error {
		_, err := fn(w)
		return err
	})
}

func action(name string, grows dimension, fn func(w *world) error) call {
	return call{name: name, grows: grows, run: func(w *world) { w.check(fn(w)) }}
}

func commandLine(name string, grows dimension, line string) call {
	return call{name: name, grows: grows, run: func(w *world) { w.command(line) }}
}

const importOneRow = "state import $DIR new$N --table t --columns k --key-field k"

func (w *world) addFreshState() { w.command(importOneRow) }

func (c call) after(prepare func(*world)) call {
	c.prepare = prepare
	return c
}

func (c call) afterCommands(lines ...string) call {
	return c.after(func(w *world) {
		for _, line := range lines {
			w.command(line)
		}
	})
}

func (c call) in(m mode) call {
	c.only = m
	return c
}

// fresh returns a name that no earlier run has used.
func (w *world) fresh() string { return fmt.Sprint("new", w.serial) }

func (w *world) addFreshTopic() { w.addTopic(w.fresh(), 1, 1, w.fresh()) }

func (w *world) addFreshGroup() {
	w.check(w.admin.SetOffsets(w.ctx, w.fresh(), stream.Offsets{scratch: {}}))
}

// addFreshQueue leaves a queue with a dead letter, also in a closed directory.
func (w *world) addFreshQueue() {
	if w.engine == nil {
		w.engine = kit.Must(stream.Open(w.dir, nil))(w)
		defer w.close()
	}
	w.addQueue(w.fresh(), "scratch")
}

// addFreshJob leaves a queue with a finished job and an open one. The queue, its topic and the job's id have the fresh name.
func (w *world) addFreshJob() {
	if w.engine == nil {
		w.engine = kit.Must(stream.Open(w.dir, nil))(w)
		defer w.close()
	}
	w.check(w.engine.Admin().CreateTopic(w.ctx, w.fresh(), stream.TopicConfig{}))
	fillPartitions(w, w.engine, w.fresh(), 1, 1)
	config := stream.QueueConfig{Group: w.fresh(), Topics: []string{w.fresh()}, KeepFinished: time.Hour}
	q := kit.Must(w.engine.NewQueue(w.ctx, config))(w)
	w.check(q.Accept(w.ctx, kit.Must(q.Receive(w.ctx, 1))(w)...))
	w.check(q.Close(w.ctx))

	open := stream.Record{Topic: w.fresh(), Headers: []stream.Header{stream.JobID(w.fresh())}}
	p := kit.Must(w.engine.NewProducer(w.ctx, stream.ProducerConfig{}))(w)
	kit.Must(p.ProduceSync(w.ctx, &open))(w)
	w.check(p.Close(w.ctx))
}

// addFreshWorkflow is addFreshJob with a step, a sleep, a signal and a message for the open job, and with a schedule.
func (w *world) addFreshWorkflow() {
	if w.engine == nil {
		w.engine = kit.Must(stream.Open(w.dir, nil))(w)
		defer w.close()
	}
	w.addFreshJob()
	name := w.fresh()
	q := kit.Must(w.engine.NewQueue(w.ctx, stream.QueueConfig{Group: name, Topics: []string{name}, KeepFinished: time.Hour}))(w)
	d := kit.Must(q.Receive(w.ctx, 1))(w)[0]
	w.check(d.Save(w.ctx, "step:pay", []byte("1")))
	w.check(d.Save(w.ctx, "sleep:nap", []byte(`{"until":"2200-01-01T00:00:00Z"}`)))
	w.check(q.Release(w.ctx, time.Hour, d))
	w.check(q.Close(w.ctx))
	w.check(w.engine.Jobs(name).Signal(w.ctx, name, "go", nil))
	w.check(internals.BackendOf(w.engine).SendMessage(w.ctx, name, mail.Letter{ID: name, Box: "b", Value: []byte("1")}))

	s := kit.Must(cron.Open(w.ctx, w.engine, cron.SchedulerConfig{Name: "main"}))(w)
	w.check(s.Set(w.ctx, cron.Job{Name: "tick", Schedule: "@daily", Topic: name}))
	w.check(s.Close(w.ctx))
}

// addFreshFailure is addFreshJob, after which the open job dies of a step.
func (w *world) addFreshFailure() {
	if w.engine == nil {
		w.engine = kit.Must(stream.Open(w.dir, nil))(w)
		defer w.close()
	}
	w.addFreshJob()
	name := w.fresh()
	q := kit.Must(w.engine.NewQueue(w.ctx, stream.QueueConfig{Group: name, Topics: []string{name}, KeepFinished: time.Hour}))(w)
	d := kit.Must(q.Receive(w.ctx, 1))(w)[0]
	w.check(d.Save(w.ctx, "try:pay", []byte(`{"attempts":1,"failed":true,"passed":true}`)))
	w.check(q.Reject(w.ctx, &job.StepError{Step: "pay", Attempts: 1}, d))
	w.check(q.Close(w.ctx))
}

// readBacklog makes q read all its records. Until then each description reads a bounded number of them, which only the
// large world has left after the first run.
func (w *world) readBacklog() {
	for _, err := range w.engine.Jobs("q").List(w.ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}) {
		w.check(err)
	}
}

// openTransaction leaves the transaction of the id open in scratch. A closed directory has none.
func (w *world) openTransaction() {
	if w.engine == nil {
		return
	}
	p := kit.Must(w.engine.NewProducer(w.ctx, stream.ProducerConfig{TransactionalID: "x"}))(w)
	tx := kit.Must(p.Begin(w.ctx))(w)
	kit.Must(tx.ProduceSync(w.ctx, &stream.Record{Topic: "scratch"}))(w)
	for _, info := range kit.Must(w.admin.Producers(w.ctx, scratch))(w) {
		if info.TxnStart >= 0 {
			w.transaction = info
		}
	}
}

// startBroker starts the target of a move.
func (w *world) startBroker() { w.broker = streamtest.Kafka(w.TB).Addr }

func removing(name string) func(*world) {
	return func(w *world) { w.check(os.RemoveAll(filepath.Join(w.tmp, name))) }
}

var apiCalls = []call{
	action("Metrics", topics|lagging, func(w *world) error { return w.engine.Metrics().WritePrometheus(io.Discard) }),
	method("Topics", constant, func(w *world) ([]stream.TopicInfo, error) { return w.admin.Topics(w.ctx, "t") }),
	method("Topics,all", topics, func(w *world) ([]stream.TopicInfo, error) { return w.admin.Topics(w.ctx) }),
	method("StartOffsets", constant, func(w *world) (stream.Offsets, error) { return w.admin.StartOffsets(w.ctx, subject) }),
	method("StartOffsets,all", topics|partitions, func(w *world) (stream.Offsets, error) { return w.admin.StartOffsets(w.ctx) }),
	method("EndOffsets", constant, func(w *world) (stream.Offsets, error) { return w.admin.EndOffsets(w.ctx, subject) }),
	method("EndOffsets,all", topics|partitions, func(w *world) (stream.Offsets, error) { return w.admin.EndOffsets(w.ctx) }),
	method("OffsetsForTime", constant, func(w *world) (stream.Offsets, error) {
		return w.admin.OffsetsForTime(w.ctx, time.Now(), subject)
	}),
	method("OffsetsForTime,all", topics|partitions, func(w *world) (stream.Offsets, error) {
		return w.admin.OffsetsForTime(w.ctx, time.Unix(0, 0))
	}),
	method("Health", constant, func(w *world) ([]stream.PartitionHealth, error) { return w.admin.Health(w.ctx, subject) }),
	method("Health,all", topics|partitions, func(w *world) ([]stream.PartitionHealth, error) { return w.admin.Health(w.ctx) }),
	method("Producers", constant, func(w *world) ([]stream.ProducerInfo, error) { return w.admin.Producers(w.ctx, subject) }),
	method("Producers,all", topics|partitions, func(w *world) ([]stream.ProducerInfo, error) { return w.admin.Producers(w.ctx) }),
	method("Transactions", topics, func(w *world) ([]stream.TxnInfo, error) { return w.admin.Transactions(w.ctx) }),
	method("Groups", lagging, func(w *world) ([]stream.GroupInfo, error) { return w.admin.Groups(w.ctx, "g") }),
	method("Groups,queue", lagging, func(w *world) ([]stream.GroupInfo, error) { return w.admin.Groups(w.ctx, "q") }).
		after((*world).readBacklog),
	method("Groups,all", topics|lagging, func(w *world) ([]stream.GroupInfo, error) { return w.admin.Groups(w.ctx) }).
		after((*world).readBacklog),
	method("Explain", lagging, func(w *world) ([]stream.Explanation, error) { return w.admin.Explain(w.ctx, "g") }),
	method("Explain,queue", findsKeys, func(w *world) ([]stream.Explanation, error) { return w.admin.Explain(w.ctx, "q") }).
		after((*world).readBacklog),
	method("ResetOffsets", partitions, func(w *world) (stream.Offsets, error) {
		return w.admin.ResetOffsets(w.ctx, "g", stream.ToStart())
	}),
	action("SetOffsets", constant, func(w *world) error { return w.admin.SetOffsets(w.ctx, "g", stream.Offsets{subject: {}}) }),
	action("DeleteOffsets", constant, func(w *world) error {
		return w.admin.DeleteOffsets(w.ctx, w.fresh(), scratch)
	}).after((*world).addFreshGroup),
	action("DeleteGroup", constant, func(w *world) error {
		return w.admin.DeleteGroup(w.ctx, w.fresh())
	}).after((*world).addFreshGroup),
	// Deleting a queue looks for its state in all partitions that have queues, since a repair may have lost its topics.
	action("DeleteGroup,queue", topics|partitions, func(w *world) error {
		return w.admin.DeleteGroup(w.ctx, w.fresh())
	}).after((*world).addFreshQueue),
	method("Jobs.Get", partitions, func(w *world) (stream.Job, error) {
		job, _ := w.engine.Jobs("q").Get(w.ctx, "missing")
		return job, nil
	}).after((*world).readBacklog),
	{name: "Jobs.List", grows: partitions, prepare: (*world).readBacklog, run: (*world).readBacklog},
	method("Jobs.Cancel", constant, func(w *world) (int, error) {
		return w.engine.Jobs(w.fresh()).Cancel(w.ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}})
	}).after((*world).addFreshQueue),
	method("Jobs.RunNow", constant, func(w *world) (int, error) {
		return w.engine.Jobs(w.fresh()).RunNow(w.ctx, stream.JobFilter{All: true})
	}).after((*world).addFreshQueue),
	action("Jobs.Pause", constant, func(w *world) error {
		return w.engine.Jobs(w.fresh()).Pause(w.ctx)
	}).after((*world).addFreshQueue),
	action("Jobs.Resume", constant, func(w *world) error {
		return w.engine.Jobs(w.fresh()).Resume(w.ctx)
	}).after((*world).addFreshQueue),
	action("NewQueue", constant, func(w *world) error {
		config := stream.QueueConfig{Group: w.fresh(), Topics: []string{"scratch"}}
		return kit.Must(w.engine.NewQueue(w.ctx, config))(w).Close(w.ctx)
	}),
	action("AbortTransaction", constant, func(w *world) error {
		return w.admin.AbortTransaction(w.ctx, scratch, w.transaction.ProducerID)
	}).after((*world).openTransaction),
	action("CreateTopic", constant, func(w *world) error {
		return w.admin.CreateTopic(w.ctx, w.fresh(), stream.TopicConfig{Retention: time.Hour})
	}),
	method("EnsureTopic", constant, func(w *world) (stream.TopicChange, error) {
		return w.admin.EnsureTopic(w.ctx, w.fresh(), stream.TopicConfig{Retention: time.Hour})
	}),
	action("AlterTopic", constant, func(w *world) error {
		return w.admin.AlterTopic(w.ctx, w.fresh(), map[string]string{"retention.ms": "3600000"})
	}).after((*world).addFreshTopic),
	action("AddPartitions", constant, func(w *world) error {
		return w.admin.AddPartitions(w.ctx, w.fresh(), 2)
	}).after((*world).addFreshTopic),
	action("DeleteRecords", constant, func(w *world) error {
		return w.admin.DeleteRecords(w.ctx, map[stream.TopicPartition]int64{{Topic: w.fresh()}: 1})
	}).after((*world).addFreshTopic),
	action("DeleteTopic", constant, func(w *world) error {
		return w.admin.DeleteTopic(w.ctx, w.fresh())
	}).after((*world).addFreshTopic),
}

var commandCalls = []call{
	commandLine("topics_list", constant, "topics $DIR --topic t"),
	commandLine("topics_list,all", topics, "topics $DIR"),
	commandLine("topics_describe", partitions, "topics describe $DIR --topic t"),
	commandLine("topics_describe,all", topics|partitions, "topics describe $DIR"),
	commandLine("consume", wholeTopic, "consume $DIR --topic t"),
	commandLine("consume,last", partitions, "consume $DIR --topic t --last 10"),
	commandLine("consume,since", partitions, "consume $DIR --topic t --since 0s"),
	commandLine("consume,offset", constant, "consume $DIR --topic t --partition 0 --offset 5 --max-messages 1"),
	commandLine("consume,group", partitions, "consume $DIR --topic t --from-group g --max-messages 1"),
	commandLine("groups_list", topics|lagging, "groups $DIR"),
	commandLine("groups_describe", lagging, "groups describe $DIR --group g"),
	commandLine("groups_explain", lagging, "groups explain $DIR --group g"),
	commandLine("groups_reset", partitions, "groups reset $DIR --group g --all-topics --to-earliest --execute"),
	commandLine("groups_reset,shift", partitions, "groups reset $DIR --group g --topic t:0 --shift-by 1"),
	commandLine("groups_reset,latest", lagging, "groups reset $DIR --group g --all-topics --to-latest"),
	commandLine("groups_delete", constant, "groups delete $DIR --group new$N").
		afterCommands("groups reset $DIR --group new$N --topic scratch --to-earliest --execute"),
	commandLine("groups_remove-topic", constant, "groups remove-topic $DIR --group new$N --topic scratch").
		afterCommands("groups reset $DIR --group new$N --topic scratch --to-earliest --execute"),
	commandLine("queues_describe", lagging, "queues describe $DIR --group q"),
	// In a closed directory, each run reads the records that the queue has not seen.
	commandLine("queues_jobs", wholeTopic, "queues jobs $DIR --group q --max-jobs 10"),
	commandLine("queues_cancel", constant, "queues cancel $DIR --group new$N --state dead").after((*world).addFreshQueue),
	commandLine("queues_erase", wholeTopic, "queues erase $DIR --group new$N --key none").after((*world).addFreshQueue),
	commandLine("queues_run-now", constant, "queues run-now $DIR --group new$N --all").after((*world).addFreshQueue),
	commandLine("queues_history", constant, "queues history $DIR --group new$N --max-jobs 10").after((*world).addFreshJob),
	commandLine("queues_show", constant, "queues show $DIR --group new$N --id new$N").after((*world).addFreshJob),
	commandLine("queues_timeline", constant, "queues timeline $DIR --group new$N --id new$N").after((*world).addFreshJob),
	commandLine("queues_send", constant, "queues send $DIR --group new$N --id new$N --box b --value 1").after((*world).addFreshJob),
	commandLine("queues_cancel-job", constant, "queues cancel-job $DIR --group new$N --id new$N").after((*world).addFreshJob),
	commandLine("queues_rewind", constant, "queues rewind $DIR --group new$N --id new$N --step pay").after((*world).addFreshWorkflow),
	commandLine("queues_retry-step", constant, "queues retry-step $DIR --group new$N --id new$N").after((*world).addFreshFailure),
	commandLine("queues_end-sleep", constant, "queues end-sleep $DIR --group new$N --id new$N").after((*world).addFreshWorkflow),
	commandLine("queues_remove-signal", constant, "queues remove-signal $DIR --group new$N --id new$N --name go").
		after((*world).addFreshWorkflow),
	commandLine("queues_remove-message", constant, "queues remove-message $DIR --group new$N --id new$N --box b").
		after((*world).addFreshWorkflow),
	commandLine("queues_find", everything, "queues find $DIR --text order"),
	commandLine("queues_signal", constant, "queues signal $DIR --group new$N --id new$N --name go").after((*world).addFreshJob),
	commandLine("queues_reschedule", constant, "queues reschedule $DIR --group new$N --id new$N --delay 1h").
		after((*world).addFreshJob),
	commandLine("queues_pause", constant, "queues pause $DIR --group new$N").after((*world).addFreshQueue),
	commandLine("queues_resume", constant, "queues resume $DIR --group new$N").after((*world).addFreshQueue),
	commandLine("queues_reset", constant, "queues reset $DIR --group new$N --all-topics --to-latest --execute").
		after((*world).addFreshQueue),
	commandLine("queues_remove-topic", constant, "queues remove-topic $DIR --group new$N --topic scratch").
		after((*world).addFreshQueue),
	commandLine("queues_list", topics|lagging, "queues $DIR"),
	commandLine("queues_explain", findsKeys, "queues explain $DIR --group q"),
	commandLine("queues_delete", topics|partitions, "queues delete $DIR --group new$N").after((*world).addFreshQueue),
	commandLine("schedules_list", topics|lagging, "schedules $DIR"),
	commandLine("schedules_jobs", topics|lagging, "schedules jobs $DIR --name tick").after((*world).addFreshWorkflow),
	commandLine("schedules_run-now", topics|lagging, "schedules run-now $DIR --name tick").after((*world).addFreshWorkflow),
	commandLine("state_list", constant, "state list $DIR new$N").after((*world).addFreshState),
	commandLine("state_get", constant, "state get $DIR new$N --key k").after((*world).addFreshState),
	commandLine("state_scan", constant, "state scan $DIR new$N").after((*world).addFreshState),
	commandLine("state_history", constant, "state history $DIR new$N --key k").after((*world).addFreshState),
	commandLine("state_export", constant, "state export $DIR new$N").after((*world).addFreshState),
	commandLine("state_import", constant, importOneRow),
	commandLine("state_delete", topics|partitions, "state delete $DIR new$N --execute").after((*world).addFreshState),
	commandLine("txns_list", constant, "txns $DIR --transactional-id x"),
	commandLine("txns_list,all", topics, "txns $DIR"),
	commandLine("txns_abort", constant, "txns abort $DIR --transactional-id x").after((*world).openTransaction),
	commandLine("produce", constant, "produce $DIR --topic scratch"),
	commandLine("produce,job", constant, "produce $DIR --topic scratch --id new$N --delay 0s"),
	commandLine("topics_create", constant, "topics create $DIR --topic new$N"),
	commandLine("topics_alter", constant, "topics alter $DIR --topic scratch --config segment.bytes=1000000$N"),
	commandLine("topics_alter,retention", lagging, "topics alter $DIR --topic t --config retention.ms=1 --dry-run"),
	commandLine("topics_alter,compaction", wholeTopic, "topics alter $DIR --topic t --config cleanup.policy=compact --dry-run"),
	commandLine("topics_compact", constant, "topics compact $DIR --topic new$N").
		afterCommands("topics create $DIR --topic new$N --delete-finished", "produce $DIR --topic new$N"),
	commandLine("topics_erase", constant, "topics erase $DIR --topic new$N --key k").
		afterCommands("topics create $DIR --topic new$N --config cleanup.policy=compact"),
	commandLine("topics_erase,dry", constant, "topics erase $DIR --topic new$N --key k --dry-run").
		afterCommands("topics create $DIR --topic new$N --config cleanup.policy=compact"),
	commandLine("topics_delete", constant, "topics delete $DIR --topic new$N").
		afterCommands("topics create $DIR --topic new$N", "produce $DIR --topic new$N"),
	commandLine("perf_produce", constant, "perf produce $DIR --topic perf --num-records 100"),
	commandLine("perf_e2e", constant, "perf e2e $DIR --topic perf --num-records 10"),
	commandLine("perf_consume", wholeTopic, "perf consume $DIR --topic t"),
	commandLine("verify", everything, "verify $DIR"),
	commandLine("repair", everything, "repair $DIR").in(closed),
	commandLine("dump", wholeTopic, "dump $DIR --topic t").in(closed),
	commandLine("backup", everything, "backup $DIR $TMP/backup --throttle -1").after(removing("backup")),
	commandLine("restore", everything, "restore $TMP/backup $TMP/restored").in(closed).after(func(w *world) {
		removing("restored")(w)
		w.command("backup $DIR $TMP/backup --throttle -1")
	}),
	commandLine("import", constant, "import $DIR ../../internal/tool/offline/testdata/kafka/orders-2 --as new$N").in(closed),
	commandLine("serve", constant, "serve $DIR --listen 127.0.0.1:0").in(closed),
	commandLine("web", constant, "web $DIR").in(closed), // its screens are measured in stream/web
	// The first run copies t. The others, of which the least counts, find nothing new.
	commandLine("move", partitions, "move $DIR --to $BROKER --topic t --skip-queues"),
	// To say what it would lose, the queue reads its backlog.
	commandLine("move,queues", wholeTopic, "move $DIR --to $BROKER --topic t"),
}
