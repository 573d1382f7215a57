package main

import (
	"context"
	"flag"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var moveJobs = flag.Int("move.jobs", 100_000, "scheduled jobs in TestMoveFullQueueKilled, which also needs -move.mb")

// The refusals of --full-queues name flags, and no fields of Go.
func TestMoveFullQueuesRefused(t *testing.T) {
	kit.LongOnly(t, "needs loopback TCP")
	t.Setenv(passwordVariable, "")
	f := newFixture(t, closed, nil)
	f.broker = streamtest.Kafka(t).Addr
	f.transcript("move.full")
}

// A switch with a long backlog is killed later and later, until one succeeds. The cluster then has each job once.
func TestMoveFullQueueKilled(t *testing.T) {
	ctx, m := t.Context(), newRealMove(t)
	kit.Check(t, m.engine.Admin().CreateTopic(ctx, "jobs", stream.TopicConfig{DeleteFinished: true}))
	config := stream.QueueConfig{Group: "backlog", Topics: []string{"jobs"}, PerKey: 1}
	kit.Must(m.engine.NewQueue(ctx, config))(t)
	p := kit.Must(m.engine.NewProducer(ctx, stream.ProducerConfig{}))(t)
	first := time.Now().AddDate(1, 0, 0).Truncate(time.Second)
	dueOf := func(n int) time.Time { return first.Add(time.Duration(n) * time.Second) }
	for n := range *moveJobs {
		headers := []stream.Header{stream.JobID(strconv.Itoa(n)), stream.NotBefore(dueOf(n))}
		p.Produce(ctx, &stream.Record{Topic: "jobs", Key: fmt.Append(nil, n), Value: make([]byte, 100), Headers: headers}, nil)
	}
	kit.Check(t, p.Close(ctx))
	m.command(ctx, "--full-queues")
	kit.Check(t, m.engine.Close())

	for limit, killed := 200*time.Millisecond, true; killed; limit += limit / 2 {
		limited, cancel := context.WithTimeout(ctx, limit)
		killed = m.command(limited, "--full-queues --switch --cache-dir $TMP")
		cancel()
		t.Logf("killed after %v: %t", limit, killed)
	}

	c := kit.Must(cluster.Connect(ctx, m.kafka.Addrs, &cluster.Options{FullQueues: true, CacheDir: m.tmp}))(t)
	defer c.Close()
	kit.Must(c.NewQueue(ctx, config))(t)
	n := 0
	for job, err := range stream.JobsOf(c, config.Group).List(ctx, stream.JobFilter{}) {
		id := strconv.Itoa(n)
		if err != nil || job.ID != id || string(job.Key) != id || job.State != stream.JobScheduled || !job.Due.Equal(dueOf(n)) {
			t.Fatalf("job %d is %+v, %v", n, job, err)
		}
		n++
	}
	kit.Eq(t, "jobs", n, *moveJobs)
}
