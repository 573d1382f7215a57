package engine_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// lockChild names a directory. If it is set, the binary runs no tests and holds that directory open until standard
// input ends.
const lockChild = "RUNNEL_STREAM_LOCK_CHILD"

func holdEngine(dir string) {
	eng, err := stream.Open(dir, nil)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("open")
	_, _ = io.Copy(io.Discard, os.Stdin)
	if err := eng.Close(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A second opener gets ErrLocked with the holder's pid at once, and the directory is free when the first has closed
// (F6).
func TestSecondOpenerGetsErrLocked(t *testing.T) {
	locked := func(t *testing.T, err error, pid int) {
		t.Helper()
		kit.Is(t, err, stream.ErrLocked)
		if !strings.Contains(err.Error(), strconv.Itoa(pid)) {
			t.Fatalf("%q does not name process %d", err, pid)
		}
		var facts *vfs.LockedError
		if !errors.As(err, &facts) || facts.PID != pid {
			t.Fatalf("facts: %+v", facts)
		}
	}
	t.Run("in this process", func(t *testing.T) {
		rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
			g.Open()
			o := *internals.OnFS(g.FS, stream.Options{})
			_, err := stream.Open(g.Dir, &o)
			locked(t, err, os.Getpid())
			g.Reopen()
		})
	})
	t.Run("in another", func(t *testing.T) {
		dir := t.TempDir()
		child := exec.CommandContext(t.Context(), os.Args[0])
		child.Env = append(os.Environ(), lockChild+"="+dir)
		in := kit.Must(child.StdinPipe())(t)
		out := bufio.NewReader(kit.Must(child.StdoutPipe())(t))
		kit.Check(t, child.Start())
		kit.Eq(t, "child", kit.Must(out.ReadString('\n'))(t), "open\n")
		_, err := stream.Open(dir, nil)
		locked(t, err, child.Process.Pid)
		kit.Check(t, in.Close())
		kit.Check(t, child.Wait())
		kit.Check(t, kit.Must(stream.Open(dir, nil))(t).Close())
	})
	goleak.VerifyNone(t, rig.IgnoreBroker)
}

// Every acknowledged record keeps its topic and offset across any number of restarts.
func TestReopenFindsEverything(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		g.Open()
		rig.Create(t, g.Eng, "a", 2)
		kit.Check(t, g.Eng.Admin().CreateTopic(t.Context(), "small", stream.TopicConfig{SegmentBytes: 1024}))
		parts := []stream.TopicPartition{rig.TP("a", 0), rig.TP("a", 1), rig.TP("small", 0)}
		for round := range 4 {
			eng := g.Reopen()
			for i, p := range parts {
				kit.Eq(t, "end", rig.EndOf(t, eng, p), int64(round*100))
				kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, p)), rig.Numbers(0, round*100))
				rig.Fill(t, eng, p, round*100, round*100+100)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g" + strconv.Itoa(i)})
				want := int64(-1)
				if round > 0 {
					want = int64(round * 10)
				}
				kit.Eq(t, "committed", rig.Committed(t, c, p), want)
				kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{p: {Offset: int64(round+1) * 10}}))
			}
		}
	})
}

// A clean shutdown keeps the leader epoch, because all offsets stay valid.
func TestLeaderEpochStaysOverACleanCloseAndRisesAfterACrash(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		var epochs []int32
		send := func(eng *stream.Engine) {
			create := eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{})
			if create != nil {
				kit.Is(t, create, stream.ErrTopicExists)
			}
			rec := kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(),
				&stream.Record{Topic: "a"}))(t)
			epochs = append(epochs, rec.LeaderEpoch)
		}
		send(g.Open())
		send(g.Reopen())
		crashed := g.Sim.Crash()
		o := *internals.OnFS(crashed, stream.Options{MinFree: -1})
		for range 2 { // the crash, and a clean shutdown after it
			eng := kit.Must(stream.Open(g.Dir, &o))(t)
			send(eng)
			var read []int32
			for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
				read = append(read, r.LeaderEpoch)
			}
			kit.Eq(t, "epochs of records", read, epochs)
			kit.Check(t, eng.Close())
		}
		kit.Eq(t, "epochs", epochs, []int32{0, 0, 1, 1})
	})
}

func TestOpenMakesTheDirectoryAndItsParents(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b", "c")
	eng := kit.Must(stream.Open(dir, nil))(t)
	rig.Create(t, eng, "a", 1)
	kit.Check(t, eng.Close())
	t.Chdir(filepath.Dir(dir))
	eng = kit.Must(stream.Open("c", &stream.Options{}))(t) // relative paths too
	kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(t.Context()))(t)), 1)
	kit.Check(t, eng.Close())
	goleak.VerifyNone(t, rig.IgnoreBroker)
}

