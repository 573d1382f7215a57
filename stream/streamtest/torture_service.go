package streamtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/torture"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// Service describes a service on any Kafka client, for TortureService.
type Service struct {
	// Run runs one instance of the service against the bootstrap address addr, until ctx ends. It should then close its clients and
	// return. If it returns earlier or panics, it is started again. It is required.
	//
	// Several runs are made at the same time, so Run must keep nothing in variables outside of itself. Use a State for what has to survive
	// a crash.
	Run func(ctx context.Context, addr string) error

	// Input has the values that are in each topic before the service starts. They go to the partitions in turn.
	Input map[string][]string
	// InputRecords follow them, for input that needs keys or headers. A record goes to its Topic and its Partition. If that is 0, it goes
	// to the partition of its key, or without a key to the partitions in turn.
	InputRecords []stream.Record
	// Output lists the topics whose committed records are compared with those of a run without faults. Only keys and values count,
	// without their order, unless Ordered is set. It is required, unless there is a Check.
	Output []string
	// OtherTopics are created too. A client that asks for automatic creation gets any topic.
	OtherTopics []string
	// Partitions is the number of partitions of each topic. Default: 1.
	Partitions int
	// Group is the consumer group that reads the input. Default: the first that does so. A group starts with offset 0 committed, so the
	// service reads all input whatever its auto.offset.reset is. See FirstStart.
	Group string

	// FirstStart also tries a run in which the group has no offsets, and the service crashes just when its input arrives. A service that
	// starts at the newest offset then loses that input. Leave it off if that is intended.
	FirstStart bool
	// BadRecords also tries FaultTombstone, FaultEmptyValue and FaultGarbage, at up to three places in each topic of the input. The bad
	// record has the partition and the headers of the next one, and the key "runnel-bad-record" if that has a key. All other records must
	// still arrive, and the service must neither restart for ever nor read that record again and again for Patience. Leave it off if the
	// service is meant to stop at such a record.
	//
	// The service may write anything for the bad record, and a Check has to allow for that. The bad record also shifts the later offsets,
	// which the output may contain. So the run accepts another record of the same topic in place of a missing one.
	BadRecords bool

	// Ordered also fails a run in which the records of a key first appear in another order than without faults. It compares within each
	// partition of Output, and leaves out records without a key. The test fails if no key has two different records. Leave it off if the
	// records of one key come from several partitions of the input, which have no order.
	Ordered bool
	// ExactlyOnce also fails a run that has a record more often than the run without faults.
	ExactlyOnce bool
	// Ignore lists the parts of records that are not compared, because they differ from run to run: "key", "value", or a field of a JSON
	// value, such as "value.created_at" or "value.user.id". In an array, "value.items.id" is that field of each element.
	Ignore []string
	// Check, if set, replaces the comparison. It returns an error if the committed records of Output, or a State, are wrong. It may be
	// called several times in a run while the service is at rest, and only its last error counts. So it must not fail the test itself.
	Check func(ctx context.Context, output []stream.Record) error

	// Dependencies has a name and a TCP address, such as "db": "127.0.0.1:5432", for each database or HTTP service that Run uses. Run has
	// to connect to DependencyAddr instead. That is a proxy on loopback, which injects FaultCutRequest, FaultCutAnswer, FaultHold and
	// FaultOutage. It knows no protocol. TLS passes through, so set the server's name in the client. Dependencies do not work in a
	// testing/synctest bubble.
	//
	// The proxy counts exchanges. An exchange begins when the service sends on a new connection, or sends again after an answer. It shows
	// that the service is still working, and so delays the end of the run, by at most Patience. It does not if the instance has sent the
	// same bytes before, as with a ping. Pools and pings make the count vary between runs. So if a fault's exchange never comes, the report
	// lists that fault, and the test does not fail. A replay also tries the two exchanges on either side.
	Dependencies map[string]string
	// Before, if set, is called before each run, to remove what the last has left in the dependencies. Its error fails the test.
	Before func(ctx context.Context) error

	// Without lists the kinds of faults that are not tried. See also Fault.At.
	Without []Fault
	// MaxRuns bounds the number of faults that are tried, each in a run of its own. The test's output names the requests that got no fault.
	// Default: 100.
	MaxRuns int
	// Parallel is the number of runs at a time. Set it to 1 if the service needs something for itself, such as a port. Default: 100, or 1
	// with Dependencies or Before. To raise it then, give each run data of its own: Before can make a table, and keep its name in a State.
	Parallel int
	// Quiet is how long a service that has committed all input must write nothing to count as finished. Default: 3 s.
	Quiet time.Duration
	// Patience is how long a service that has not committed all input may do nothing, also at its start. No run takes more than ten times
	// Patience. A run without a fault fails if the service still writes Patience after it has committed all input. Default: one minute, or
	// three times Quiet if that is more.
	Patience time.Duration
	// Grace is how long Run may take to return at FaultDeploy. Default: 5 s.
	//
	// Quiet, Patience and Grace pass more slowly while the machine is busy, as far as this process can tell.
	Grace time.Duration

	// JUnit, if set, is the path of a file that gets the result as JUnit XML, with a test case for each fault. It is replaced, also after
	// a finding or an error, so give each call of TortureService its own.
	JUnit string
}

