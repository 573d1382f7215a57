package crash

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream"
)

var rewrite = flag.Bool("rewrite", false, "write the golden files anew")

// A tracer records a log's disk and checkpoint operations.
type tracer struct {
	disk  *vfs.Sim
	st    *store
	shape shape
	log   *log.Log
	lines []string
}

func newTracer(t *testing.T) *tracer {
	x := &tracer{disk: vfs.NewSim(1), st: &store{}, shape: shape{SegmentBytes: 1000, IndexInterval: 400}}
	kit.Check(t, x.disk.Mkdir(root))
	x.open(t)
	return x
}

func (x *tracer) open(t *testing.T) {
	m := x.st.now()
	var err error
	if x.log, err = log.Open(x.shape.options(x.disk, x.st, m)); err != nil {
		t.Fatal(err)
	}
}

// append appends n records of 300 bytes. Every third one has the same key.
func (x *tracer) append(t *testing.T, n int) {
	for range n {
		end := x.log.EndOffset()
		b := build(record{
			key: []byte{byte('a' + end%3)}, value: make([]byte, 300), timestamp: earliest + end,
		}, batch.NoProducer())
		kit.Must(x.log.Append(b))(t)
	}
}

// trace records what fn does.
func (x *tracer) trace(t *testing.T, fn func() error) {
	x.lines = nil
	x.disk.OnOp(func(op vfs.Op) { x.lines = append(x.lines, op.String()) })
	x.st.reached = func(op string) {
		if !strings.HasPrefix(op, "before ") {
			m := x.st.now()
			how := "checkpoint "
			if len(x.st.Pending) == 0 {
				how = "checkpoint, synced: "
			}
			x.lines = append(x.lines, how+op+fmt.Sprintf(" (recovery point %d, log start %d, cleaned %d)",
				m.RecoveryPoint, m.LogStart, m.Cleaned))
		}
	}
	err := fn()
	x.disk.OnOp(nil)
	x.st.reached = nil
	kit.Check(t, err)
}

// Disk operations keep their order: a change is synced before anything relies on it. (A10)
func TestTraces(t *testing.T) {
	ctx := context.Background()
	for name, play := range map[string]func(t *testing.T, x *tracer){
		"roll": func(t *testing.T, x *tracer) {
			x.append(t, 2)
			x.trace(t, func() error { x.append(t, 1); return nil })
		},
		"retain": func(t *testing.T, x *tracer) {
			x.append(t, 7)
			x.trace(t, func() error {
				_, err := x.log.Retain(log.Retention{Now: earliest + 1000, Age: -1, Bytes: 1000})
				return err
			})
		},
		"retain-everything": func(t *testing.T, x *tracer) {
			x.append(t, 3)
			x.trace(t, func() error {
				_, err := x.log.Retain(log.Retention{Now: earliest + 1000, Age: 1, Bytes: -1})
				return err
			})
		},
		"trim": func(t *testing.T, x *tracer) {
			x.append(t, 6)
			x.trace(t, func() error { return x.log.TrimTo(ctx, 5) })
		},
		"compact": func(t *testing.T, x *tracer) {
			x.append(t, 5)
			x.trace(t, func() error { return x.compact() })
		},
		"compact-several-into-one": func(t *testing.T, x *tracer) {
			x.append(t, 9)
			kit.Check(t, x.compact())
			x.append(t, 2)
			x.trace(t, func() error { return x.compact() })
		},
		"settle-swap": func(t *testing.T, x *tracer) {
			x.append(t, 9)
			x.stopAt(t, "rename d/t-0/00000000000000000000.log.cleaned")
			x.trace(t, func() error { x.open(t); return nil })
		},
		"settle-cleaned": func(t *testing.T, x *tracer) {
			x.append(t, 9)
			x.stopAt(t, "create d/t-0/00000000000000000000.log.cleaned")
			x.trace(t, func() error { x.open(t); return nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTracer(t)
			defer func() { x.log.Abandon() }()
			play(t, x)
			goldenTrace(t, name, x.lines)
		})
	}
}

func (x *tracer) compact() error {
	_, err := x.log.Compact(context.Background(), log.Compaction{Now: earliest + 1000})
	return err
}

// stopAt compacts, and simulates a kill after an operation.
func (x *tracer) stopAt(t *testing.T, op string) {
	var left *vfs.Sim
	x.disk.OnOp(func(o vfs.Op) {
		if left == nil && strings.HasPrefix(o.String(), op) {
			left = x.disk.Crash()
		}
	})
	kit.Check(t, x.compact())
	x.disk.OnOp(nil)
	x.log.Abandon()
	if left == nil {
		t.Fatalf("there was no %q", op)
	}
	x.disk = left
	x.st = &store{Durable: x.st.now()}
}

// goldenTrace compares a trace with the one in testdata. It strips the directory and most zeros from file names.
func goldenTrace(t *testing.T, name string, lines []string) {
	t.Helper()
	got := strings.Join(lines, "\n") + "\n"
	got = strings.NewReplacer("d/t-0/", "", "d/t-0", ".", strings.Repeat("0", 17), "").Replace(got)
	file := filepath.Join("testdata", "traces", name+".txt")
	if *rewrite {
		kit.Check(t, os.WriteFile(file, []byte(got), 0o666))
		return
	}
	want := kit.Must(os.ReadFile(file))(t)
	if got == string(want) {
		return
	}
	w := strings.Split(string(want), "\n")
	g := strings.Split(got, "\n")
	for i := range g {
		if i >= len(w) || g[i] != w[i] {
			t.Fatalf("A10: line %d of the trace is %q, in %s it is %q:\n%s",
				i+1, g[i], file, slices.Concat(w, []string{"missing"})[min(i, len(w))], got)
		}
	}
	t.Fatalf("A10: the trace ends before %s:\n%s", file, got)
}

// A topic's deletion is durable in the metadata store before any of its files is removed. Its directories are gone when
// the call returns. (A10)
func TestTraceOfADeletion(t *testing.T) {
	ctx := t.Context()
	disk := vfs.NewSim(1)
	// A background sync would show in the trace.
	eng, err := stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1, SyncInterval: time.Hour}))
	kit.Check(t, err)
	defer func() {
		if err := eng.Close(); err != nil {
			t.Error(err)
		}
	}()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	produceTo(t, eng, "one")
	var lines []string
	random := regexp.MustCompile("[0-9a-f]{32}")
	disk.OnOp(func(op vfs.Op) {
		line := op.String()
		switch {
		case strings.Contains(line, engineDir+"/topics"):
			lines = append(lines, random.ReplaceAllString(strings.ReplaceAll(line, engineDir+"/topics", ""), "ID"))
		case op.Kind == vfs.OpSync && strings.HasPrefix(op.Name, engineDir+"/meta/") && strings.HasSuffix(op.Name, ".log"):
			lines = append(lines, "sync the metadata store's log")
		}
	})
	kit.Check(t, eng.Admin().DeleteTopic(ctx, "t"))
	disk.OnOp(nil)
	goldenTrace(t, "delete-topic", lines)
}
