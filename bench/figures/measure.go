package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
)

// The files in the directory of results. Those of Go benchmarks end in benchmarkSuffix.
const (
	diskFile        = "disk.json"
	memoryFile      = "memory.json"
	clientFile      = "clients.json"
	serverFile      = "servers.json"
	benchmarkSuffix = ".txt"
)

const peersDir = "bench/peers"

// A step is a command that runs in a directory of the repository. If output is set, it names a file of the results.
type step struct {
	dir, output string
	command     []string
}

// A plan is what the command line says about the measurements.
type plan struct {
	postgres, kafka string
	kafkaPID        int
	rounds          int // of the parts
	tiny            bool
	only            map[string]*bool // the flags of the parts, by name
}

// hasRemotePrograms reports whether the rows of the remote copy can run.
func hasRemotePrograms() bool { return hasPrograms("minio", "litestream", "sqlite3") }

func hasPrograms(names ...string) bool {
	return !slices.ContainsFunc(names, func(name string) bool {
		_, err := exec.LookPath(name)
		return err != nil
	})
}

// measure runs all steps, and returns the directory of their results.
func measure(ctx context.Context, p plan) (results string, err error) {
	if err := p.checkPrograms(); err != nil {
		return "", err
	}
	root, err := os.Getwd()
	if err != nil {
		return "", err
	}
	programs, err := os.MkdirTemp("", "runnel-programs-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(programs)) }()
	if results, err = os.MkdirTemp("", "runnel-figures-"); err != nil {
		return "", err
	}
	fmt.Fprintln(os.Stderr, "figures: the results go to", results)
	begin := time.Now()
	inTurn := func(steps ...step) error {
		for _, s := range steps {
			fmt.Fprintf(os.Stderr, "figures: [%v] %s\n", time.Since(begin).Round(time.Second), strings.Join(s.command, " "))
			if err := s.run(ctx, results); err != nil {
				return err
			}
		}
		return nil
	}
	if err := inTurn(p.builds(programs)...); err != nil {
		return "", err
	}
	first := p.measurements(root, programs)
	second := append([]step{p.withServers(root, programs)}, p.partSteps(root, programs)...)
	lanes := [][]step{slices.Concat(first, second)}
	switch {
	case p.isPartial():
		lanes = [][]step{p.partSteps(root, programs)}
	case p.tiny: // its figures mean nothing, and the rows with servers mostly wait
		lanes = [][]step{first, second}
	}
	if err := harness.Parallel(len(lanes), func(i int) error { return inTurn(lanes[i]...) }); err != nil {
		return "", err
	}
	if err := p.measureBrokers(ctx, programs, results); err != nil {
		return "", err
	}
	fmt.Fprintln(os.Stderr, "figures: measured in", time.Since(begin).Round(time.Second))
	return results, nil
}

// builds come first, so that the compiler does not run beside a measurement.
func (p plan) builds(programs string) []step {
	peers := step{dir: peersDir, command: []string{"go", "build", "-o", programs, "."}}
	if p.isPartial() {
		return []step{peers}
	}
	return []step{
		peers,
		{command: []string{"go", "test", "-vet=off", "-c", "-o", programs, "./stream/tests/queue", "./stream/streamtest"}},
		{dir: "stream/otel", command: []string{"go", "test", "-vet=off", "-c", "-o", programs, "."}},
	}
}

// size chooses between the real value of an argument and its tiny one.
func (p plan) size(real, small string) string {
	if p.tiny {
		return small
	}
	return real
}

func onExt4In(root string) string { return filepath.Join(root, "bench", "on-ext4") }

func (p plan) measurements(root, programs string) []step {
	size := p.size
	onExt4 := onExt4In(root)
	peers := []string{
		filepath.Join(programs, "peers"), "-json", "-time", "150ms", "-log", "500MB", "-large-log", "3GB",
		"-n", size("1", "0.005"), "-rounds", size("3", "1"),
	}
	benchmark := func(program string, args ...string) []string {
		return append([]string{filepath.Join(programs, program+".test"), "-test.run", "^$"}, args...)
	}
	rows := versus.ManualRows(false)
	return []step{
		{peersDir, diskFile, slices.Concat([]string{onExt4, size("10", "2")}, peers, []string{"-postgres", p.postgres, "-run", rows.Disk})},
		{peersDir, memoryFile, slices.Concat(
			[]string{"env", "TMPDIR=/dev/shm", onExt4, size("2", "1")}, peers, []string{"-run", rows.Memory},
			[]string{"-systems", "^(Runnel|machine|bbolt|pebble|raft-wal|tidwall/wal|JetStream)$"},
		)},
		// A test's directories are in GOTMPDIR if that is set, and on-ext4 sets it to a place outside the image.
		{"stream/tests/queue", "backlogs" + benchmarkSuffix, slices.Concat(
			[]string{onExt4, size("2", "1"), "env", "-u", "GOTMPDIR"},
			benchmark("queue", "-test.benchtime", "1x", "-backlog", size("1000000", "1000"),
				"-test.bench", backlogBenchmarks(size("1M", "10k"))),
		)},
		{"stream/tests/queue", "overload" + benchmarkSuffix, slices.Concat(
			[]string{onExt4, size("2", "1"), "env", "-u", "GOTMPDIR"},
			benchmark("queue", "-test.benchtime", "1x", "-test.bench", "QueueOverload", "-test.count", size("3", "1")),
		)},
		{peersDir, clientFile, slices.Concat(peers, []string{"-run", rows.Clients, "-rounds", size("7", "1")})},
		{"stream/otel", "tracing" + benchmarkSuffix, benchmark("otel",
			"-test.bench", "Overhead", "-test.benchtime", size("100000x", "100x"), "-test.count", size("3", "1"))},
		{"stream/streamtest", "testing" + benchmarkSuffix, benchmark("streamtest",
			"-test.bench", "New$", "-test.benchtime", size("1000x", "10x"))},
	}
}

// withServers measures workers in other processes, and the remote copy.
func (p plan) withServers(root, programs string) step {
	// MinIO keeps its objects in TMPDIR, and must not compete for the disk.
	const withTempInMemory = `dir=$TMPDIR; TMPDIR=/dev/shm exec "$@" -dir "$dir"`
	return step{peersDir, serverFile, []string{
		onExt4In(root), p.size("6", "4"), "sh", "-c", withTempInMemory, "sh", filepath.Join(programs, "peers"), "-json",
		"-postgres", p.postgres, "-kafka", p.kafka, "-run", versus.ManualRows(hasRemotePrograms()).Servers,
		"-time", p.size("200ms", "15ms"), "-rounds", p.size("3", "1"),
		"-log", p.size("1GB", "10MB"), "-records", p.size("1000000", "10000"),
	}}
}

func (s step) run(ctx context.Context, results string) (err error) {
	cmd := exec.CommandContext(ctx, s.command[0], s.command[1:]...)
	cmd.Dir = s.dir
	cmd.Stderr = os.Stderr
	// on-ext4 has to unmount its image, which a kill would prevent.
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	if s.output != "" {
		file, err := os.Create(filepath.Join(results, s.output))
		if err != nil {
			return err
		}
		defer file.Close() // only the command writes to it
		cmd.Stdout = file
	}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", cmd, err)
	}
	return nil
}

// drawCharts draws the charts that a file of the results has figures for, and leaves all its tables beside that file.
func drawCharts(ctx context.Context, results, file string) error {
	charts, err := filepath.Abs(chartsDir)
	if err != nil {
		return err
	}
	command := []string{"go", "run", ".", "-from", filepath.Join(results, file), "-charts", charts}
	return step{peersDir, strings.TrimSuffix(file, ".json") + ".md", command}.run(ctx, results)
}
