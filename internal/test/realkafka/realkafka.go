// Package realkafka runs Apache Kafka for tests: brokers from Maven's artifacts, on free loopback ports. It needs Maven
// and Java 25.
package realkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// Options configures a cluster.
type Options struct {
	Version  string   // of Kafka; default: 4.4.0
	Brokers  int      // each is also a controller, and holds a replica of every partition; default: 1
	Settings []string // further lines of server.properties
	Tools    bool     // also fetch Kafka's command-line tools
	// Sources holds Java files by name, such as that of a policy. They are compiled for the brokers, which needs a JDK.
	Sources map[string]string
}

// Cluster is a running cluster. It is not safe for concurrent use.
type Cluster struct {
	Addrs     []string // by node id
	dir       string
	classpath string
	nodes     []*node // nil while killed
}

type node struct {
	cmd    *exec.Cmd
	exited chan struct{}
}

// Start returns once all brokers serve requests. Their data is in a temporary directory. The error matches
// exec.ErrNotFound if Maven or Java is missing.
func Start(ctx context.Context, o Options) (*Cluster, error) {
	for _, program := range []string{"java", "mvn"} {
		if _, err := exec.LookPath(program); err != nil {
			return nil, err
		}
	}
	dir, err := os.MkdirTemp("", "kafka")
	if err != nil {
		return nil, err
	}
	c := &Cluster{dir: dir, nodes: make([]*node, max(o.Brokers, 1))}
	if err := c.start(ctx, o); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, o Options) error {
	if err := c.resolve(ctx, cmp.Or(o.Version, "4.4.0"), o.Tools); err != nil {
		return err
	}
	if err := c.compile(ctx, o.Sources); err != nil {
		return err
	}
	n := len(c.nodes)
	addrs, release, err := reserve(2 * n)
	defer release()
	if err != nil {
		return err
	}
	c.Addrs = addrs[:n:n]
	var voters []string
	for id, addr := range addrs[n:] {
		voters = append(voters, fmt.Sprintf("%d@%s", id, addr))
	}
	for id := range n {
		text := fmt.Sprintf(properties, id, addrs[id], addrs[n+id], strings.Join(voters, ","), n, n/2+1) +
			strings.Join(o.Settings, "\n")
		if err := os.WriteFile(c.file(id, "properties"), []byte(text), 0o600); err != nil {
			return err
		}
		format := c.java(ctx, "kafka.tools.StorageTool", "format", "-t", "cnVubmVsLXRlc3Qta2Fmaw", "-c",
			c.file(id, "properties"))
		if out, err := format.CombinedOutput(); err != nil {
			return fmt.Errorf("format the storage: %w\n%s", err, out)
		}
	}
	release()
	return c.Revive(ctx)
}

// properties shortens the waits that only slow tests down.
const properties = `process.roles=broker,controller
node.id=%[1]d
log.dirs=%[1]d.data
listeners=PLAINTEXT://%[2]s,CONTROLLER://%[3]s
advertised.listeners=PLAINTEXT://%[2]s
controller.listener.names=CONTROLLER
controller.quorum.voters=%[4]s
default.replication.factor=%[5]d
offsets.topic.replication.factor=%[5]d
transaction.state.log.replication.factor=%[5]d
min.insync.replicas=%[6]d
transaction.state.log.min.isr=%[6]d
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
share.coordinator.state.topic.num.partitions=3
share.coordinator.state.topic.replication.factor=%[5]d
share.coordinator.state.topic.min.isr=%[6]d
group.initial.rebalance.delay.ms=0
group.consumer.min.heartbeat.interval.ms=200
group.consumer.heartbeat.interval.ms=200
group.consumer.assignment.interval.ms=0
group.share.assignment.interval.ms=0
log.cleaner.backoff.ms=250
transaction.abort.timed.out.transaction.cleanup.interval.ms=250
log.cleaner.dedupe.buffer.size=8388608
`

const pom = `<project><modelVersion>4.0.0</modelVersion>
<groupId>test</groupId><artifactId>broker</artifactId><version>0</version>
<dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>%s</version></dependency>
<!-- Kafka brings version 1 of this API, which would not find the logger below. -->
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-api</artifactId><version>2.0.20</version></dependency>
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.20</version></dependency>
%s</dependencies></project>
`

const toolsDependency = `<dependency>
<groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>%s</version></dependency>`

