package crash

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/wire"
	"github.com/runnelmq/runnel/tests/slowdisk"
)

// Each load moves 12 MB, and the disk hangs after the first 3.
const (
	loadRecords, loadRecordBytes = 750, 16_000
	bytesBeforeHang              = 3 << 20
)

// A hostedLoad is some work of an engine, in a child process whose directory is on the slow disk.
type hostedLoad struct {
	*testing.T
	ctx     context.Context
	dir     string
	options stream.Options
	eng     *stream.Engine
}

// coldLoads begin with a backlog in the topic "t" that is not in memory. They return when they have handled all of it.
var coldLoads = map[string]func(l *hostedLoad) error{
	"consumer":  func(l *hostedLoad) error { return l.consume(l.eng, stream.ConsumerConfig{}) },
	"borrow":    func(l *hostedLoad) error { return l.consume(l.eng, stream.ConsumerConfig{Borrow: true}) },
	"server":    (*hostedLoad).consumeFromServer,
	"jobs":      (*hostedLoad).runJobs,
	"processor": (*hostedLoad).process,
	"backup":    func(l *hostedLoad) error { return l.eng.Backup(l.ctx, l.TempDir()+"/backup") },
	"recovery":  func(l *hostedLoad) error { return l.consume(l.eng, stream.ConsumerConfig{}) }, // its indexes have been removed
	"remote":    func(l *hostedLoad) error { return l.eng.WaitRemote(l.ctx) },
	"compaction": func(l *hostedLoad) error {
		_, err := l.eng.Compact(l.ctx, "t")
		return err
	},
}

var writingLoads = map[string]func(l *hostedLoad) error{
	"written": func(l *hostedLoad) error { return l.produce(stream.AcksWritten, 3*loadRecords) },
	"synced":  func(l *hostedLoad) error { return l.produce(stream.AcksSynced, loadRecords) },
}

// While the disk hangs under each load, the host program can collect its garbage, which waits for every goroutine that is in a page
// fault. Health, Metrics and Explain answer too. The load ends when the disk is back.
func TestHostRunsWhileTheDiskHangs(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	var disk *slowdisk.Disk
	if childArgs() == nil {
		var err error
		if disk, err = slowdisk.Mount(fastDir(), 1<<30); err != nil {
			t.Skipf("no slow disk: %v", err)
		}
		defer func() { kit.Check(t, disk.Close()) }()
	}
	for _, loads := range []map[string]func(*hostedLoad) error{coldLoads, writingLoads} {
		for name, load := range loads {
			t.Run(name, func(t *testing.T) {
				if args := childArgs(); args != nil {
					hostLoad(t, args[0], name, load)
					return
				}
				for procs := 1; procs <= 2; procs++ {
					hangUnder(t, disk, childCommand(t, []string{"env", fmt.Sprint("GOMAXPROCS=", procs)}, disk.Dir+"/data"))
				}
			})
		}
	}
}

// The lines by which a child asks for the start and the end of the hang.
const (
	sayHang   = "let the disk hang"
	sayResume = "let the disk resume"
)

// hangUnder runs a child, and has the disk hang as it says.
func hangUnder(t *testing.T, disk *slowdisk.Disk, child *exec.Cmd) {
	in, out := kit.Must(child.StdinPipe())(t), kit.Must(child.StdoutPipe())(t)
	child.Stderr = child.Stdout
	kit.Check(t, child.Start())
	giveUp := time.AfterFunc(hang, disk.Resume) // a process in a page fault cannot be killed
	var said strings.Builder
	for lines := bufio.NewScanner(out); lines.Scan(); {
		fmt.Fprintln(&said, lines.Text())
		switch lines.Text() {
		case sayHang:
			hung := disk.HangAfter(bytesBeforeHang)
			fmt.Fprintln(in)
			go func() {
				select {
				case <-hung:
					fmt.Fprintln(in)
				case <-t.Context().Done():
				}
			}()
		case sayResume:
			disk.Resume()
		}
	}
	isInTime := giveUp.Stop()
	if err := child.Wait(); err != nil || !isInTime {
		t.Fatalf("%v: has run during the hang: %t, error: %v\n%s", child.Args[1], isInTime, err, &said)
	}
}

// hostLoad is the child.
func hostLoad(t *testing.T, dir, name string, load func(*hostedLoad) error) {
	defer os.RemoveAll(dir)
	disk := vfs.NewDisk()
	l := &hostedLoad{T: t, ctx: t.Context(), dir: dir}
	l.options = stream.Options{MinFree: -1, SyncInterval: 10 * time.Millisecond, CleanRate: -1}
	internals.SetFS(&l.options, disk)
	l.prepare(name)

	parent := bufio.NewScanner(os.Stdin)
	fmt.Println(sayHang)
	parent.Scan()
	l.eng = openAt(t, dir, l.options)
	ended := make(chan error, 1)
	go func() { ended <- load(l) }()
	parent.Scan()
	kit.Await(t, hang, "the engine notices the hang", disk.Watch().IsSilent)
	for range 10 {
		runtime.GC()
	}
	l.wantAnswers(name == "synced" && runtime.GOMAXPROCS(0) == 2)
	fmt.Println(sayResume)
	kit.Check(t, <-ended)
	kit.Check(t, l.eng.Close())
}

