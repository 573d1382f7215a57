//go:build linux

package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

const (
	programVariable = "RUNNEL_FLEET_PROGRAM"

	queueName = "q"
	jobTopic  = "jobs"
	outTopic  = "out"

	keepFinished = 24 * time.Hour // as job.Open has it

	keys = 128
	// Each instance has that many handlers and callers of Enqueue.
	handlers    = 32
	callers     = 8
	callerPause = 80 * time.Millisecond
	retryPause  = 100 * time.Millisecond
)

// program describes a child process. SIGTERM stops it cleanly, and SIGUSR1 ends its load.
type program struct {
	Name     string
	Dir      string // the server's data, or an instance's cache
	IsServer bool   // its listener is the file descriptor 3

	Addresses []string
	Replicas  int
	Seed      uint64
	Lease     time.Duration
	// HasHardJobs adds jobs that fail once, and jobs that take longer than Lease.
	HasHardJobs bool
}

func TestMain(m *testing.M) {
	description := os.Getenv(programVariable)
	if description == "" {
		m.Run()
		return
	}
	if err := runProgram(description); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runProgram(description string) error {
	var p program
	if err := json.Unmarshal([]byte(description), &p); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if p.IsServer {
		return p.serve(ctx)
	}
	return (&instance{program: p}).run(ctx)
}

// report needs one short write, which a kill cannot tear.
func report(e event) {
	e.Time = time.Now()
	if err := json.NewEncoder(os.Stdout).Encode(e); err != nil {
		panic(err)
	}
}

// persist reports whether step has succeeded before the end of ctx.
func persist(ctx context.Context, what string, step func() error) bool {
	for err := step(); err != nil; err = step() {
		if !kit.Pause(ctx, retryPause) {
			return false
		}
		slog.Warn("repeating "+what, "error", err)
	}
	return true
}

func (p program) serve(ctx context.Context) error {
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	eng, err := stream.Open(p.Dir, &stream.Options{Logger: slog.Default()})
	if err != nil {
		return err
	}
	if _, err = wire.Serve(eng, listener, nil); err == nil {
		report(event{Kind: ready})
		<-ctx.Done()
	}
	return errors.Join(err, eng.Close())
}

func (p program) connect(ctx context.Context) (stream.Client, error) {
	o := &cluster.Options{FullQueues: true, CacheDir: p.Dir, ReplicationFactor: p.Replicas, Logger: slog.Default()}
	if p.Replicas > 1 {
		o.TopicDefaults = map[string]string{"min.insync.replicas": strconv.Itoa(p.Replicas - 1)}
	}
	return cluster.Connect(ctx, p.Addresses, o)
}

// instance enqueues jobs and runs them.
type instance struct {
	program
	client   stream.Client
	queue    stream.Queue
	producer stream.Producer
	attempts sync.Map // from a place to the name of its last attempt here
}

type place struct {
	partition int32
	offset    int64
}

func (in *instance) run(ctx context.Context) error {
	loading, stop := signal.NotifyContext(ctx, syscall.SIGUSR1)
	defer stop()
	if !persist(ctx, "the start", func() error { return in.open(ctx) }) {
		return ctx.Err()
	}
	report(event{Kind: ready})

	var load sync.WaitGroup
	for caller := range callers {
		load.Go(func() { in.enqueueJobs(loading, caller) })
	}
	go func() {
		load.Wait()
		report(event{Kind: loadEnded})
	}()
	if err := in.queue.Run(ctx, in.handle); !errors.Is(err, context.Canceled) || errors.Is(err, stream.ErrOutcomeUnknown) {
		return fmt.Errorf("the queue has stopped: %w", err)
	}
	return in.client.Close()
}

func (in *instance) open(ctx context.Context) (err error) {
	if in.client, err = in.connect(ctx); err != nil {
		return err
	}
	in.queue, err = in.client.NewQueue(ctx, stream.QueueConfig{
		Group: queueName, Topics: []string{jobTopic}, Workers: handlers, Lease: in.Lease,
		PerKey: 1, MaxAttempts: -1, DedupWindow: 24 * time.Hour, KeepFinished: keepFinished,
		Backoff:      func(int) time.Duration { return retryPause },
		Interceptors: []stream.ConsumerInterceptor{in},
	})
	if err == nil {
		in.producer, err = in.client.NewProducer(ctx, stream.ProducerConfig{})
	}
	if err != nil {
		return errors.Join(err, in.client.Close())
	}
	return nil
}

// enqueueJobs also sends earlier jobs again, which must be taken for duplicates. The end of ctx lets a running call finish, so
// that no record arrives later.
func (in *instance) enqueueJobs(ctx context.Context, caller int) {
	random := rand.New(rand.NewPCG(in.Seed, uint64(caller)))
	var sent []job
	for kit.Pause(ctx, callerPause) {
		j := in.newJob(random, fmt.Sprintf("%s-%d-%d", in.Name, caller, len(sent)))
		if len(sent) > 0 && random.IntN(10) == 0 {
			j = sent[random.IntN(len(sent))]
		}
		sent = append(sent, j)
		if persist(ctx, "Enqueue", func() error { return in.enqueue(context.WithoutCancel(ctx), j) }) {
			report(event{Kind: enqueued, Job: j})
		}
	}
}

func (in *instance) newJob(random *rand.Rand, id string) job {
	upTo := func(d time.Duration) time.Duration { return time.Duration(random.Int64N(int64(d))) }
	j := job{ID: id, Key: strconv.Itoa(random.IntN(keys)), Work: upTo(50 * time.Millisecond)}
	j.HasOutput = random.IntN(2) == 0
	j.FailsOnce = in.HasHardJobs && random.IntN(20) == 0
	if random.IntN(4) == 0 {
		j.Due = time.Now().Add(upTo(20 * time.Second))
	}
	switch {
	case random.IntN(50) == 0:
		j.Work = upTo(2 * time.Second)
	case in.HasHardJobs && random.IntN(300) == 0:
		j.Work = in.Lease + time.Second
	}
	return j
}

func (in *instance) enqueue(ctx context.Context, j job) error {
	value, err := json.Marshal(j)
	if err != nil {
		return err
	}
	record := stream.Record{Topic: jobTopic, Key: []byte(j.Key), Value: value, Headers: []stream.Header{stream.JobID(j.ID)}}
	if !j.Due.IsZero() {
		record.Headers = append(record.Headers, stream.NotBefore(j.Due))
	}
	_, err = stream.JobsOf(in.client, queueName).Enqueue(ctx, in.producer, &record)
	return err
}

func (in *instance) handle(ctx context.Context, d *stream.Delivery) error {
	var j job
	if err := json.Unmarshal(d.Value, &j); err != nil {
		return stream.Reject(err)
	}
	name := fmt.Sprintf("%s/%d/%x", in.Name, d.Attempt, rand.Uint64())
	in.attempts.Store(place{d.Partition, d.Offset}, name)
	report(event{Kind: started, Attempt: name, Job: j})
	switch {
	case !kit.Pause(ctx, j.Work):
		report(event{Kind: interrupted, Attempt: name})
		if errors.Is(context.Cause(ctx), stream.ErrLeaseLost) {
			report(event{Kind: leaseLost, Attempt: name})
		}
		return ctx.Err()
	case j.FailsOnce && d.Attempt == 1:
		report(event{Kind: failed, Attempt: name})
		return errors.New("the first attempt fails")
	}
	report(event{Kind: succeeded, Attempt: name})
	if !j.HasOutput {
		return nil
	}
	err := d.Finish(ctx, nil, stream.Record{Topic: outTopic, Key: []byte(j.ID), Value: []byte(name)})
	if err == nil {
		return nil
	}
	slog.Warn("Finish has failed", "attempt", name, "error", err)
	if !errors.Is(err, stream.ErrOutcomeUnknown) {
		report(event{Kind: refused, Attempt: name})
	}
	return err
}

func (in *instance) OnConsume([]stream.Record) {}

func (in *instance) OnCommit(offsets stream.Offsets) {
	for tp, after := range offsets {
		name, _ := in.attempts.Load(place{tp.Partition, after.Offset - 1})
		report(event{Kind: accepted, Attempt: name.(string)})
	}
}
