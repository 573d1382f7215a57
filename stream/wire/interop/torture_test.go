package interop

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var (
	tortureAll   = flag.Bool("torture", false, "TestTorture tries all services, not only a few; needs -clients, Maven and a JDK")
	tortureTries = flag.Int("torture.tries", 1, "how often TestTorture has to find the mistake of each wrong service")
	tortureRuns  = flag.Int("torture.runs", 1, "how many runs each correct service in Go has to pass; the others pass a tenth")
	tortureBusy  = flag.Int("torture.busy", 0, "the `number` of processes that keep the machine busy during TestTorture")
)

// tortured is a service that TestTorture tries.
type tortured struct {
	name string
	run  serviceFunc // for streamtest.TortureService, or
	// program is a file in testdata, and its argument, for runnel torture.
	program string
	// sink, if set, is where the service writes to, in place of a topic. One in Go then has a ledger, in place of run.
	sink   sinkKind
	ledger *ledger

	exactlyOnce bool
	patience    time.Duration
	without     []streamtest.Fault
	ask         func(*streamtest.Service) // if set, changes the settings of a service in Go
	// finding matches the report on a wrong service, without its line breaks. It is "" for a correct service.
	finding  string
	isInGate bool
}

const (
	loses   = `loses a record record: "invoice \d" in "invoices".*likely cause: `
	repeats = `repeats a record record: "invoice \d" in "invoices".*likely cause: `
)

var manual = kgo.DisableAutoCommit()

// allCrashes are the faults after which a service has lost its memory, or may exit.
var allCrashes = []streamtest.Fault{
	streamtest.FaultCrashBefore, streamtest.FaultCrashAfter, streamtest.FaultStall, streamtest.FaultFinalRefusal,
	streamtest.FaultDeploy, streamtest.FaultEviction, streamtest.FaultRebalance, streamtest.FaultZombie,
}

