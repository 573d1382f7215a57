// Package brokers compares Runnel in the program, runnel serve and Apache Kafka on one machine. All figures come from runnel perf run.
package brokers

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// A workload has the shape of one of the OpenMessaging Benchmark's, whose records have 1 KiB.
type workload struct {
	title      string
	flags      string
	hasBacklog bool
}

var workloads = []workload{
	{title: "1 partition"},
	{title: "16 partitions", flags: "--partitions 16"},
	{title: "100 partitions", flags: "--partitions 100"},
	{title: "100 topics, 3 groups each", flags: "--topics 100 --groups 3"},
	{title: "a backlog in 16 partitions", flags: "--partitions 16", hasBacklog: true},
}

// The durabilities.
const (
	written = "written"
	synced  = "synced"
)

// Options says what to measure, and how long.
type Options struct {
	Runnel   string // the path of the command
	Dir      string // an empty directory, on the disk that Kafka uses
	Kafka    string // the address of a broker on this machine
	KafkaPID int    // its process; with 0, it gets no CPU time and memory
	// These are the values of the flags of perf run.
	Duration, Rounds, Backlog string
}

// Results holds all figures of a run.
type Results struct {
	Machine host.Environment
	Rows    []Row
}

// A Row is one workload at one durability.
type Row struct {
	Workload, Durability string
	// Rate is the number of records a second at which the latency, the CPU time and the memory were measured.
	Rate                   float64
	Embedded, Serve, Kafka Figures
}

// Figures are those of one system in a row.
type Figures struct {
	// Highest has the highest lasting rate of each round, or that at which the readers have worked off a backlog, in records a second.
	Highest []float64
	P99     time.Duration // of the delivery, or behind a backlog of the acknowledgement
	CPU     time.Duration // for each record
	Memory  int64         // the most resident bytes, without mapped files
}

// A system is a target of perf run.
type system struct {
	flags      []string
	isEmbedded bool
	pid        int // of the broker
}

// Measure runs all workloads at both durabilities.
func Measure(ctx context.Context, o Options) (Results, error) {
	results := Results{Machine: host.Describe(o.Dir)}
	for _, durability := range []string{written, synced} {
		rows, err := o.measureAt(ctx, durability)
		if err != nil {
			return results, err
		}
		results.Rows = append(results.Rows, rows...)
	}
	return results, nil
}

