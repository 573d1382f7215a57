// Package kafkastreams does the rows of the kind catalog.Events with Kafka Streams, on the broker at Config.Address. It needs a JDK and
// Maven.
package kafkastreams

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/peers/systems/jvm"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

//go:embed Usage.java pom.xml
var sources embed.FS

// warmUpSuffix ends the name of the topic and of the application that warm up the JVM, with a fifth of the events.
const warmUpSuffix = "-warm"

// Measure is the script. Its error matches errors.ErrUnsupported if Java or Maven is missing.
func Measure(ctx context.Context, r catalog.Row, c store.Config, _ time.Duration) (harness.Sample, error) {
	classpath, err := jvm.Prepare(ctx, c.Dir, sources)
	if err != nil {
		return nil, err
	}
	client, err := cluster.Connect(ctx, []string{c.Address}, nil)
	if err != nil {
		return nil, err
	}
	defer client.Close()

	ctx, fail := context.WithCancelCause(ctx)
	var feeding sync.WaitGroup
	defer feeding.Wait()
	defer fail(nil)
	java := exec.CommandContext(ctx, "java", "-cp", classpath, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-Djava.io.tmpdir=.",
		fmt.Sprint("-Dthreads=", max(r.Shards, 1)), fmt.Sprint("-Dsteps=", r.Steps), fmt.Sprint("-DwaitMillis=", r.JobTime.Milliseconds()),
		"Usage.java", c.Address, filepath.Join(c.Dir, "state"), strconv.FormatBool(r.Meter))
	warmUp := r
	warmUp.Records = r.Records/5 + 1
	for _, in := range []input{{c.Name() + warmUpSuffix, warmUp}, {c.Name(), r}} {
		if err := in.create(ctx, client); err != nil {
			return nil, err
		}
		if r.Shards > 1 {
			feeding.Go(func() {
				if err := in.releaseWhenReady(ctx, client, c.Dir); err != nil {
					fail(err)
				}
			})
		}
		java.Args = append(java.Args, in.topic, strconv.Itoa(in.row.Records))
	}
	if _, err := java.StdinPipe(); err != nil { // the program ends with this one
		return nil, err
	}
	output, err := jvm.Run(java, c.Dir)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return verify(r, output)
}

// An input is a topic for the events of a row.
type input struct {
	topic string
	row   catalog.Row
}

// create leaves a topic for several threads empty, or else the first of them would begin alone.
func (in input) create(ctx context.Context, client stream.Client) error {
	if in.row.Shards > 1 {
		return client.Admin().CreateTopic(ctx, in.topic, stream.TopicConfig{Partitions: in.row.Shards})
	}
	return usage.Fill(ctx, client, in.topic, in.row.Records, func(i int) usage.Event { return usage.EventOf(in.row, i) })
}

// releaseWhenReady produces the events once Usage.java, which runs in dir, has a task for each thread.
func (in input) releaseWhenReady(ctx context.Context, client stream.Client, dir string) error {
	for ctx.Err() == nil {
		if _, err := os.Stat(filepath.Join(dir, in.topic+".ready")); err == nil {
			_, err := usage.Release(ctx, client, in.topic, in.row, func() {})
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
	return ctx.Err()
}

// verify checks the output of Usage.java, and returns its figures.
func verify(r catalog.Row, output string) (harness.Sample, error) {
	times, results, _ := strings.Cut(output, "\n")
	var took, cpu time.Duration
	if _, err := fmt.Sscanf(times, "took %d %d", &took, &cpu); err != nil {
		return nil, fmt.Errorf("the line %q: %w", times, err)
	}
	sample := harness.Sample{harness.Verified: float64(r.Records)}
	sample.SetRate(r.Records, took)
	sample.SetRatio(harness.CPUPerRecord, int64(cpu), int64(r.Records))
	return sample, usage.VerifyLines(r, results)
}

// Remove deletes the topics and the groups of Measure.
func Remove(ctx context.Context, c store.Config) error {
	client, err := cluster.Connect(ctx, []string{c.Address}, nil)
	if err != nil {
		return err
	}
	defer client.Close()
	for _, application := range []string{c.Name() + warmUpSuffix, c.Name()} {
		for _, suffix := range []string{"", "-totals-changelog", "-seen-changelog", "-minutes-changelog"} {
			if err := client.Admin().DeleteTopic(ctx, application+suffix); err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
				return err
			}
		}
		if err := client.Admin().DeleteGroup(ctx, application); err != nil && !errors.Is(err, stream.ErrUnknownGroup) {
			return err
		}
	}
	return nil
}