var torturedServices = []tortured{
	{name: "franz-go/commits-last", run: withFranz(commitsLast, manual), isInGate: true},
	{name: "franz-go/kip848", run: withFranz(commitsLast, manual, kgo.ServerSideBalancer())},
	{name: "franz-go/autocommit", run: withFranz(pollsAfterOutput)},
	{name: "franz-go/transaction", run: franzTransaction(), exactlyOnce: true},
	{name: "franz-go/pool", run: pool(true)},
	{name: "franz-go/buffer", run: buffer(true, 300*time.Millisecond)},
	{name: "franz-go/filters", run: withFranz(filters, manual), patience: 20 * time.Second},
	{name: "franz-go/starts-slowly", run: startsAfter(12*time.Second, withFranz(commitsLast, manual))},
	{name: "franz-go/writes-late", run: buffer(false, 2*time.Second), without: allCrashes},
	{name: "kafka-go/fetch-message", run: kafkaGoService(true, kafkago.RequireAll), isInGate: true},
	{name: "kafka-go/acks0-crashes", run: kafkaGoService(true, kafkago.RequireNone), without: []streamtest.Fault{
		streamtest.FaultStall, streamtest.FaultRetriableRefusal, streamtest.FaultFinalRefusal,
	}},
	{name: "sarama/marks-last", run: saramaService{}.run, isInGate: true},
	{name: "librdkafka/flushes", program: "billing.py flushes"},
	{name: "librdkafka/transaction", program: "billing.py transaction", exactlyOnce: true},
	{name: "kafkajs/awaits", program: "billing.js awaits"},
	{name: "streams/at-least-once", program: "Billing.java at_least_once"},
	{name: "streams/exactly-once", program: "Billing.java exactly_once_v2", exactlyOnce: true},

	{name: "franz-go/commits-first", run: withFranz(commitsFirst, manual), finding: loses + `.*committed offset \d of orders-0`},
	{name: "franz-go/ignores-errors", run: withFranz(ignoresErrors, manual), finding: loses + "The broker refused the Produce request"},
	{name: "franz-go/never-flushes", run: withFranz(neverFlushes), finding: loses + `.*committed offset 6 of orders-0`},
	{name: "franz-go/wrong-pool", run: pool(false), finding: loses + ".*worker", isInGate: true},
	{name: "franz-go/wrong-buffer", run: buffer(false, 2*time.Second), finding: loses + ".*buffer"},
	{name: "franz-go/no-transaction", run: withFranz(commitsLast, manual), exactlyOnce: true, finding: repeats + ".*at-least-once"},
	{
		name: "franz-go/offsets-outside", run: ownTransaction(noOffsets, commitPlainly), exactlyOnce: true,
		finding: repeats + ".*offsets are committed outside",
	},
	{
		name: "franz-go/zombie", run: ownTransaction(sendWithoutMember, noOffsets), exactlyOnce: true,
		finding: repeats + "An instance kept working on a partition that it had lost", isInGate: true,
	},
	{name: "kafka-go/read-message", run: kafkaGoService(false, kafkago.RequireAll), finding: loses + `.*committed offset \d`, isInGate: true},
	{name: "kafka-go/acks0", run: kafkaGoService(true, kafkago.RequireNone), finding: loses + "The producer uses acks=0"},
	{name: "sarama/marks-first", run: saramaService{marksFirst: true}.run, finding: loses + `.*committed offset \d`},
	{name: "sarama/ignores-errors", run: saramaService{ignoresErrors: true}.run, finding: loses + "The broker refused", isInGate: true},
	{name: "librdkafka/defaults", program: "billing.py defaults", finding: loses + ".*committed offset 6", isInGate: true},
	{name: "librdkafka/ignores-errors", program: "billing.py ignores-errors", finding: loses + "The broker refused"},
	{name: "librdkafka/offsets-outside", program: "billing.py offsets-outside", exactlyOnce: true, finding: repeats + ".*outside"},
	{name: "kafkajs/does-not-await", program: "billing.js does-not-await", finding: loses + ".*committed offset"},
	{name: "streams/own-producer", program: "Billing.java own_producer", finding: loses + ".*committed offset"},
	{name: "streams/not-exactly-once", program: "Billing.java at_least_once", exactlyOnce: true, finding: repeats + ".*at-least-once"},
}

// Torture finds the mistake of each wrong service and names its cause, and raises no alarm for a correct one.
func TestTorture(t *testing.T) {
	keepBusy(t, *tortureBusy)
	programs := &programs{}
	if *clientsDir != "" {
		programs.build(t)
	}
	// The services mostly wait, so several are tried at once. t.Parallel would limit them to the number of processors.
	var all sync.WaitGroup
	defer all.Wait()
	slots := make(chan struct{}, 4)
	for _, s := range slices.Concat(torturedServices, servicesOnRequest, ledgerServices, restartedServices) {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			t.Run(s.name, func(t *testing.T) { s.prove(t, programs) })
		})
	}
}

var runsPassed = regexp.MustCompile(`has passed (\d+) run`)

func (s tortured) prove(t *testing.T, programs *programs) {
	switch {
	case !s.isInGate && !*tortureAll:
		t.Skip("needs -torture")
	case s.program != "" && *clientsDir == "":
		t.Skip("needs -clients")
	}
	var server sink
	if s.sink != "" {
		server = startSink(t, s.sink)
	}
	try, goal := func(t *testing.T) string { return s.tryFunction(t, server) }, *tortureRuns
	if s.program != "" {
		try, goal = func(t *testing.T) string { return programs.try(t, s, server) }, max(goal/10, 1)
	}
	if s.finding != "" {
		goal = *tortureTries
	}

	began := time.Now()
	done, tries := 0, 0
	for ; done < goal; tries++ {
		report := try(t)
		if tries == 0 {
			t.Log(report)
		}
		passed := runsPassed.FindStringSubmatch(report)
		switch {
		case s.finding == "" && passed != nil:
			done += kit.Must(strconv.Atoi(passed[1]))(t)
		case s.finding != "" && regexp.MustCompile(s.finding).MatchString(strings.Join(strings.Fields(report), " ")):
			done++
		default:
			t.Fatalf("try %d has the wrong result:\n%s", tries+1, report)
		}
	}
	t.Logf("%d runs or findings in %d tries of %.1f s", done, tries, time.Since(began).Seconds()/float64(tries))
}