func TestOpenThatFailsLeavesNothingRunning(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	kit.Check(t, os.WriteFile(file, nil, 0o600))
	for name, open := range map[string]func() (*stream.Engine, error){
		"the directory is a file": func() (*stream.Engine, error) { return stream.Open(file, nil) },
		"a parent is a file":      func() (*stream.Engine, error) { return stream.Open(filepath.Join(file, "x"), nil) },
		"options with a fault":    func() (*stream.Engine, error) { return stream.OpenMemory(&stream.Options{SyncBytes: -1}) },
		"several faults": func() (*stream.Engine, error) {
			return stream.OpenMemory(&stream.Options{SyncInterval: -1, CloseTimeout: -1})
		},
		"an AutoCreate that cannot be": func() (*stream.Engine, error) {
			return stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{Partitions: -1}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			if eng, err := open(); err == nil || eng != nil {
				t.Fatalf("%v, %v", eng, err)
			}
			goleak.VerifyNone(t, rig.IgnoreBroker)
		})
	}
	_, err := stream.OpenMemory(&stream.Options{SyncInterval: -1, CloseTimeout: -1})
	for _, name := range []string{"SyncInterval", "CloseTimeout"} {
		kit.Is(t, err, stream.ErrInvalidConfig)
		if !strings.Contains(err.Error(), name) {
			t.Fatalf("%q does not name %s", err, name)
		}
	}
	_, err = stream.OpenMemory(&stream.Options{ReadOnly: true, AutoCreate: &stream.TopicConfig{}})
	kit.Is(t, err, stream.ErrInvalidConfig)
}

func TestMemoryEnginesAreStrangersToEachOther(t *testing.T) {
	a, b := kit.Must(stream.OpenMemory(nil))(t), kit.Must(stream.OpenMemory(nil))(t)
	rig.Create(t, a, "a", 1)
	kit.Eq(t, "topics", len(kit.Must(b.Admin().Topics(t.Context()))(t)), 0)
	kit.Check(t, a.Close())
	kit.Check(t, b.Close())
}

// Closing the engine waits CloseTimeout for producers. Unfinished records fail with ErrClosed and an unknown outcome,
// and Close reports this.
func TestEngineCloseFailsWhatCannotBeFinished(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.CloseTimeout = time.Nanosecond })
		g.Eng = nil
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		syncing, release := make(chan struct{}, 9), make(chan struct{})
		g.Sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".log") && strings.Contains(op.Name, "/a-0/") {
				syncing <- struct{}{}
				<-release
			}
			return nil
		})
		failed := make(chan error, 1)
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, func(_ stream.Receipt, err error) { failed <- err })
		<-syncing
		closed := make(chan error)
		go func() { closed <- eng.Close() }()
		kit.Is(t, <-failed, stream.ErrClosed, stream.ErrOutcomeUnknown)
		close(release)
		kit.Is(t, <-closed, stream.ErrClosed)
		g.Sim.Inject(nil)
		eng = g.Open()
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.TP("a", 0))), 2)
	})
}

// State that a codec reuses between batches also works in another synctest bubble.
func TestCodecsInTwoBubbles(t *testing.T) {
	value := strings.Repeat("again and again ", 100)
	for range 3 {
		for _, codec := range rig.Codecs {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Compression: codec})
				for range 3 {
					kit.Must(p.ProduceAll(t.Context(), []stream.Record{{Topic: "a", Value: []byte(value)}}, nil))(t)
				}
				kit.Eq(t, "values", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{value, value, value})
			})
		}
	}
}

// The engine runs in two bubbles of one process, one after the other.
func TestEngineInTwoBubbles(t *testing.T) {
	for range 2 {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			rig.Create(t, eng, "a", 2)
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
				Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Minute,
			})
			begin := time.Now()
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
			for i := range 100 {
				p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: int64(i + 1)}, func(r stream.Receipt, err error) {
					if err != nil || !r.Timestamp.Equal(begin) {
						t.Errorf("%v, which is not the bubble's clock; error %v", r.Timestamp, err)
					}
				})
			}
			kit.Check(t, p.Flush(t.Context()))
			n := 0
			for n < 100 {
				n += len(rig.Poll(t, c, 7))
			}
			kit.Check(t, c.Commit(t.Context()))
			rig.WantDuration(t, "poll", time.Minute, func() { kit.Eq(t, "records", len(rig.Poll(t, c, 7)), 0) })
		})
	}
}
