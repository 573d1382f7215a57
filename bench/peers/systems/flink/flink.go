// Package flink does rows of the kind catalog.Events with Apache Flink, whose whole cluster runs in one JVM. It needs a JDK of version
// 17 or later, and Maven.
//
// The jobs use the DataStream API, with object reuse, Flink's own serializers without Kryo, and the parallel garbage collector. RocksDB
// has 512 MiB, Bloom filters and incremental checkpoints.
//
// One JVM does all rounds of a row. It first repeats the job until the JIT compiler takes under a tenth of the CPU time, or for 12 s. A
// round lasts from the first event to the last result.
package flink

import (
	"bufio"
	"bytes"
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/auctions"
	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/bench/internal/versus"
	"github.com/runnelmq/runnel/bench/peers/systems/jvm"
)

//go:embed *.java pom.xml
var sources embed.FS

// backends has each system's value of state.backend.type.
var backends = map[string]string{versus.FlinkOnRocksDB: "rocksdb", versus.FlinkOnHeap: "hashmap"}

// Host is the versus.Host of both systems.
type Host struct{}

// Takes reports whether there is a job for a row.
func Takes(r catalog.Row) bool { return slices.Contains(versus.FlinkKeys, r.Name) }

// A session is a JVM that runs Rounds.java.
type session struct {
	row      catalog.Row
	dir      string
	java     *exec.Cmd
	requests io.Writer
	answers  io.Reader
	stderr   bytes.Buffer
}

// Start starts a JVM. Its error matches errors.ErrUnsupported if the JDK or Maven is missing.
func (Host) Start(ctx context.Context, r catalog.Row, root string) (versus.Session, error) {
	classpath, err := compileOnce(ctx, filepath.Join(root, "flink"))
	if err != nil {
		return nil, err
	}
	s := &session{row: r}
	if s.dir, err = os.MkdirTemp(root, ""); err != nil {
		return nil, err
	}
	if err := s.writeEvents(); err != nil {
		return nil, err
	}
	// The parallel collector is the one for throughput. The heap has room for the events and for all state, and its pages are
	// touched before the clock starts. The compiler's threads stay, so that their CPU time can be read.
	heap := fmt.Sprint(512+r.Records/500, "m")
	s.java = exec.CommandContext(ctx, "java", "-cp", classpath, "-Djava.io.tmpdir="+s.dir,
		"-XX:+UseParallelGC", "-Xms"+heap, "-Xmx"+heap, "-XX:+AlwaysPreTouch", "-XX:-UseDynamicNumberOfCompilerThreads",
		"Rounds", r.Name)
	s.java.Dir = s.dir
	s.java.Stderr = &s.stderr
	if s.requests, err = s.java.StdinPipe(); err != nil {
		return nil, err
	}
	if s.answers, err = s.java.StdoutPipe(); err != nil {
		return nil, err
	}
	if err := s.java.Start(); err != nil {
		return nil, err
	}
	return s, nil
}

// compileOnce compiles the jobs in dir, unless an earlier session has done so.
func compileOnce(ctx context.Context, dir string) (classpath string, _ error) {
	done := filepath.Join(dir, "compiled")
	if text, err := os.ReadFile(done); err == nil {
		return string(text), nil
	}
	if err := os.RemoveAll(dir); err != nil { // an earlier attempt may have failed
		return "", err
	}
	jars, err := jvm.Prepare(ctx, dir, sources)
	if err != nil {
		return "", err
	}
	classpath = dir + string(os.PathListSeparator) + jars
	if _, err := jvm.Run(exec.CommandContext(ctx, "javac", "-cp", classpath, "Rounds.java"), dir); err != nil {
		return "", err
	}
	return classpath, os.WriteFile(done, []byte(classpath), 0o666)
}

func (s *session) writeEvents() error {
	file, err := os.Create(filepath.Join(s.dir, "events"))
	if err != nil {
		return err
	}
	lines := bufio.NewWriter(file) // Flush returns the errors of the writes
	if s.row.IsNexmark() {
		for e := range auctions.Events(s.row.Records) {
			fmt.Fprintf(lines, "%s\n", auctions.JSON(e))
		}
	} else {
		for i := range s.row.Records {
			fmt.Fprintf(lines, "%s\n", usage.EventOf(s.row, i).JSON())
		}
	}
	return errors.Join(lines.Flush(), file.Sync(), file.Close())
}

func (s *session) Round(system string) (harness.Sample, error) {
	// A job that hangs is killed, and so fails.
	defer time.AfterFunc(3*time.Minute+time.Duration(s.row.Records)*time.Millisecond, s.kill).Stop()
	var took, cpu time.Duration
	fmt.Fprintln(s.requests, backends[system]) // if the JVM has ended, the read fails too
	if _, err := fmt.Fscanln(s.answers, &took, &cpu); err != nil {
		s.kill()
		status := s.java.Wait()
		return nil, fmt.Errorf("java gave no result (%v; %v): %.8000s", err, status, &s.stderr)
	}
	sample := harness.Sample{harness.Verified: float64(s.row.Records)}
	sample.SetRate(s.row.Records, took)
	sample.SetRatio(harness.CPUPerRecord, int64(cpu), int64(s.row.Records))
	return sample, s.verify()
}

func (s *session) verify() error {
	lines, err := os.ReadFile(filepath.Join(s.dir, "results"))
	if err != nil {
		return err
	}
	if !s.row.IsNexmark() {
		return usage.VerifyLines(s.row, string(lines))
	}
	var results auctions.Results
	for line := range bytes.Lines(lines) {
		results.AddJSON(bytes.TrimSpace(line))
	}
	return results.Verify(s.row.Query, auctions.Events(s.row.Records))
}

// kill ends the JVM, which may have ended already.
func (s *session) kill() { _ = s.java.Process.Kill() }

func (s *session) Close() error {
	s.kill()
	_ = s.java.Wait() // it reports the kill
	return os.RemoveAll(s.dir)
}
