package remotecopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"os"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/stream"
)

// childArg starts this program as an instance, whose JSON follows it.
const childArg = "instance"

// An instance is an engine in a process of its own. It writes a synced tick every tickInterval, until it is taken over or
// its input ends. Its output is its log, in JSON.
type instance struct {
	Dir, URL  string
	Rank      int64
	Lease     time.Duration
	ValueSize int
	Fill      int // records that it writes first
	Jobs      int // scheduled jobs that it must have then; unless 0, the records are those jobs
}

const (
	tickTopic    = "ticks"
	tickInterval = 10 * time.Millisecond
	queueName    = "workers"
)

// The beginnings of the messages in an instance's log.
const (
	standingBy = "standing by" // the engine's own
	opened     = "instance opened"
	filled     = "instance filled"
	stored     = "instance stored"
	ticked     = "instance ticked"
)

// RunInstanceIfChild does not return in the process of an instance.
func RunInstanceIfChild() {
	if len(os.Args) != 3 || os.Args[1] != childArg {
		return
	}
	var in instance
	if err := json.Unmarshal([]byte(os.Args[2]), &in); err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	if err := in.run(ctx, slog.New(slog.NewJSONHandler(os.Stdout, nil))); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

func (in instance) run(ctx context.Context, logger *slog.Logger) (err error) {
	o := stream.Options{Logger: logger, LockTimeout: 24 * time.Hour, Remote: &stream.Remote{Rank: in.Rank, Lease: in.Lease}}
	e, err := openEngine(ctx, in.Dir, in.URL, dataset.NewGenerator(in.ValueSize), o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.Close()) }()
	if _, err := e.Admin().EnsureTopic(ctx, tickTopic, stream.TopicConfig{}); err != nil {
		return err
	}
	if in.Jobs > 0 {
		if _, err := e.NewQueue(ctx, stream.QueueConfig{Group: queueName, Topics: []string{topic}}); err != nil {
			return err
		}
	}
	logger.Info(opened)
	if err := in.fill(e); err != nil {
		return err
	}
	logger.Info(filled)
	go func() {
		if in.URL == "" || e.WaitRemote(ctx) == nil {
			logger.Info(stored)
		}
	}()

	for range time.Tick(tickInterval) {
		receipt, err := e.producer.ProduceSync(ctx, &stream.Record{Topic: tickTopic})
		if ctx.Err() != nil || errors.Is(err, stream.ErrClosed) {
			break
		}
		if err != nil {
			return err
		}
		logger.Info(ticked, "offset", receipt.Offset)
	}
	return nil
}

func (in instance) fill(e *engine) error {
	const day = 24 * time.Hour
	for first := 0; first < in.Fill; first += bulkRecords {
		records := make([]stream.Record, min(bulkRecords, in.Fill-first))
		for i := range records {
			records[i] = e.record(0, first+i)
			if in.Jobs > 0 {
				id := fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
				records[i].Headers = []stream.Header{stream.JobID(id), stream.NotBefore(time.Now().Add(day + rand.N(365*day)))}
			}
		}
		if _, err := e.producer.ProduceAll(e.ctx, records, nil); err != nil {
			return err
		}
	}
	if in.Jobs == 0 {
		return nil
	}

	// The lookup makes the queue read all records.
	if _, err := e.Jobs(queueName).Get(e.ctx, "none"); !errors.Is(err, stream.ErrUnknownJob) {
		return fmt.Errorf("look up a job that does not exist: %w", err)
	}
	if scheduled := e.Metrics().Queues[queueName].Scheduled; scheduled != int64(in.Jobs) {
		return fmt.Errorf("%d jobs are scheduled where %d were sent", scheduled, in.Jobs)
	}
	return nil
}