// Fault is a kind of fault that TortureService tries. It comes at a request that produces, commits offsets or ends a transaction, or at a
// call of State.Do. Others come at an exchange with one of Service.Dependencies, or are in the input.
type Fault string

const (
	// FaultCrashBefore crashes the service before the request has an effect.
	FaultCrashBefore Fault = "crash-before"
	// FaultCrashAfter crashes the service after the request has had its effect, and before the response.
	FaultCrashAfter Fault = "crash-after"
	// FaultDeploy ends the context of Service.Run before the response. The broker, State.Do and the dependencies serve the instance until
	// Run has returned, and it crashes if that takes longer than Service.Grace. Run is then called again. A deploy also comes at each
	// exchange with a dependency. To catch the service in the middle of its first poll's records, further deploys come at its next Fetch,
	// and at three moments in the first 100 ms.
	FaultDeploy Fault = "deploy"
	// FaultLostResponse closes the connection in place of the response. State.Do makes its change, and returns an error.
	FaultLostResponse Fault = "lost-response"
	// FaultStall holds the request for longer than the interval of automatic commits, and then crashes the service.
	FaultStall Fault = "stall"
	// FaultRetriableRefusal answers with an error that clients retry: at a Produce NOT_ENOUGH_REPLICAS, or without acks=all
	// NOT_LEADER_OR_FOLLOWER.
	FaultRetriableRefusal Fault = "retriable-refusal"
	// FaultFinalRefusal answers with an error that clients pass on to the service, such as TOPIC_AUTHORIZATION_FAILED. State.Do
	// returns an error, and makes no change.
	FaultFinalRefusal Fault = "final-refusal"
	// FaultEviction removes the service from its group, as a session timeout does.
	FaultEviction Fault = "eviction"
	// FaultRebalance starts a second instance, which joins the group while the request waits.
	FaultRebalance Fault = "rebalance"
	// FaultZombie holds all requests of the service until a second instance has taken over its partitions and has done its work.
	FaultZombie Fault = "zombie"

	// FaultTombstone puts a record without a value into the input. It needs Service.BadRecords, as the next two do.
	FaultTombstone Fault = "tombstone"
	// FaultEmptyValue puts a record with a value of no bytes there.
	FaultEmptyValue Fault = "empty-value"
	// FaultGarbage puts a record there whose value is neither text nor JSON nor protobuf.
	FaultGarbage Fault = "garbage"

	// FaultCutRequest cuts the connection before the dependency gets the request.
	FaultCutRequest Fault = "cut-request"
	// FaultCutAnswer cuts the connection when the dependency answers, so the service never learns the outcome.
	FaultCutAnswer Fault = "cut-answer"
	// FaultHold holds the request for as long as FaultStall does, and then crashes the service. The dependency never gets it.
	FaultHold Fault = "hold"
	// FaultOutage cuts all connections to the dependency before the request, and resets new ones for as long as FaultStall takes.
	FaultOutage Fault = "outage"
)

// At returns an entry for Service.Without that leaves this fault out only at the named topic, group or dependency.
func (f Fault) At(name string) Fault { return f + Fault(":"+name) }

// serviceFaultVariable names the one fault that TortureService tries.
const serviceFaultVariable = "RUNNEL_SERVICE_FAULT"

