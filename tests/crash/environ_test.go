package crash

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// environ is the number of rounds of full and failing disks.
func environ() int { return kit.Rounds(1, 1) }

// environEnv makes this binary the child of an environment test. It holds the arguments, one per line.
const environEnv = "RUNNEL_CRASHTEST_ENVIRON"

// hang is the time after which a quick operation is reported as hanging.
const hang = 60 * time.Second

// childArgs returns a child's arguments, or nil in the parent process.
func childArgs() []string {
	if env := os.Getenv(environEnv); env != "" {
		return strings.Split(env, "\n")
	}
	return nil
}

// childCommand returns a command that reruns the calling test in a child with arguments. wrap is a command prefix.
func childCommand(t *testing.T, wrap []string, args ...string) *exec.Cmd {
	t.Helper()
	self := kit.Must(os.Executable())(t)
	names := strings.Split(t.Name(), "/")
	for i, name := range names {
		names[i] = "^" + regexp.QuoteMeta(name) + "$"
	}
	line := append(append([]string{}, wrap...), self, "-test.v", "-test.run="+strings.Join(names, "/"),
		fmt.Sprintf("-test.timeout=%v", 3*hang), fmt.Sprintf("-scale=%v", kit.Scale()),
		fmt.Sprintf("-long=%t", kit.Long()))
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env = append(os.Environ(), environEnv+"="+strings.Join(args, "\n"))
	return cmd
}

// runInChild reruns the calling test in a child process, where childArgs returns args. The child must survive and pass,
// because no environment may terminate an engine's host process.
func runInChild(t *testing.T, args ...string) { runInChildUnder(t, nil, args...) }

// runInChildUnder is runInChild with a prefix for the child's command.
func runInChildUnder(t *testing.T, wrap []string, args ...string) {
	t.Helper()
	runChildCommand(t, childCommand(t, wrap, args...))
}

// runChildCommand runs a result of childCommand, which must pass.
func runChildCommand(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the process of the engine: %v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// hangContext returns a context for calls that must not hang.
func hangContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	t.Cleanup(cancel)
	return ctx
}

// eventually calls try until it succeeds. It is for automatic recovery, which has no deadline.
func eventually(t *testing.T, what string, try func() error) {
	t.Helper()
	ctx, begin := hangContext(t), time.Now()
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for tries := 0; ; tries++ {
		err := try()
		if err == nil {
			if tries > 0 {
				t.Logf("%s: after %v", what, time.Since(begin).Round(time.Millisecond))
			}
			return
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatalf("%s: not within %v: %v", what, hang, err)
		}
	}
}

// oneOf reports whether err matches one of kinds.
func oneOf(err error, kinds ...error) bool {
	for _, k := range kinds {
		if errors.Is(err, k) {
			return true
		}
	}
	return false
}

// isTyped reports whether err is nil or matches an error of package stream.
func isTyped(err error) bool {
	var kind *kafka.Error
	return err == nil || errors.As(err, &kind)
}

// openAt opens an engine that syncs in the background as fast as it can.
func openAt(t *testing.T, dir string, o stream.Options) *stream.Engine {
	t.Helper()
	if o.SyncInterval == 0 {
		o.SyncInterval = time.Millisecond
	}
	eng, err := stream.Open(dir, &o)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	return eng
}

// createTopic creates a topic.
func createTopic(t *testing.T, eng *stream.Engine, name string, c stream.TopicConfig) {
	t.Helper()
	if err := eng.Admin().CreateTopic(hangContext(t), name, c); err != nil {
		t.Fatalf("create topic %s: %v", name, err)
	}
}

// wantState checks the partition states that the engine reports.
func wantState(t *testing.T, eng *stream.Engine, want stream.PartitionState, tps ...stream.TopicPartition) {
	t.Helper()
	hs, err := eng.Admin().Health(hangContext(t), tps...)
	if err != nil {
		t.Fatalf("health: %v", err)
	}
	for _, h := range hs {
		if h.State != want {
			t.Errorf("%v is %v, want %v: %v", h.TopicPartition, h.State, want, h.Err)
		}
	}
}

func part(topic string, n int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: n}
}