// prepare creates the topic, and for a cold load its backlog.
func (l *hostedLoad) prepare(name string) {
	l.eng = openAt(l.T, l.dir, l.options)
	var config stream.TopicConfig
	if name == "compaction" {
		config.Cleanup = stream.CleanupCompact
	}
	createTopic(l.T, l.eng, "t", config)
	if coldLoads[name] != nil {
		kit.Check(l, l.produce(stream.AcksWritten, loadRecords))
	}
	kit.Check(l, l.eng.Close())
	for _, file := range kit.Must(filepath.Glob(l.dir + "/topics/*/*"))(l) {
		f := kit.Must(os.Open(file))(l)
		if strings.HasSuffix(file, ".log") {
			kit.Check(l, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		} else if name == "recovery" && strings.HasSuffix(file, "index") {
			kit.Check(l, os.Remove(file))
		}
		kit.Check(l, f.Close())
	}
	if name == "remote" {
		l.options.Remote = &stream.Remote{Store: memstore.New().View()}
	}
}

// wantAnswers calls what needs no disk. With untilStalled it waits for the report of the stall first, which takes 5 s.
func (l *hostedLoad) wantAnswers(untilStalled bool) {
	kit.Await(l, hang, "Health shows the stall", func() bool {
		return kit.Must(l.eng.Admin().Health(l.ctx))(l)[0].State == stream.PartitionStalled || !untilStalled
	})
	if m := l.eng.Metrics(); m.Topics == 0 || (untilStalled && m.DiskStall == 0) {
		l.Errorf("metrics: %+v", m)
	}
	if _, err := l.eng.Admin().Explain(l.ctx, "g"); !errors.Is(err, stream.ErrUnknownGroup) {
		kit.Check(l, err)
	}
}

func (l *hostedLoad) produce(acks stream.Acks, records int) error {
	p, err := l.eng.NewProducer(l.ctx, stream.ProducerConfig{Acks: acks})
	if err != nil {
		return err
	}
	value := []byte(strings.Repeat("v", loadRecordBytes))
	for i := range records {
		p.Produce(l.ctx, &stream.Record{Topic: "t", Key: fmt.Append(nil, i), Value: value}, nil)
	}
	return p.Close(l.ctx)
}

func (l *hostedLoad) consume(client stream.Client, config stream.ConsumerConfig) error {
	config.Group, config.Topics = "g", []string{"t"}
	c, err := client.NewConsumer(l.ctx, config)
	if err != nil {
		return err
	}
	for r, err := range c.Records(l.ctx) {
		if err != nil || bytes.Count(r.Value, []byte("v")) != loadRecordBytes {
			return errors.Join(fmt.Errorf("record %d is wrong", r.Offset), err)
		}
		if r.Offset == loadRecords-1 {
			break
		}
	}
	return c.Close(l.ctx)
}

func (l *hostedLoad) consumeFromServer() error {
	listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(l)
	defer kit.Must(wire.Serve(l.eng, listener, nil))(l).Close()
	client := kit.Must(cluster.Connect(l.ctx, []string{listener.Addr().String()}, nil))(l)
	defer client.Close()
	return l.consume(client, stream.ConsumerConfig{})
}

// untilLast returns a context that ends when note is called with the last offset.
func (l *hostedLoad) untilLast() (_ context.Context, note func(offset int64)) {
	ctx, cancel := context.WithCancel(l.ctx)
	l.Cleanup(cancel)
	return ctx, func(offset int64) {
		if offset == loadRecords-1 {
			cancel()
		}
	}
}

func (l *hostedLoad) runJobs() error {
	q, err := l.eng.NewQueue(l.ctx, stream.QueueConfig{Group: "g", Topics: []string{"t"}, Workers: 32})
	if err != nil {
		return err
	}
	ctx, note := l.untilLast()
	return unlessCancelled(q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		note(d.Offset)
		return nil
	}))
}

func (l *hostedLoad) process() error {
	p, err := state.New(l.eng, state.Config{Name: "g", Dir: l.dir + "/cache"})
	if err != nil {
		return err
	}
	ctx, note := l.untilLast()
	sizes := state.Table[int]{Name: "sizes"}
	input := state.Input[string]{Topic: "t", Codec: stream.StringCodec()}
	input.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[string]) error {
		sizes.Put(tx, r.Key, len(r.Value))
		note(r.Offset)
		return nil
	})
	return unlessCancelled(p.Run(ctx))
}

func unlessCancelled(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}