// TortureService fails the test if some fault makes a service lose a record. It works with any Kafka client, and needs no change to the
// service.
//
// Two runs without a fault show the service's output and its requests. Each later run has a new broker, and one fault at one of those
// requests. No record of the first runs may then be missing. A failure names the record, the fault, the requests around it, the likely
// cause if they show one, and the command that repeats the run. That command names its fault in an environment variable, so give each call
// of TortureService a test or a subtest of its own. The test also fails if the first two runs differ, or if a fault never fires. A pass
// logs what was tried, and what not.
//
// A crash ends the context of Service.Run. From then on, the broker refuses all requests of that instance, and State.Do fails, so a
// graceful shutdown has no effect. Its members leave their groups at once, and Run is called again with another address. Its open
// transaction stays open, so that the next instance can commit it. The transaction is aborted once that instance has been idle for
// Service.Quiet. Under a second of idling is enough if the instance waits for the transaction's offsets, or commits a transaction of its
// own. At the latest, the transaction is aborted after Service.Patience plus 10 s.
//
// A run without a fault that lasts over 10 s logs what it waits for.
//
// Of the options, WithUser and WithTLS apply. In a testing/synctest bubble there is no port, so the clients have to connect through
// DialService. Waiting then costs nothing, but FaultRebalance and FaultZombie are left out. franz-go and kafka-go work there, and sarama
// does not.
func TortureService(t testing.TB, s Service, opts ...Option) {
	t.Helper()
	junit, err := torture.CreateJUnit(s.JUnit, t.Name())
	if err != nil {
		t.Fatalf("TortureService: %v", err)
	}
	report, err := s.torture(t, opts)
	var replay string
	if err == nil && report.Finding != nil {
		replay = replayCommand(t, serviceFaultVariable+"="+torture.ShellWord(report.Finding.Fault.String()))
	}
	if err := junit.Finish(report, err, replay); err != nil {
		t.Errorf("TortureService: %v", err)
	}
	switch {
	case err != nil:
		t.Fatalf("TortureService: %v", err)
	case report.Finding != nil:
		t.Fatalf("TortureService: %s", strings.Join(report.Lines(replay), "\n"))
	default:
		t.Logf("TortureService: %s", strings.Join(report.Lines(""), "\n"))
	}
}

func (s Service) torture(t testing.TB, opts []Option) (*torture.Report, error) {
	if s.Run == nil {
		return nil, errors.New("it needs Service.Run")
	}
	config := s.config()
	config.Server = *newConfig(opts).wireOptions()
	if text := os.Getenv(serviceFaultVariable); text != "" {
		fault, err := plan.ParseFault(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", serviceFaultVariable, err)
		}
		config.Only = &fault
	}
	if config.IsVirtual {
		ownBubbles.add(t)
	}
	config.Note = func(text string) { t.Logf("TortureService: %s", text) }
	return torture.Run(t.Context(), config)
}

// defaultParallel lets the default number of runs be side by side. They mostly wait.
const defaultParallel = torture.DefaultMaxRuns

func (s Service) config() torture.Config {
	config := torture.Config{
		NewService: func() (torture.Service, error) { return &serviceRun{Service: s}, nil },
		Outputs:    s.Output, OtherTopics: s.OtherTopics, Partitions: s.Partitions, Group: s.Group,
		FirstStart: s.FirstStart, BadRecords: s.BadRecords,
		Ordered: s.Ordered, ExactlyOnce: s.ExactlyOnce, Ignore: s.Ignore, HasCheck: s.Check != nil,
		MaxRuns: s.MaxRuns, Parallel: cmp.Or(s.Parallel, defaultParallel), Quiet: s.Quiet, Patience: s.Patience, Grace: s.Grace,
		IsVirtual: inVirtualTime(), Spell: spellField,
		Dependencies: s.Dependencies, HasBefore: s.Before != nil,
	}
	if len(s.Dependencies) > 0 || s.Before != nil { // the runs share something
		config.Parallel = s.Parallel
	}
	for _, topic := range slices.Sorted(maps.Keys(s.Input)) {
		for _, value := range s.Input[topic] {
			config.Input = append(config.Input, stream.Record{Topic: topic, Partition: -1, Value: []byte(value)})
		}
	}
	for _, r := range s.InputRecords {
		r.Partition = cmp.Or(r.Partition, -1)
		config.Input = append(config.Input, r)
	}
	for _, kind := range s.Without {
		config.Without = append(config.Without, string(kind))
	}
	return config
}

