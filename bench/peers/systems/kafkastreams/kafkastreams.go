// Package kafkastreams does the rows of the kind catalog.Events with Kafka Streams, on the broker at Config.Address. It needs a JDK and
// Maven.
package kafkastreams

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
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
	classpath, err := prepare(ctx, c.Dir)
	if errors.Is(err, exec.ErrNotFound) {
		return nil, errors.Join(errors.ErrUnsupported, err)
	}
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
	output, err := run(java, c.Dir)
	if err != nil {
		return nil, err
	}
	return verify(r, output)
}

// prepare writes the sources to a directory, and has Maven fetch the jars.
func prepare(ctx context.Context, dir string) (classpath string, _ error) {
	if err := os.CopyFS(dir, sources); err != nil {
		return "", err
	}
	mvn := exec.CommandContext(ctx, "mvn", "-B", "-q", "-Dmdep.outputFile=classpath",
		"org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath")
	if _, err := run(mvn, dir); err != nil {
		return "", err
	}
	text, err := os.ReadFile(filepath.Join(dir, "classpath"))
	return strings.TrimSpace(string(text)), err
}

func run(cmd *exec.Cmd, dir string) (string, error) {
	var stderr bytes.Buffer
	cmd.Dir = dir
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %.2000s%.2000s", cmd.Args[0], err, &stderr, output)
	}
	return string(output), nil
}

// verify checks the output of Usage.java, and returns its figures.
func verify(r catalog.Row, output string) (harness.Sample, error) {
	var results usage.Results
	var took, cpu time.Duration
	for line := range strings.Lines(output) {
		var key string
		var start int64
		var sum usage.Sum
		var err error
		switch kind, fields, _ := strings.Cut(line, " "); kind {
		case "took":
			_, err = fmt.Sscan(fields, &took, &cpu)
		case "id":
			results.AddID(strings.TrimSpace(fields))
		case "total":
			_, err = fmt.Sscan(fields, &key, &sum.Count, &sum.Amount)
			results.AddTotal(key, sum)
		default:
			_, err = fmt.Sscan(fields, &key, &start, &sum.Count, &sum.Amount)
			results.AddMinute(key, start, sum)
		}
		if err != nil {
			return nil, fmt.Errorf("the line %q: %w", line, err)
		}
	}
	sample := harness.Sample{harness.Verified: float64(r.Records)}
	sample.SetRate(r.Records, took)
	sample.SetRatio(harness.CPUPerRecord, int64(cpu), int64(r.Records))
	return sample, results.Verify(r)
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
