package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote/bucket"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file is the process that TestMinIOKillAndWipe kills.
//
// In each round it has new callers. A caller makes one write at a time, and repeats a cycle: a record, a transaction over
// two topics, a job, and a group's offset. So at any instant a caller's state is a single number of writes, and any other
// mix of these four is a state that the engine never had. Workers finish each job with a record in the topic done.

// writerVariable holds the writerConfig of the process, as JSON.
const writerVariable = "RUNNEL_TEST_WRITER"

type writerConfig struct {
	Dir, URL  string
	Sync      bool
	Round     int
	OnlyOpens bool // it writes nothing, and waits to be killed
	IsLast    bool // it only finishes the jobs, and closes
}

const (
	callers        = 4
	writesPerCycle = 4
)

// The process prints lines of one of these words, a name and a number. The name is a caller's with its number of writes,
// or a finished job's with 1.
const (
	wordFound        = "found"        // in the restored engine
	wordAcknowledged = "acknowledged" // by the engine
	wordPromised     = "promised"     // to be in the store, by Sync or by WaitRemote
)

type killedWriter struct {
	writerConfig
	t   *testing.T
	ctx context.Context
	eng *stream.Engine
}

func TestKilledWriter(t *testing.T) {
	if os.Getenv(writerVariable) == "" {
		t.Skip("started by TestMinIOKillAndWipe")
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		panic("the test has ended")
	}()
	w := &killedWriter{t: t, ctx: t.Context()}
	kit.Check(t, json.Unmarshal([]byte(os.Getenv(writerVariable)), &w.writerConfig))
	w.open()
	if w.OnlyOpens {
		select {}
	}

	// These abort the transactions that the last process has left open.
	var transactional [callers]stream.Producer
	for i := range transactional {
		transactional[i] = kit.Must(w.eng.NewProducer(w.ctx, stream.ProducerConfig{TransactionalID: fmt.Sprint(i)}))(t)
	}
	q := kit.Must(w.eng.NewQueue(w.ctx, stream.QueueConfig{
		Group: "workers", Topics: []string{"jobs"}, Workers: callers, MaxAttempts: 1000,
		Backoff: func(int) time.Duration { return time.Millisecond },
	}))(t)
	w.reportState()
	stop := streamtest.Go(t, func(ctx context.Context) error { return q.Run(ctx, w.finish) })
	if w.IsLast {
		streamtest.WaitCaughtUp(t, w.eng, "workers")
		stop()
		streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, w.eng, "done"), w.values("jobs")...)
		kit.Check(t, w.eng.Close())
		return
	}

	failed := make(chan error)
	for i, p := range transactional {
		go func() { failed <- w.call(i, p) }()
	}
	go func() { failed <- w.writeBulk() }()
	panic(<-failed)
}

func (w *killedWriter) open() {
	logger := slog.New(slog.NewTextHandler(os.Stdout, nil)) // one file, so that lines do not mix
	// A late request of the killed writer looks like life, which without a LockTimeout gives ErrLocked.
	w.eng = kit.Must(stream.Open(w.Dir, &stream.Options{Logger: logger, LockTimeout: 5 * time.Minute, Remote: &stream.Remote{
		Store: kit.Must(bucket.Open(w.ctx, w.URL))(w.t), Sync: w.Sync, MustExist: w.Round > 0,
		Interval: 20 * time.Millisecond, Lease: time.Second,
	}}))(w.t)
	if w.Round == 0 {
		for _, topic := range []string{"records", "left", "right", "jobs", "done"} {
			streamtest.CreateTopic(w.t, w.eng, topic, 2)
		}
	}
}

// report prints a write that the engine has acknowledged.
func (w *killedWriter) report(name string, n int) {
	fmt.Println(wordAcknowledged, name, n)
	if w.Sync {
		fmt.Println(wordPromised, name, n)
	}
}

func (w *killedWriter) finish(ctx context.Context, d *stream.Delivery) error {
	err := d.Finish(ctx, nil, stream.Record{Topic: "done", Value: d.Value})
	if err == nil {
		w.report(string(d.Value), 1)
	}
	return err
}

// progressPartition is where each caller's group has its offset, whose metadata counts the cycles.
var progressPartition = stream.TopicPartition{Topic: "records"}