// reportTrap keeps the report of TortureService.
type reportTrap struct {
	testing.TB
	report string
}

func (r *reportTrap) Logf(format string, args ...any) { r.report = fmt.Sprintf(format, args...) }

func (r *reportTrap) Fatalf(format string, args ...any) {
	r.Logf(format, args...)
	runtime.Goexit()
}

func (s tortured) tryFunction(t *testing.T, server sink) string {
	trap := &reportTrap{TB: t}
	var call sync.WaitGroup
	call.Go(func() {
		service := streamtest.Service{
			Run: s.run, Input: map[string][]string{"orders": {"order 1", "order 2", "order 3", "order 4", "order 5", "order 6"}},
			Output: []string{"invoices"}, ExactlyOnce: s.exactlyOnce, Without: s.without, Patience: s.patience,
		}
		if s.ledger != nil {
			s.ledger.on(server, &service)
		}
		if s.ask != nil {
			s.ask(&service)
		}
		streamtest.TortureService(trap, service)
	})
	call.Wait()
	return trap.report
}

// programs runs the services that are not in Go under the command.
type programs struct {
	command   string
	classPath string // of Kafka Streams
}

func (p *programs) build(t *testing.T) {
	p.command = filepath.Join(t.TempDir(), "runnel")
	runCommand(t, "go", "build", "-C", "../../..", "-o", p.command, "./cmd/runnel")
	if *tortureAll {
		p.classPath = buildApplication(t, "streams", "Billing.java")
	}
}

func (p *programs) try(t *testing.T, s tortured, server sink) string {
	file, mode, _ := strings.Cut(s.program, " ")
	service, parallel := python(file), "16"
	switch filepath.Ext(file) {
	case ".js":
		service, parallel = []string{"node", file}, "8"
	case ".java":
		service, parallel = java("Billing"), "3"
	}
	args := []string{"torture", "--input", "orders=orders.txt", "--group", "billing", "--output", "invoices", "--second-instance"}
	service = append(service, mode)
	if s.sink != "" {
		args = append(args, "--dependency", "sink="+server.addr, "--before", server.before, "--check", server.check)
		service = append(service, string(s.sink), "{sink}")
	}
	args = append(args, "--parallel", parallel, fmt.Sprint("--exactly-once=", s.exactlyOnce), "--")
	cmd := exec.CommandContext(t.Context(), p.command, append(args, service...)...)
	cmd.Dir = filepath.Join("testdata", "torture")
	kit.Must(os.ReadDir(cmd.Dir))(t) // the test cache notices changes only to files that this process has looked at
	nodePath := kit.Must(filepath.Abs(filepath.Join(*clientsDir, "node_modules")))(t)
	cmd.Env = append(cmd.Environ(), "NODE_PATH="+nodePath, "CLASSPATH="+p.classPath)
	report, _ := cmd.CombinedOutput()

	wantStatus := 0
	if s.finding != "" {
		wantStatus = 1
	}
	if status := cmd.ProcessState.ExitCode(); status != wantStatus {
		t.Fatalf("the exit status is %d:\n%s", status, report)
	}
	return string(report)
}

// keepBusy runs processes that only spin, until the test ends.
func keepBusy(t *testing.T, processes int) {
	for range processes {
		ctx, cancel := context.WithCancel(context.Background())
		// The loop also ends if this process is killed.
		cmd := exec.CommandContext(ctx, "sh", "-c", "while kill -0 $PPID; do :; done")
		kit.Check(t, cmd.Start())
		t.Cleanup(func() {
			cancel()
			_ = cmd.Wait() // it has been killed
		})
	}
}
