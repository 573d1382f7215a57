package crash

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
)

const (
	// oldJobTable names the directory of a killed engine, whose queue has a checkpoint and later deltas.
	oldJobTable = "job-table"
	oldCopies   = "copies" // the dead-letter topic of that queue
)

// firstWithJobTable is the number of the first archive that has the directory oldJobTable.
const firstWithJobTable = 7

// numberOfArchive returns the number with which the name of an archive begins.
func numberOfArchive(t *testing.T, version string) (number int) {
	kit.Must(fmt.Sscanf(version, "v%d", &number))(t)
	return number
}

func oldJobTableConfig() stream.QueueConfig {
	config := oldJobsConfig()
	config.DeadLetter = oldCopies
	return config
}

// oldJob returns a record for a partition of oldTasks. An empty key or id stands for none.
func oldJob(partition int32, key, id string, headers ...stream.Header) *stream.Record {
	r := &stream.Record{Topic: oldTasks, Partition: partition, Headers: headers}
	if key != "" {
		r.Key = []byte(key)
	}
	if id != "" {
		r.Headers = append(r.Headers, stream.JobID(id))
	}
	return r
}

func produceOldJobs(t *testing.T, eng *stream.Engine, records ...*stream.Record) {
	ctx := hangContext(t)
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	for _, r := range records {
		kit.Must(p.ProduceSync(ctx, r))(t)
	}
	kit.Check(t, p.Close(ctx))
}

// makeOldJobTableDir creates the directory oldJobTable at dir.
func makeOldJobTableDir(t *testing.T, dir string) {
	live := t.TempDir()
	eng := openAt(t, live, stream.Options{MinFree: -1})
	createTopic(t, eng, oldTasks, stream.TopicConfig{Partitions: 2})
	createTopic(t, eng, oldCopies, stream.TopicConfig{})
	fillOldCheckpoint(t, eng)
	kit.Check(t, eng.Close()) // it writes the checkpoint

	eng = openAt(t, live, stream.Options{MinFree: -1})
	fillOldDeltas(t, eng)
	kit.Check(t, errors.Join(livedir.Copy(dir, live), eng.Close()))
}

// fillOldCheckpoint gives partition 0 its first 14 offsets.
func fillOldCheckpoint(t *testing.T, eng *stream.Engine) {
	ctx := hangContext(t)
	later := stream.NotBefore(time.Now().Add(oldDelay))
	produceOldJobs(t, eng,
		oldJob(0, "", "finished"), oldJob(0, "", "dead"), oldJob(0, "", "uncopied"), oldJob(0, "hot", "retrying"),
		oldJob(0, "hot", ""), oldJob(0, "hot", ""), oldJob(0, "hot", ""),
		oldJob(0, "later", "", later), oldJob(0, "later", "", later),
	)
	q := kit.Must(eng.NewQueue(ctx, oldJobTableConfig()))(t)
	ds := kit.Must(q.Receive(ctx, 4))(t)
	kit.Eq(t, "deliveries", len(ds), 4)
	kit.Check(t, errors.Join(
		q.Accept(ctx, ds[0]), q.Reject(ctx, errors.New("no such user"), ds[1]), q.Release(ctx, oldDelay, ds[3]),
	))
	kit.Check(t, eng.Admin().DeleteTopic(ctx, oldCopies))
	kit.ErrorOf(t, "the copy did not fail", q.Reject(ctx, errors.New("no such file"), ds[2]), stream.ErrUnknownTopic)

	produceOldJobs(t, eng,
		oldJob(0, "", ""), oldJob(0, "", ""), oldJob(0, "", ""), oldJob(0, "", ""), oldJob(0, "", "cancelled"),
	)
	kit.Must(eng.Jobs(oldTasks).Get(ctx, "cancelled"))(t)
	kit.Check(t, q.Close(ctx))
}

// fillOldDeltas changes jobs while the queue is closed. The calls read only partition 0, so the records of partition 1
// are known only by their arrival marks.
func fillOldDeltas(t *testing.T, eng *stream.Engine) {
	ctx := hangContext(t)
	config := stream.ProducerConfig{TransactionalID: "open", Partitioner: stream.ManualPartitioner()}
	p := kit.Must(eng.NewProducer(ctx, config))(t)
	tx := kit.Must(p.Begin(ctx))(t)
	kit.Must(tx.ProduceSync(ctx, oldJob(0, "", "uncommitted")))(t)
	produceOldJobs(t, eng, oldJob(0, "", "deferred"), oldJob(1, "before", "cancelled"))

	cancel := func(filter stream.JobFilter) {
		filter.Partition = new(int32(0))
		kit.Eq(t, "cancelled", kit.Must(eng.Jobs(oldTasks).Cancel(ctx, filter))(t), 1)
	}
	cancel(stream.JobFilter{Offset: new(int64(13))})
	produceOldJobs(t, eng, oldJob(1, "after", "cancelled"), oldJob(1, "", "finished"))
	cancel(stream.JobFilter{Offset: new(int64(10))}) // it splits a span of the checkpoint
}