var fieldNames = map[verdict.Setting]string{
	verdict.SettingInput: "Input", verdict.SettingOutput: "Output", verdict.SettingOtherTopics: "OtherTopics",
	verdict.SettingPartitions: "Partitions", verdict.SettingExactlyOnce: "ExactlyOnce", verdict.SettingIgnore: "Ignore",
	verdict.SettingCheck: "Check", verdict.SettingWithout: "Without", verdict.SettingMaxRuns: "MaxRuns",
	verdict.SettingQuiet: "Quiet", verdict.SettingPatience: "Patience", verdict.SettingGrace: "Grace",
	verdict.SettingOrdered: "Ordered", verdict.SettingFirstStart: "FirstStart", verdict.SettingBadRecords: "BadRecords",
	verdict.SettingSecondInstance: "Without",
	verdict.SettingParallel:       "Parallel", verdict.SettingBefore: "Before", verdict.SettingDependency: "Dependencies",
}

// spellField writes a setting as a field of Service. All that have a value in messages are lists.
func spellField(s verdict.Setting, values ...string) string {
	switch {
	case len(values) == 0:
		return "Service." + fieldNames[s]
	case s == verdict.SettingDependencyAddr:
		return fmt.Sprintf("streamtest.DependencyAddr(ctx, %q)", values[0])
	case s == verdict.SettingWithout:
		return "Without: []streamtest.Fault" + strings.TrimPrefix(fmt.Sprintf("%#v", values), "[]string")
	}
	return fmt.Sprintf("%s: %#v", fieldNames[s], values)
}

// serviceRun is a Service in one run. It implements torture.Service.
type serviceRun struct {
	Service
	mu     sync.Mutex
	states map[*stateKey]any // each value is a pointer to the type of its State
}

// serviceKey is the key of the serviceCall in the context of Service.Run, Service.Before and Service.Check.
type serviceKey struct{}

type serviceCall struct {
	run      *serviceRun
	instance *torture.Instance // nil outside of Service.Run
}

func (r *serviceRun) Run(_ context.Context, in *torture.Instance) (err error) {
	defer catchPanic(&err)
	return r.Service.Run(context.WithValue(in.Stopping, serviceKey{}, serviceCall{r, in}), in.Addr)
}

func (r *serviceRun) Check(ctx context.Context, output []stream.Record) error {
	return r.call(ctx, func(ctx context.Context) error { return r.Service.Check(ctx, output) })
}

func (r *serviceRun) Before(ctx context.Context) error {
	if r.Service.Before == nil {
		return nil
	}
	return r.call(ctx, r.Service.Before)
}

// call calls Service.Before or Service.Check in a goroutine of its own, since fn may end that by t.Fatal.
func (r *serviceRun) call(ctx context.Context, fn func(context.Context) error) error {
	failure := make(chan error, 1)
	go func() {
		err := fmt.Errorf("its goroutine has ended, as after t.Fatal; it should return an error instead")
		defer func() { failure <- err }()
		defer catchPanic(&err)
		err = fn(context.WithValue(ctx, serviceKey{}, serviceCall{run: r}))
	}()
	select {
	case err := <-failure:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *serviceRun) Log() string  { return "" }
func (r *serviceRun) Close() error { return nil }

func catchPanic(err *error) {
	if v := recover(); v != nil {
		*err = fmt.Errorf("panic: %v\n%s", v, debug.Stack())
	}
}

var errNoServiceCall = fmt.Errorf("%w: the context does not come from Service.Run, Service.Before or Service.Check",
	stream.ErrInvalidConfig)

// DialService returns a function that connects to the broker in memory. ctx is the context of Service.Run, or one derived from it.
// In real time a client can also use the address alone.
func DialService(ctx context.Context) wire.DialFunc {
	if call, _ := ctx.Value(serviceKey{}).(serviceCall); call.instance != nil {
		return call.instance.Dial
	}
	return func(context.Context, string, string) (net.Conn, error) { return nil, errNoServiceCall }
}
