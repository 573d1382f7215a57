// Package kafkastreams does the rows of the kind catalog.Events with Kafka Streams, on the broker at Config.Address. It needs a JDK and
// Maven.
package kafkastreams

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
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

	java := exec.CommandContext(ctx, "java", "-cp", classpath, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-Djava.io.tmpdir=.",
		"Usage.java", c.Address, filepath.Join(c.Dir, "state"), strconv.FormatBool(r.Meter))
	for _, input := range []struct {
		topic  string
		events int
	}{{c.Name() + warmUpSuffix, r.Records/5 + 1}, {c.Name(), r.Records}} {
		if err := usage.Fill(ctx, client, input.topic, input.events, func(i int) usage.Event { return usage.EventOf(r, i) }); err != nil {
			return nil, err
		}
		java.Args = append(java.Args, input.topic, strconv.Itoa(input.events))
	}
	if _, err := java.StdinPipe(); err != nil { // the program ends with this one
		return nil, err
	}
	output, err := jvm.Run(java, c.Dir)
	if err != nil {
		return nil, err
	}
	return verify(r, output)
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
