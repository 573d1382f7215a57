package interop

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

var (
	applications = flag.Bool("applications", false, "run Flink and Kafka Streams; needs Maven and a JDK")
	engineDir    = flag.String("engine", "", "be the engine of TestApplications, on this `directory`")
)

const (
	engineKills = 5
	inputKeys   = 7
)

var applicationNames = []string{"flink", "streams"}

// Flink's exactly-once sink and Kafka Streams number the records of each key. The engine is killed again and again while
// they have a transaction open. Readers of committed records must get each record once, in order and with its count.
func TestApplications(t *testing.T) {
	if !*applications {
		t.Skip("needs -applications")
	}
	for _, name := range applicationNames {
		t.Run(name, func(t *testing.T) {
			classPath := buildApplication(t, name, "Numbering.java")
			engine := newEngineProcess(t)
			disturbApplication(t, classPath, engine.address(), func() {
				engine.kill()
				engine.start()
			})
		})
	}
}

// disturbApplication runs an application and checks its output. It calls replaceEngine while a transaction is open.
func disturbApplication(t *testing.T, classPath, broker string, replaceEngine func()) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute) // only a hang takes that long
	defer cancel()
	uncommitted := startApplication(t, classPath, broker)
	numbers := newNumbers(t, broker)

	for range engineKills {
		numbers.produce(ctx, 200)
		numbers.await(ctx) // the application has recovered
		for len(uncommitted) > 0 {
			<-uncommitted
		}
		numbers.produce(ctx, 200)
		select {
		case <-uncommitted:
		case <-time.After(5 * time.Second): // it has committed them already
		}
		replaceEngine()
	}
	numbers.produce(ctx, 200)
	numbers.await(ctx)
}

// buildApplication fetches the jars of testdata/name, compiles a program there, and returns the class path.
func buildApplication(t *testing.T, name, program string) string {
	dir, source := t.TempDir(), filepath.Join("testdata", name)
	classPath := dir + string(os.PathListSeparator) + filepath.Join(dir, "*")
	runCommand(t, "mvn", "-B", "-q", "-f", filepath.Join(source, "pom.xml"), "-DoutputDirectory="+dir,
		"org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies")
	runCommand(t, "javac", "-proc:none", "-cp", classPath, "-d", dir, filepath.Join(source, program))
	return classPath
}

func runCommand(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// startApplication runs it until the test ends. The channel gets a value when it says that a transaction is open.
func startApplication(t *testing.T, classPath, broker string) <-chan struct{} {
	command := append(java("Numbering"), broker)
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(cmd.Environ(), "CLASSPATH="+classPath, "JAVA_TOOL_OPTIONS=-Djava.io.tmpdir="+cmd.Dir)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	lines := bufio.NewScanner(kit.Must(cmd.StdoutPipe())(t))
	kit.Check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // it has been killed
		if t.Failed() {
			t.Logf("the application's last output:\n%s", stderr.Bytes()[max(0, stderr.Len()-8000):])
		}
	})

	uncommitted := make(chan struct{}, 1)
	go func() {
		for lines.Scan() {
			select {
			case uncommitted <- struct{}{}:
			default:
			}
		}
	}()
	return uncommitted
}

// engineProcess is this test binary as a server. The test holds the port, so that no other program takes it meanwhile.
type engineProcess struct {
	t        *testing.T
	dir      string
	listener *net.TCPListener
	cmd      *exec.Cmd
}

func newEngineProcess(t *testing.T) *engineProcess {
	listener := kit.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))(t)
	p := &engineProcess{t: t, dir: t.TempDir(), listener: listener}
	p.start()
	t.Cleanup(func() {
		p.kill()
		listener.Close()
	})
	return p
}

func (p *engineProcess) address() string { return p.listener.Addr().String() }

func (p *engineProcess) start() {
	socket := kit.Must(p.listener.File())(p.t)
	defer socket.Close()
	p.cmd = exec.Command(os.Args[0], "-test.run", "^TestEngineProcess$", "-engine", p.dir)
	p.cmd.ExtraFiles = []*os.File{socket}
	p.cmd.Stdout, p.cmd.Stderr = p.t.Output(), p.t.Output()
	kit.Must(p.cmd.StdinPipe())(p.t)
	kit.Check(p.t, p.cmd.Start())
}

func (p *engineProcess) kill() {
	kit.Check(p.t, p.cmd.Process.Kill())
	_ = p.cmd.Wait() // it has been killed
}

// The other side of engineProcess. It serves until it is killed, or its parent ends.
func TestEngineProcess(t *testing.T) {
	if *engineDir == "" {
		t.Skip("started by TestApplications")
	}
	eng := kit.Must(stream.Open(*engineDir, nil))(t)
	defer eng.Close()
	for _, topic := range []string{"in", "out"} {
		kit.Must(eng.Admin().EnsureTopic(t.Context(), topic, stream.TopicConfig{Partitions: 2}))(t)
	}
	listener := kit.Must(net.FileListener(os.NewFile(3, "listener")))(t)
	kit.Must(wire.Serve(eng, listener, nil))(t)
	kit.Must(io.Copy(io.Discard, os.Stdin))(t)
}

// numbers writes the input and checks the output.
type numbers struct {
	t        *testing.T
	client   *kgo.Client
	produced int
	seen     map[string]bool
}

func newNumbers(t *testing.T, broker string) *numbers {
	client := newBalancedClient(t, broker, kgo.ConsumeTopics("out"), kgo.DefaultProduceTopic("in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	t.Cleanup(client.Close)
	return &numbers{t: t, client: client, seen: map[string]bool{}}
}

func (n *numbers) produce(ctx context.Context, count int) {
	var records []*kgo.Record
	for range count {
		key := fmt.Sprint(n.produced % inputKeys)
		records = append(records, kgo.KeyStringRecord(key, fmt.Sprintf("%s:%d", key, n.produced/inputKeys+1)))
		n.produced++
	}
	kit.Check(n.t, n.client.ProduceSync(ctx, records...).FirstErr())
}

// await reads until all records have come out.
func (n *numbers) await(ctx context.Context) {
	for len(n.seen) < n.produced {
		fetches := n.client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			n.t.Fatalf("after %d of %d records: %v", len(n.seen), n.produced, err)
		}
		for _, r := range fetches.Records() {
			fields := strings.Split(string(r.Value), ":")
			if len(fields) != 3 || fields[1] != fields[2] || n.seen[string(r.Value)] {
				n.t.Fatalf("%q at offset %d of partition %d is a duplicate, or has a wrong count", r.Value, r.Offset, r.Partition)
			}
			n.seen[string(r.Value)] = true
		}
	}
}
