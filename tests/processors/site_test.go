//go:build linux

package processors

import (
	"bufio"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/realkafka"
	"github.com/runnelmq/runnel/tests/repo"
)

// site is the instances of the meter.
type site struct {
	*testing.T
	random  *rand.Rand
	dir     string
	program string
	log     *log.Logger
	kafka   *realkafka.Cluster // nil: the only instance has the engine
	shards  int

	instances []atomic.Pointer[instance] // each place has a directory
	launched  int
	owner     atomic.Pointer[instance] // the last that has said so, of any shard
	warnings  atomic.Int64             // the runs of jobs
}

// instance is a process of the meter.
type instance struct {
	site    *site
	name    string
	place   int
	cmd     *exec.Cmd
	readers sync.WaitGroup

	url       atomic.Pointer[string] // nil until it listens
	hasExited atomic.Bool
}

func newSite(t *testing.T, kafka *realkafka.Cluster, instances, shards int) *site {
	file := kit.Must(os.CreateTemp("", "runnel-meter-*.log"))(t)
	t.Cleanup(func() {
		kit.Check(t, file.Close())
		if t.Failed() || *keepsLog {
			t.Logf("the output of the processes is %s", file.Name())
		} else {
			kit.Check(t, os.Remove(file.Name()))
		}
	})
	s := &site{
		T: t, random: kit.Rand(t), dir: t.TempDir(), log: log.New(file, "", log.Lmicroseconds), kafka: kafka, shards: shards,
		instances: make([]atomic.Pointer[instance], instances),
	}
	s.program = filepath.Join(s.dir, "meter")
	if out, err := exec.Command("go", "build", "-C", repo.Root, "-o", s.program, "./examples/meter").CombinedOutput(); err != nil {
		t.Fatalf("build the meter: %v\n%s", err, out)
	}
	for place := range instances {
		in := s.start(place)
		kit.Await(s, hangTime, "the start of "+in.name, func() bool {
			in.requireAlive()
			return in.url.Load() != nil
		})
	}
	return s
}

func (s *site) dirOf(place int) string { return filepath.Join(s.dir, strconv.Itoa(place)) }

// start does not wait until the instance listens.
func (s *site) start(place int) *instance {
	s.launched++
	in := &instance{site: s, name: "i" + strconv.Itoa(s.launched), place: place}
	in.cmd = exec.Command(s.program, "-dir", s.dirOf(place), "-listen", "127.0.0.1:0", "-shards", strconv.Itoa(s.shards))
	if s.kafka != nil {
		in.cmd.Args = append(in.cmd.Args, "-kafka", strings.Join(s.kafka.Addrs, ","))
	}
	in.cmd.Env = append(os.Environ(), "TMPDIR="+s.dir) // a kill leaves the cache of its queue there
	in.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stdout := kit.Must(in.cmd.StdoutPipe())(s)
	stderr := kit.Must(in.cmd.StderrPipe())(s)
	kit.Check(s, in.cmd.Start())
	in.readers.Go(func() { in.read(stdout) })
	in.readers.Go(func() { in.read(stderr) })
	s.Cleanup(func() {
		// After a failure, the stacks may show why. Both signals fail for a process that has ended.
		_ = in.cmd.Process.Signal(syscall.SIGCONT)
		_ = in.cmd.Process.Signal(syscall.SIGQUIT)
		_ = in.wait()
	})
	s.instances[place].Store(in)
	return in
}

func (in *instance) read(output io.Reader) {
	defer in.hasExited.Store(true)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		line := lines.Text()
		in.site.log.Printf("%s: %s", in.name, line)
		if url, ok := strings.CutPrefix(line, "listening on "); ok {
			in.url.Store(&url)
		}
		if strings.HasSuffix(line, " is over the hour's quota") {
			in.site.warnings.Add(1)
		}
		if strings.Contains(line, "this instance is the processor's owner") {
			in.site.owner.Store(in)
		}
	}
}

func (in *instance) wait() error {
	in.readers.Wait()
	return in.cmd.Wait()
}

func (in *instance) requireAlive() {
	if in.hasExited.Load() {
		in.site.Fatalf("%s has ended by itself: %v", in.name, in.wait())
	}
}

func (in *instance) signal(s syscall.Signal) {
	in.requireAlive()
	in.site.log.Printf("%s gets the signal %q", in.name, s)
	kit.Check(in.site, in.cmd.Process.Signal(s))
}

func (in *instance) kill() {
	in.signal(syscall.SIGKILL)
	_ = in.wait() // it reports the signal
}

func (in *instance) stop() {
	in.signal(syscall.SIGTERM)
	kit.Await(in.site, hangTime, "the end of "+in.name, in.hasExited.Load)
	if err := in.wait(); err != nil {
		in.site.Errorf("%s has not stopped cleanly: %v", in.name, err)
	}
}

// restart starts an instance in the place of one that has ended, one time in three without its cache.
func (s *site) restart(old *instance) *instance {
	if s.random.IntN(3) == 0 {
		s.log.Printf("the cache of %s is deleted", old.name)
		kit.Check(s, os.RemoveAll(filepath.Join(s.dirOf(old.place), "cache")))
	}
	return s.start(old.place)
}
