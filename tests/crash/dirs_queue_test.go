package crash

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// beforeQueues lists the archives that lack what fillOldMember and fillOldQueue add.
var beforeQueues = []string{"v1", "v1-cache-ids", "v1-hosts"}

const (
	oldStatic   = "static" // a group with one static member
	oldInstance = "till-\xff\xfe"
	oldQueue    = "queue"
	oldDelay    = 50 * 365 * 24 * time.Hour
)

func oldQueueConfig() stream.QueueConfig {
	return stream.QueueConfig{
		Group: oldQueue, Topics: []string{oldNamed}, MaxAttempts: 7, Lease: time.Hour, DeadLetter: "dlq",
	}
}

// fillOldMember adds a static member whose instance id is not UTF-8.
func fillOldMember(t *testing.T, eng *stream.Engine) {
	ctx := hangContext(t)
	c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: oldStatic, InstanceID: oldInstance, SessionTimeout: 30 * time.Minute, ManualCommit: true,
		Reset: stream.ResetEarliest,
	}))(t)
	kit.Check(t, c.Subscribe(oldNamed))
	for len(kit.Must(c.Poll(ctx, 1))(t)) == 0 {
	}
	kit.Check(t, c.Close(ctx))
}

func wantOldMember(t *testing.T, eng *stream.Engine) {
	t.Helper()
	var got []string
	for _, m := range kit.Must(eng.Admin().Groups(hangContext(t), oldStatic))(t)[0].Members {
		got = append(got, fmt.Sprint(m.InstanceID, m.Assignment))
	}
	kit.Eq(t, "F15: static members", got, []string{oldInstance + "[named-0]"})
}

// fillOldQueue adds a queue and leaves it open. Offsets 0 and 3 are accepted, 1 is dead, 2 waits and 4 is in work.
func fillOldQueue(t *testing.T, eng *stream.Engine) {
	ctx, c := hangContext(t), oldQueueConfig()
	createTopic(t, eng, c.DeadLetter, stream.TopicConfig{})
	q := kit.Must(eng.NewQueue(ctx, c))(t)
	ds := kit.Must(q.Receive(ctx, 5))(t)
	kit.Eq(t, "deliveries", len(ds), 5)
	kit.Check(t, errors.Join(
		q.Accept(ctx, ds[0], ds[3]), q.Reject(ctx, errors.New("no such user"), ds[1]), q.Release(ctx, oldDelay, ds[2]),
	))
}

func wantOldQueue(t *testing.T, eng *stream.Engine) {
	t.Helper()
	ctx := hangContext(t)
	g := kit.Must(eng.Admin().Groups(ctx, oldQueue))(t)[0]
	q := g.Queue
	kit.Eq(t, "F15: queue settings", stream.QueueConfig{
		Group: g.Group, Topics: q.Topics, MaxAttempts: q.MaxAttempts, Lease: q.Lease, DeadLetter: q.DeadLetter,
	}, oldQueueConfig())
	kit.Eq(t, "F15: floor, ready, in work, waiting, dead",
		[]int64{g.Offsets[part(oldNamed, 0)].Offset, q.Ready, q.InWork, q.Waiting, q.Dead},
		[]int64{1, oldLast - 4, 0, 1, 1})
	var dead []string
	for d, err := range eng.Jobs(oldQueue).List(ctx, deadJobs) {
		kit.Check(t, err)
		dead = append(dead, fmt.Sprintf("%s#%d %s", d.Value, d.Attempts, d.LastError))
	}
	kit.Eq(t, "F15: dead letters", dead, []string{"number 2#1 no such user"})
}

// resumeOldQueue takes the next records. A kill has used an attempt of the one that was in work, and Close has not.
func resumeOldQueue(t *testing.T, eng *stream.Engine, killed bool) {
	ctx, got, want := hangContext(t), "", "4#1 5#1 "
	if killed {
		want = "4#2 5#1 "
	}
	q := kit.Must(eng.NewQueue(ctx, oldQueueConfig()))(t)
	for _, d := range kit.Must(q.Receive(ctx, 2))(t) {
		got += fmt.Sprintf("%d#%d ", d.Offset, d.Attempt)
	}
	kit.Eq(t, "F15: deliveries", got, want)
}
