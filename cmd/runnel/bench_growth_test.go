package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/inspect"
)

// This file measures each call of Admin, Metrics and each command in a directory of a usual size, and in one of ten
// times that. The calls are in bench_growth_calls_test.go.

// dimension is a set of ways in which a directory grows.
type dimension int

const (
	topics       dimension = 1 << iota // other topics, each with a record and a group, each tenth with a queue and a transaction
	partitions                         // of the topic t
	records                            // of t
	transactions                       // in t, of ten records each

	constant   dimension = 0
	wholeTopic           = partitions | records | transactions
	everything           = topics | wholeTopic
)

// usualSizes are those of the benchmark.
var usualSizes = []struct {
	name      string
	dimension dimension
	size      int
}{
	{"topics", topics, 300}, {"partitions", partitions, 100}, {"records", records, 100_000}, {"transactions", transactions, 1000},
}

// world is a directory to measure in. Its topic t has the group g, which has read nothing, and the queue q.
type world struct {
	testing.TB
	ctx      context.Context
	tmp, dir string
	engine   *stream.Engine // nil once the directory is closed
	admin    stream.Admin
	serial   int    // rises with each run; $N in command lines
	broker   string // $BROKER in command lines

	transaction stream.ProducerInfo // see openTransaction
}

func newWorld(t testing.TB, grown dimension, size int) *world {
	w := &world{TB: t, ctx: t.Context(), tmp: t.TempDir()}
	w.dir = filepath.Join(w.tmp, "data")
	w.engine = kit.Must(stream.Open(w.dir, nil))(t)
	t.Cleanup(w.close)
	w.admin = w.engine.Admin()
	sizes := map[dimension]int{partitions: 1, records: 10, transactions: 0, topics: 0}
	sizes[grown] = size
	w.addTopic("t", sizes[partitions], sizes[records], "g")
	w.addTransactions("x", "t", sizes[transactions])
	w.addQueue("q", "t")
	for i := range sizes[topics] {
		name := fmt.Sprint("other", i)
		w.addTopic(name, 1, 1, name)
		if i%10 == 0 {
			w.addQueue(name+"-queue", name)
			w.addTransactions(name, name, 1)
		}
	}
	w.addTopic("scratch", 1, 1, "scratch")
	if runtime.GOOS != "windows" {
		w.check(inspect.Serve(w.engine))
	}
	return w
}

func (w *world) check(err error) {
	w.Helper()
	kit.Check(w, err)
}

func (w *world) close() {
	if w.engine != nil {
		w.check(w.engine.Close())
		w.engine = nil
	}
}

// addTopic creates a topic with a retention, records in each partition, and a group that has read none of them.
func (w *world) addTopic(name string, partitions, each int, group string) {
	w.check(w.admin.CreateTopic(w.ctx, name, stream.TopicConfig{Partitions: partitions, Retention: 7 * 24 * time.Hour}))
	fillPartitions(w, w.engine, name, partitions, each)
	offsets := stream.Offsets{}
	for n := range int32(partitions) {
		offsets[stream.TopicPartition{Topic: name, Partition: n}] = stream.OffsetMetadata{}
	}
	w.check(w.admin.SetOffsets(w.ctx, group, offsets))
}

func (w *world) addTransactions(id, topic string, n int) {
	p := kit.Must(w.engine.NewProducer(w.ctx, stream.ProducerConfig{TransactionalID: id}))(w)
	for range n {
		tx := kit.Must(p.Begin(w.ctx))(w)
		kit.Must(tx.ProduceAll(w.ctx, slices.Repeat([]stream.Record{{Topic: topic, Value: []byte("v")}}, 10), nil))(w)
		w.check(tx.Commit(w.ctx))
	}
	w.check(p.Close(w.ctx))
}

// addQueue opens a queue, gives up one record, and closes it.
func (w *world) addQueue(name, topic string) {
	q := kit.Must(w.engine.NewQueue(w.ctx, stream.QueueConfig{Group: name, Topics: []string{topic}}))(w)
	w.check(q.Reject(w.ctx, io.EOF, kit.Must(q.Receive(w.ctx, 1))(w)...))
	w.check(q.Close(w.ctx))
}

// command runs a command line with one line of input. It interrupts serve and web when they have started.
func (w *world) command(line string) {
	ctx, interrupt := context.WithCancel(w.ctx)
	defer interrupt()
	var stdout io.Writer = io.Discard
	if strings.HasPrefix(line, "serve") || strings.HasPrefix(line, "web") {
		stdout = onWrite(interrupt)
	}
	args := strings.Fields(line)
	replacer := strings.NewReplacer("$DIR", w.dir, "$TMP", w.tmp, "$N", fmt.Sprint(w.serial), "$BROKER", w.broker)
	for i := range args {
		args[i] = replacer.Replace(args[i])
	}
	var stderr strings.Builder
	if status := newApp(ctx, strings.NewReader("a value\n"), stdout, &stderr).execute(args); status != 0 {
		w.Fatalf("%s: exit status %d: %s", line, status, &stderr)
	}
}

// onWrite is a writer that only calls a function.
type onWrite func()

func (fn onWrite) Write(b []byte) (int, error) {
	fn()
	return len(b), nil
}

// cost is that of one call, with the background work that the process does meanwhile.
type cost struct{ cpu, bytes float64 }

func (w *world) measure(t testing.TB, c call) cost {
	w.TB = t
	w.serial++
	if c.prepare != nil {
		c.prepare(w)
	}
	return costOf(func() { c.run(w) })
}