func (o Options) measureAt(ctx context.Context, durability string) (rows []Row, err error) {
	address, server, err := o.serve(ctx, durability)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, server.Process.Signal(os.Interrupt), server.Wait()) }()
	systems := []system{
		{flags: []string{filepath.Join(o.Dir, "embedded")}, isEmbedded: true},
		{flags: []string{"--servers", address}, pid: server.Process.Pid},
		{flags: []string{"--servers", o.Kafka}, pid: o.KafkaPID},
	}
	if durability == written {
		systems[0].flags = append(systems[0].flags, "--acks", "1")
	} else {
		systems[2].flags = append(systems[2].flags, "--kafka-config", "flush.messages=1")
	}
	if _, err := o.perfRun(ctx, systems[2], workloads[1]); err != nil { // the JVM compiles its code meanwhile
		return nil, err
	}

	for _, w := range workloads {
		row := Row{Workload: w.title, Durability: durability}
		if w.hasBacklog {
			row.Rate = rows[1].Rate // that of the same partitions without a backlog
		}
		if err := o.measureRow(ctx, &row, w, systems); err != nil {
			return nil, fmt.Errorf("%s, %s: %w", w.title, durability, err)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// measureRow finds each system's highest rate, and then runs all at half of the lowest. A backlog gives all figures in one run.
func (o Options) measureRow(ctx context.Context, row *Row, w workload, systems []system) error {
	figures := []*Figures{&row.Embedded, &row.Serve, &row.Kafka}
	if !w.hasBacklog {
		var medians []float64
		for i, s := range systems {
			flatOut, err := o.perfRun(ctx, s, w)
			if err != nil {
				return err
			}
			figures[i].Highest = flatOut.Highest
			medians = append(medians, median(flatOut.Highest))
		}
		row.Rate = slices.Min(medians) / 2
	}
	for i, s := range systems {
		paced, err := o.perfRun(ctx, s, w, "--rate", strconv.Itoa(max(int(row.Rate), 1)))
		if err != nil {
			return err
		}
		if !w.hasBacklog {
			paced.Highest = figures[i].Highest
		}
		*figures[i] = paced
	}
	return nil
}

// serve starts runnel serve, and returns its address.
func (o Options) serve(ctx context.Context, durability string) (address string, server *exec.Cmd, _ error) {
	server = exec.CommandContext(ctx, o.Runnel, "serve", filepath.Join(o.Dir, durability),
		"--listen", "127.0.0.1:0", "--max-connections", "4096")
	if durability == written {
		server.Args = append(server.Args, "--ack-before-sync")
	}
	server.Stderr = os.Stderr
	out, err := server.StdoutPipe()
	if err == nil {
		err = server.Start()
	}
	if err != nil {
		return "", nil, err
	}
	line, _ := bufio.NewReader(out).ReadString('\n') // a server that fails prints its reason, and no such line
	address, ok := strings.CutPrefix(strings.TrimSpace(line), "listening on ")
	if !ok {
		return "", nil, errors.Join(fmt.Errorf("runnel serve has printed %q", line), server.Process.Kill(), server.Wait())
	}
	return address, server, nil
}

// perfRun runs a workload on a system, and watches the process that holds the logs.
func (o Options) perfRun(ctx context.Context, s system, w workload, more ...string) (Figures, error) {
	args := slices.Concat([]string{"perf", "run", "--json", "--record-size", "1024", "--max-disk", "8GiB"},
		[]string{"--duration", o.Duration, "--rounds", o.Rounds}, s.flags, strings.Fields(w.flags), more)
	if w.hasBacklog {
		args = append(args, "--backlog", o.Backlog)
	}
	fmt.Fprintln(os.Stderr, "brokers: runnel", strings.Join(args, " "))
	cmd := exec.CommandContext(ctx, o.Runnel, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // it removes its topics then
	var out, notes strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &notes
	// Kafka leaves gigabytes unsynced, and the next system's syncs would wait for them.
	if err := host.SyncFileSystem(o.Dir); err != nil {
		return Figures{}, err
	}
	cpuBefore := host.CPU(s.pid)
	if err := cmd.Start(); err != nil {
		return Figures{}, err
	}
	if s.isEmbedded {
		s.pid = cmd.Process.Pid
	}
	memory, err := peakMemory(s.pid, cmd.Wait)
	if err != nil {
		return Figures{}, fmt.Errorf("%s: %w: %s", cmd, err, &notes)
	}
	cpu := host.CPU(s.pid) - cpuBefore
	if s.isEmbedded {
		cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	figures, err := readReport(out.String(), cpu, w.hasBacklog)
	figures.Memory = memory
	return figures, err
}

// peakMemory returns the most memory that a process has had until wait has returned.
func peakMemory(pid int, wait func() error) (peak int64, _ error) {
	ended := make(chan error)
	go func() { ended <- wait() }()
	for {
		peak = max(peak, host.Memory(pid))
		select {
		case err := <-ended:
			return peak, err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// readReport takes the figures from what perf run has printed. cpu is the time of the whole run, with its warm-ups.
func readReport(text string, cpu time.Duration, hasBacklog bool) (Figures, error) {
	type latency struct{ P99 time.Duration }
	var report struct {
		Rows []struct {
			Figures  []float64
			Ack      latency `json:"ack_ns"`
			Delivery latency `json:"delivery_ns"`
			Rounds   []struct {
				Records int64 `json:"checked_records"`
			}
		}
	}
	if err := json.Unmarshal([]byte(text), &report); err != nil {
		return Figures{}, fmt.Errorf("the report of perf run: %w", err)
	}
	if len(report.Rows) != 1 || len(report.Rows[0].Figures) == 0 {
		return Figures{}, errors.New("the report of perf run has not exactly one row with figures")
	}
	row := report.Rows[0]
	figures := Figures{Highest: row.Figures, P99: row.Delivery.P99}
	if hasBacklog {
		figures.P99 = row.Ack.P99
	}
	var records int64
	for _, round := range row.Rounds {
		records += round.Records
	}
	figures.CPU = cpu / time.Duration(max(records, 1))
	return figures, nil
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