// openOldJobTable checks the directory oldJobTable, and runs its jobs.
func openOldJobTable(t *testing.T, dir string) {
	wantOldIndexes(t, dir)
	for _, o := range []stream.Options{{ReadOnly: true}, {MinFree: -1}, {MinFree: -1}} {
		eng := openAt(t, dir, o)
		// The kill has aborted offset 14. In partition 1, offset 0 arrived while its id was blocked, and offset 1 did not.
		kit.Eq(t, "F15: jobs", listOldJobs(t, eng), []string{
			`1 "dead" dead #1 no such user`, `2 "uncopied" dead #1 no such file`, `3 "retrying" retrying #1`,
			`4 "" held #0`, `5 "" held #0`, `6 "" held #0`, `7 "" scheduled #0`, `8 "" scheduled #0`,
			`9 "" ready #0`, `11 "" ready #0`, `12 "" ready #0`, `15 "deferred" ready #0`,
			`1 "cancelled" ready #0`,
		})
		kit.Eq(t, "F15: the accepted job", kit.Must(eng.Jobs(oldTasks).Get(hangContext(t), "finished"))(t).State,
			stream.JobFinished)
		kit.Eq(t, "F15: copies owed", kit.Must(eng.Admin().Groups(hangContext(t), oldTasks))(t)[0].Queue.Dying, 1)
		kit.Check(t, eng.Close())
	}

	ctx, eng := hangContext(t), openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	createTopic(t, eng, oldCopies, stream.TopicConfig{})
	q := kit.Must(eng.NewQueue(ctx, oldJobTableConfig()))(t)
	acceptOldJobs(ctx, t, q, 1, 9, 11, 12, 15)
	kit.Eq(t, "F15: RunNow", kit.Must(eng.Jobs(oldTasks).RunNow(ctx, stream.JobFilter{All: true}))(t), 5)
	acceptOldJobs(ctx, t, q, 1, 2, 3, 7)
	acceptOldJobs(ctx, t, q, 4, 8)
	acceptOldJobs(ctx, t, q, 5)
	acceptOldJobs(ctx, t, q, 6)
	kit.Eq(t, "F15: jobs at the end", listOldJobs(t, eng), nil)
}

// wantOldIndexes checks what a copy of the store has in the checkpoint, and what the deltas make of that.
func wantOldIndexes(t *testing.T, dir string) {
	copied := t.TempDir()
	kit.Check(t, os.CopyFS(copied, os.DirFS(dir)))
	eng := openAt(t, copied, stream.Options{ReadOnly: true})
	topic := kit.Must(internals.Broker(eng).Catalog.Topic(oldTasks))(t).ID()
	kit.Check(t, eng.Close())

	disk := vfs.NewDisk()
	defer disk.Close()
	store := kit.Must(meta.Open(meta.Options{FS: disk, Dir: filepath.Join(copied, "meta")}))(t)
	defer func() { kit.Check(t, store.Close()) }()
	jobs := store.NewJobTopic(topic, oldTasks, jobtable.DefaultLimits)
	var tables [2]*jobtable.Table
	for n := range int32(len(tables)) {
		floor, _, err := store.QueueState(meta.PartitionID{Topic: topic, Partition: n}, oldTasks)
		kit.Check(t, err)
		tables[n] = jobs.Open(n, floor.Offset, floor.Jobs)
	}

	kit.Eq(t, "F15: the checkpoint", describeIndexes(tables[0]), []string{
		"scheduled 2/1", "held 3/1", "retrying 1/1", "dead 1/1", "accepted 1/1", "fresh 5/2", "copy failed 1/1",
		"scheduled by key 2/1",
	})
	kit.Check(t, jobs.Replay(func(n int32) (*jobtable.Table, error) { return tables[n], nil }))
	kit.Eq(t, "F15: partition 0 after the deltas", describeIndexes(tables[0]), []string{
		"scheduled 2/1", "held 3/1", "retrying 1/1", "dead 1/1", "accepted 1/1", "fresh 3/2", "uncommitted 1/1",
		"deferred 1/1", "copy failed 1/1", "scheduled by key 2/1", "freed ids 1/1",
	})
	kit.Eq(t, "F15: partition 1 is unread", tables[1].Next(), 0)
	for _, table := range tables { // their number depends on the timing of the run that has made the directory
		kit.Eq(t, "F15: has arrival marks", table.Spans(jobtable.Arrivals) > 0, true)
	}
}

// describeIndexes returns "name jobs/entries" for the indexes of states, ids and scheduled keys that are not empty.
func describeIndexes(table *jobtable.Table) (all []string) {
	names := map[jobtable.Index]string{
		jobtable.AcceptedIDs: "accepted", jobtable.ScheduledByKey: "scheduled by key", jobtable.FreedIDs: "freed ids",
	}
	for _, state := range jobtable.States {
		names[state.Index()] = state.String()
	}
	for i := range jobtable.FreedIDs + 1 {
		if names[i] != "" && table.Spans(i) > 0 {
			all = append(all, fmt.Sprintf("%s %d/%d", names[i], table.Count(i), table.Spans(i)))
		}
	}
	return all
}