func costOf(run func()) cost {
	var cpu time.Duration
	bytes := kit.Allocated(func() {
		before := cpuTime()
		run()
		cpu = cpuTime() - before
	})
	return cost{float64(cpu), float64(bytes)}
}

// comparison holds the costs of a call in the usual world and in the large one.
type comparison struct{ usual, large []cost }

func (c *comparison) add(t testing.TB, usual, large *world, measured call) {
	c.usual = append(c.usual, usual.measure(t, measured))
	c.large = append(c.large, large.measure(t, measured))
}

// least returns the lowest figures, which the store's compactions and other programs have disturbed least.
func least(costs []cost) cost {
	lowest := costs[0]
	for _, c := range costs {
		lowest = cost{min(lowest.cpu, c.cpu), min(lowest.bytes, c.bytes)}
	}
	return lowest
}

// runner is *testing.T or *testing.B.
type runner[T any] interface {
	testing.TB
	Run(name string, fn func(T)) bool
}

// forEachCall runs fn for each dimension, mode and call. The usual sizes are divided by shrink. mayGrow says whether the
// call's answer or subject grows in that dimension.
func forEachCall[T runner[T]](t T, shrink int, fn func(t T, usual, large *world, c call, mayGrow bool)) {
	for _, d := range usualSizes {
		t.Run(d.name, func(t T) {
			usual, large := newWorld(t, d.dimension, d.size/shrink), newWorld(t, d.dimension, 10*d.size/shrink)
			owner := t
			run := func(m mode, calls []call, always dimension) {
				for _, c := range calls {
					if c.only == "" || c.only == m {
						t.Run(string(m)+"/"+c.name, func(t T) { fn(t, usual, large, c, (c.grows|always)&d.dimension != 0) })
					}
				}
				usual.TB, large.TB = owner, owner
			}
			usual.startBroker()
			large.startBroker()
			run("api", apiCalls, constant)
			if runtime.GOOS != "windows" {
				run(socket, commandCalls, constant)
			}
			usual.close()
			large.close()
			run(closed, commandCalls, topics|partitions|transactions) // opening reads the metadata, which all these add to
		})
	}
}

// BenchmarkGrowth reports each call's cost at the usual size, and the factor by which ten times the size raises it.
// may-grow is 1 where a factor of up to ten is right.
func BenchmarkGrowth(b *testing.B) {
	forEachCall(b, 1, func(b *testing.B, usual, large *world, c call, mayGrow bool) {
		var costs comparison
		for b.Loop() {
			costs.add(b, usual, large, c)
		}
		costs.report(b, mayGrow)
	})
}

func (c *comparison) report(b *testing.B, mayGrow bool) {
	small, big := least(c.usual), least(c.large)
	b.ReportMetric(0, "ns/op") // it would be the sum of both sizes and their preparation
	b.ReportMetric(small.cpu/1000, "cpu-µs")
	b.ReportMetric(big.cpu/max(small.cpu, 1000), "x-cpu")
	b.ReportMetric(small.bytes, "B")
	b.ReportMetric(max(big.bytes, 1)/max(small.bytes, 1), "x-B")
	b.ReportMetric(map[bool]float64{true: 1}[mayGrow], "may-grow")
}

// At ten times the size, no call allocates more than its answer explains.
func TestGrowth(t *testing.T) {
	kit.LongOnly(t, "builds eight directories")
	forEachCall(t, 5, func(t *testing.T, usual, large *world, c call, mayGrow bool) {
		var costs comparison
		for range 3 {
			costs.add(t, usual, large, c)
		}
		costs.check(t, c.name, mayGrow)
	})
}

func (c *comparison) check(t *testing.T, name string, mayGrow bool) {
	const slack = 8 << 10 // a change of a topic wakes the cleaner, whose 5 KiB may count for the call at any size
	factor := 2.0
	if mayGrow {
		factor = 20
	}
	if small, big := least(c.usual), least(c.large); big.bytes > factor*small.bytes+slack {
		t.Errorf("%s: %.0f bytes, and %.0f at ten times the size", name, small.bytes, big.bytes)
	}
}

// The benchmark has every method of Admin, Metrics and every command.
func TestGrowthCoversEverything(t *testing.T) {
	missing := map[string]bool{"Metrics": true}
	for method := range reflect.TypeFor[stream.Admin]().Methods() {
		missing[method.Name] = true
	}
	var addLeaves func(c *cobra.Command)
	addLeaves = func(c *cobra.Command) {
		if !c.HasSubCommands() {
			missing[strings.ReplaceAll(strings.TrimPrefix(c.CommandPath(), "runnel "), " ", "_")] = true
		}
		for _, sub := range c.Commands() {
			addLeaves(sub)
		}
	}
	addLeaves(newApp(t.Context(), nil, io.Discard, io.Discard).rootCommand())
	readsNoDirectory := []string{
		"version", "monitor", "torture", "perf_run", "remote_list", "remote_points", "remote_rewind", "remote_verify",
	}
	for _, name := range readsNoDirectory {
		delete(missing, name)
	}
	delete(missing, "remote_status") // it needs a remote copy; produce makes the same call
	for _, c := range slices.Concat(apiCalls, commandCalls) {
		subject, _, _ := strings.Cut(c.name, ",")
		delete(missing, subject)
	}
	if len(missing) > 0 {
		t.Errorf("add these to bench_growth_calls_test.go: %v", slices.Sorted(maps.Keys(missing)))
	}
}
