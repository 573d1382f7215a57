package crash

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldBounds names the directory of a full topic and a full queue. Its first archive has the number firstWithBounds.
const (
	oldBounds       = "bounds"
	firstWithBounds = 25
)

func makeOldBoundsDir(t *testing.T, dir string) {
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	createTopic(t, eng, "lines", stream.TopicConfig{MaxBacklogBytes: 10})
	createTopic(t, eng, "jobs", stream.TopicConfig{})
	kit.Must(eng.NewQueue(hangContext(t), stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, MaxOpenJobs: 1, MaxWait: time.Hour}))(t)
	streamtest.Produce(t, eng, "lines", "a line")
	streamtest.Produce(t, eng, "jobs", "a job")
}

func openOldBounds(t *testing.T, dir string) {
	ctx := hangContext(t)
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(t)
	for _, topic := range []string{"lines", "jobs"} {
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: topic})
		kit.Is(t, err, stream.ErrFull)
	}
	q := kit.Must(eng.Admin().Groups(ctx, "q"))(t)[0].Queue
	kit.Eq(t, "MaxOpenJobs", q.MaxOpenJobs, 1)
	kit.Eq(t, "MaxWait", q.MaxWait, time.Hour)
}

// oldKeyBound names the directory of a queue with a full key, and without PerKey. Its first archive has the number firstWithKeyBound.
const (
	oldKeyBound       = "key-bound"
	firstWithKeyBound = 28
)

func makeOldKeyBoundDir(t *testing.T, dir string) {
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	createTopic(t, eng, "jobs", stream.TopicConfig{})
	kit.Must(eng.NewQueue(hangContext(t), stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, MaxOpenJobsPerKey: 2}))(t)
	for _, key := range []string{"full", "other", "full"} {
		streamtest.ProduceRecords(t, eng, "jobs", stream.Record{Key: []byte(key)})
	}
	kit.Must(eng.Admin().Groups(hangContext(t), "q"))(t) // the queue reads them
}

func openOldKeyBound(t *testing.T, dir string) {
	ctx := hangContext(t)
	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(t)
	kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Key: []byte("other")}))(t)
	for _, key := range []string{"full", "other"} {
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "jobs", Key: []byte(key)})
		kit.Says(t, err, stream.ErrFull, "MaxOpenJobsPerKey, 2")
	}
}