// resolve has Maven fetch the jars into its local repository.
func (c *Cluster) resolve(ctx context.Context, version string, tools bool) error {
	more := ""
	if tools {
		more = fmt.Sprintf(toolsDependency, version)
	}
	if err := os.WriteFile(filepath.Join(c.dir, "pom.xml"), fmt.Appendf(nil, pom, version, more), 0o600); err != nil {
		return err
	}
	mvn := exec.CommandContext(ctx, "mvn", "-B", "-q", "-Dmdep.outputFile=classpath",
		"org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath")
	mvn.Dir, mvn.Env = c.dir, append(os.Environ(), "MAVEN_OPTS="+quickStart+" "+os.Getenv("MAVEN_OPTS"))
	if out, err := mvn.CombinedOutput(); err != nil {
		return fmt.Errorf("fetch Kafka %s: %w\n%s", version, err, out)
	}
	path, err := os.ReadFile(filepath.Join(c.dir, "classpath"))
	c.classpath = strings.TrimSpace(string(path))
	return err
}

// compile adds the classes of Java files to the class path.
func (c *Cluster) compile(ctx context.Context, sources map[string]string) error {
	if len(sources) == 0 {
		return nil
	}
	javac := exec.CommandContext(ctx, "javac", "-proc:none", "-cp", c.classpath, "-d", "classes")
	javac.Dir = c.dir
	for name, text := range sources {
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte(text), 0o600); err != nil {
			return err
		}
		javac.Args = append(javac.Args, name)
	}
	if out, err := javac.CombinedOutput(); err != nil {
		return fmt.Errorf("compile: %w\n%s", err, out)
	}
	c.classpath += string(os.PathListSeparator) + filepath.Join(c.dir, "classes")
	return nil
}

// reserve holds n free loopback ports until release is called. They lie below the range that the system hands out, so
// that other tests do not get them while a broker starts or is down.
func reserve(n int) (addrs []string, release func(), err error) {
	var held []net.Listener
	for tries := 0; len(held) < n && (err == nil || tries < 100); tries++ {
		var ln net.Listener
		if ln, err = net.Listen("tcp", fmt.Sprint("127.0.0.1:", 20_000+rand.IntN(12_000))); err == nil {
			held, addrs = append(held, ln), append(addrs, ln.Addr().String())
		}
	}
	return addrs, func() {
		for _, ln := range held {
			_ = ln.Close()
		}
	}, err
}

func (c *Cluster) file(id int, kind string) string {
	return filepath.Join(c.dir, fmt.Sprintf("%d.%s", id, kind))
}

// quickStart holds the flags for a JVM that lives for a minute.
const quickStart = "-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData"

func (c *Cluster) java(ctx context.Context, args ...string) *exec.Cmd {
	flags := append(strings.Fields(quickStart), "-Xmx512m", "-cp", c.classpath)
	cmd := exec.CommandContext(ctx, "java", append(flags, args...)...)
	cmd.Dir = c.dir
	dieWithParent(cmd)
	return cmd
}

// Tool returns a command for a class in org.apache.kafka.tools. It needs Options.Tools.
func (c *Cluster) Tool(ctx context.Context, class string, args ...string) *exec.Cmd {
	return c.java(ctx, append([]string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "org.apache.kafka.tools." + class},
		args...)...)
}

// Revive starts the brokers that are not running, and waits until they serve requests.
func (c *Cluster) Revive(ctx context.Context) error {
	for id, n := range c.nodes {
		if n != nil {
			continue
		}
		out, err := os.Create(c.file(id, "log"))
		if err != nil {
			return err
		}
		n = &node{c.java(context.Background(), "kafka.Kafka", c.file(id, "properties")), make(chan struct{})}
		n.cmd.Stdout, n.cmd.Stderr = out, out
		err = n.cmd.Start()
		_ = out.Close()
		if err != nil {
			return err
		}
		c.nodes[id] = n
		go func() {
			defer close(n.exited)
			_ = n.cmd.Wait()
		}()
	}
	for id := range c.nodes {
		if err := c.awaitStart(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) awaitStart(ctx context.Context, id int) (failure error) {
	for {
		out, err := os.ReadFile(c.file(id, "log"))
		if err != nil || strings.Contains(string(out), "Kafka Server started") {
			return err
		}
		if failure != nil {
			return fmt.Errorf("start broker %d: %w; its log ends with:\n%s", id, failure, out[max(len(out)-4000, 0):])
		}
		select {
		case <-c.nodes[id].exited:
			failure = errors.New("it has exited")
		case <-ctx.Done():
			failure = ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// Kill ends a broker as kill -9 does. Its data stays.
func (c *Cluster) Kill(id int) { c.end(id, os.Kill) }

// Stop shuts a broker down cleanly, as for a routine restart. Its data stays.
func (c *Cluster) Stop(id int) { c.end(id, syscall.SIGTERM) }

func (c *Cluster) end(id int, signal os.Signal) {
	if n := c.nodes[id]; n != nil {
		if n.cmd.Process.Signal(signal) != nil { // Windows can only kill
			_ = n.cmd.Process.Kill()
		}
		<-n.exited
		c.nodes[id] = nil
	}
}

// Close kills the brokers and removes their data.
func (c *Cluster) Close() error {
	for id := range c.nodes {
		c.Kill(id)
	}
	return os.RemoveAll(c.dir)
}