// call is one caller. It returns only after an error.
func (w *killedWriter) call(number int, transactional stream.Producer) error {
	name := callerName(w.Round, number)
	p, err := w.eng.NewProducer(w.ctx, stream.ProducerConfig{})
	for n := 0; err == nil; n++ {
		cycle := n / writesPerCycle
		r := stream.Record{Topic: "records", Key: []byte(name), Value: []byte(cycleName(name, cycle))}
		switch n % writesPerCycle {
		case 0:
			_, err = p.ProduceSync(w.ctx, &r)
		case 1:
			err = w.commitPair(transactional, r)
		case 2:
			r.Topic = "jobs"
			r.Headers = []stream.Header{stream.JobID(string(r.Value))}
			_, err = p.ProduceSync(w.ctx, &r)
		case 3:
			err = w.eng.Admin().SetOffsets(w.ctx, name, stream.Offsets{progressPartition: {Metadata: fmt.Sprint(cycle + 1)}})
		}
		if err != nil {
			break
		}
		w.report(name, n+1)

		// The period is no multiple of the cycle, so the wait follows each kind of write in turn.
		if !w.Sync && n%9 == 8 {
			if err = w.eng.WaitRemote(w.ctx); err == nil {
				fmt.Println(wordPromised, name, n+1)
			}
		}
	}
	return err
}

func callerName(round, number int) string { return fmt.Sprintf("%d.%d", round, number) }

func cycleName(caller string, cycle int) string { return fmt.Sprintf("%s/%d", caller, cycle) }

func (w *killedWriter) commitPair(p stream.Producer, r stream.Record) error {
	tx, err := p.Begin(w.ctx)
	if err != nil {
		return err
	}
	for _, r.Topic = range []string{"left", "right"} {
		if _, err := tx.ProduceSync(w.ctx, &r); err != nil {
			return err
		}
	}
	return tx.Commit(w.ctx)
}

// writeBulk writes more than an increment holds, so that kills also meet the uploads of data objects and bases. It deletes
// its topic each time, which keeps restores short. It returns only after an error.
func (w *killedWriter) writeBulk() error {
	r := stream.Record{Topic: "bulk", Value: make([]byte, 600<<10)}
	rand.Read(r.Value)
	for {
		if _, err := w.eng.Admin().EnsureTopic(w.ctx, r.Topic, stream.TopicConfig{}); err != nil {
			return err
		}
		p, err := w.eng.NewProducer(w.ctx, stream.ProducerConfig{})
		if err != nil {
			return err
		}
		_, err = p.ProduceAll(w.ctx, []stream.Record{r, r}, nil)
		<-time.After(200 * time.Millisecond)
		if err := errors.Join(err, p.Close(w.ctx), w.eng.Admin().DeleteTopic(w.ctx, r.Topic)); err != nil {
			return err
		}
	}
}

func (w *killedWriter) values(topic string) (values []string) {
	for _, r := range streamtest.ReadAll(w.t, w.eng, topic) {
		values = append(values, string(r.Value))
	}
	return values
}

// cyclesIn counts each caller's records in a topic, and checks that they have no gap and no duplicate.
func (w *killedWriter) cyclesIn(topic string) map[string]int {
	cycles := map[string]int{}
	for _, r := range streamtest.ReadAll(w.t, w.eng, topic) {
		caller := string(r.Key)
		if want := cycleName(caller, cycles[caller]); string(r.Value) != want {
			w.t.Fatalf("%s has %s in place of %s", topic, r.Value, want)
		}
		cycles[caller]++
	}
	return cycles
}

// committedCycles returns the count in the offset of each caller's group.
func (w *killedWriter) committedCycles() map[string]int {
	cycles := map[string]int{}
	for _, g := range kit.Must(w.eng.Admin().Groups(w.ctx))(w.t) {
		if offset, ok := g.Offsets[progressPartition]; ok {
			cycles[g.Group] = kit.Must(strconv.Atoi(offset.Metadata))(w.t)
		}
	}
	return cycles
}

// reportState checks that the restored engine has the state of one instant, and prints it.
func (w *killedWriter) reportState() {
	var lines strings.Builder
	records := w.cyclesIn("records")
	pairs := w.cyclesIn("left")
	jobs := w.cyclesIn("jobs")
	committed := w.committedCycles()
	kit.Eq(w.t, "the second halves of the transactions", w.cyclesIn("right"), pairs)
	for i := range w.Round * callers {
		name := callerName(i/callers, i%callers)
		offsets := committed[name]
		if !slices.IsSorted([]int{offsets, jobs[name], pairs[name], records[name], offsets + 1}) {
			w.t.Fatalf("caller %s has %d records, %d transactions, %d jobs and %d offsets",
				name, records[name], pairs[name], jobs[name], offsets)
		}
		fmt.Fprintln(&lines, wordFound, name, records[name]+pairs[name]+jobs[name]+offsets)
	}

	isOpen := map[string]bool{}
	for _, job := range w.values("jobs") {
		isOpen[job] = true
	}
	for _, job := range w.values("done") {
		if !isOpen[job] {
			w.t.Fatalf("job %s has finished twice, or does not exist", job)
		}
		delete(isOpen, job)
		fmt.Fprintln(&lines, wordFound, job, 1)
	}
	fmt.Print(&lines)
}
