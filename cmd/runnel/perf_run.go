package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/tool/perf"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

const perfRunHelp = `Run a workload, and say what rate it can have

It measures each directory and each --servers in turn. In a directory, each round has a new engine below it. On a server or on Kafka,
it has new topics and groups, whose names begin with runnel-perf-. They are removed after the round, also after Ctrl-C.
Without flags, one producer sends synced records of 100 bytes in bulk, as fast as one consumer reads them.

--workload takes a file of the OpenMessaging Benchmark, and flags override it. The key of each setting is in brackets below.
--sweep runs each value of one setting, and says where the rate stops rising.
--goal searches the highest rate that lasts with that latency. With --rate, it checks that rate.

Latency counts from when a record was due. Each record is checked for loss, repeats and order.
The exit status is 1 if that check fails, if no row meets the goal, or if a figure is worse than that of --compare.`

// perfRun is one run of perf run.
type perfRun struct {
	a       *app
	options perf.Options
	// overrides apply the flags of the settings, in their order.
	overrides []func(workload.Workload) (workload.Workload, error)
	servers   []string // each is a target, with its seeds
	// kafkaConfig and replicas are for the topics on Kafka. A Runnel server would refuse most of them.
	kafkaConfig map[string]string
	replicas    int

	file, page, save, baseline string
	isDryRun                   bool
}

func perfRunCommand(a *app) *cobra.Command {
	r := &perfRun{a: a, kafkaConfig: map[string]string{}}
	c := &cobra.Command{
		Use: "run [DIR...] [--servers HOST:PORT]...", Short: "Run a workload, and say what rate it can have", Long: perfRunHelp,
		Example: `  runnel perf run ./scratch
  runnel perf run ./scratch --keys even --producers 4 --sweep partitions=1,4,16,64,256 --report sweep.html
  runnel perf run ./scratch --rate 2000 --job-time 20ms --goal p99=100ms --sweep workers=32,64,128
  runnel perf run ./scratch --rate 100 --job-time 50ms --workers 16 --keys skewed --per-key 1 --fail-share 0.01
  runnel perf run ./scratch --servers kafka1:9092 --workload 1-topic-16-partitions-1kb.yaml --duration 15s --acks 1`,
		ValidArgsFunction: completeDir,
		RunE:              r.run,
	}
	c.Flags().SortFlags = false
	nameFlag(c, &r.file, "workload", "a YAML `file` with the settings")
	r.addSettings(c)
	nameFlag(c, &r.options.Sweep, "sweep", "run each value of a setting, as in `partitions=1,4,16`")
	c.Flags().IntVar(&r.options.Rounds, "rounds", 0, "`number` of rounds of each row (default 3, or 1 for a single row of over 10s)")
	c.Flags().Func("max-disk", "end a round once it may have stored this `size` (default 4GiB on servers, and otherwise half of the "+
		"free space, up to 16GiB)", r.setMaxDisk)
	nameFlag(c, &r.page, "report", "write the result with charts to this HTML `file`")
	nameFlag(c, &r.save, "save", "write the result to this JSON `file`")
	nameFlag(c, &r.baseline, "compare", "compare with the result that is saved in this `file`")
	r.options.Tolerance = 0.1
	c.Flags().Func("tolerance", "the `share` by which a figure may always differ from the saved one (default 10%)", r.setTolerance)
	c.Flags().BoolVar(&r.isDryRun, "dry-run", false, "only check the workload, and say what the run would take")
	r.addServers(c)
	return c
}

func (r *perfRun) addSettings(c *cobra.Command) {
	for _, s := range workload.Settings {
		usage := s.Usage
		if text := s.Get(workload.Default()); !strings.Contains(usage, "(default") && !strings.Contains(" 0 0s none false ", " "+text) {
			usage += " (default " + text + ")"
		}
		c.Flags().Func(s.Flag, fmt.Sprintf("%s [%s]", usage, s.Key), func(text string) error {
			r.overrides = append(r.overrides, func(w workload.Workload) (workload.Workload, error) { return w.With(s, text) })
			_, err := workload.Default().With(s, text)
			return err
		})
	}
	c.MarkFlagsMutuallyExclusive("record-size", "payload-file")
}

func (r *perfRun) addServers(c *cobra.Command) {
	f := &r.a.servers
	f.seedsFlag = "--servers"
	c.Flags().StringArrayVar(&r.servers, "servers", nil, "a Runnel server or Kafka `brokers`, as host:port,host:port; repeat it for more targets")
	own := &cobra.Command{}
	own.Flags().IntVar(&r.replicas, "replication-factor", 0, "`number` of replicas on Kafka (default: the cluster's, but at least 3 on 3 brokers)")
	own.Flags().Func("kafka-config", "a `name=value` for the topics on Kafka, such as flush.messages=1", func(s string) error {
		name, value, _ := strings.Cut(s, "=")
		r.kafkaConfig[name] = value
		if name == "" || value == "" {
			return errors.New("want name=value")
		}
		return nil
	})
	durationFlag(own, &f.options.RequestTimeout, "request-timeout", "wait this `duration` for a server (default 30s)")
	f.addLogin(own)
	f.addCompanions(c, own)
}

func (r *perfRun) setMaxDisk(text string) error {
	size, err := notation.ParseSize(text)
	if err != nil || size == 0 || size > 1<<50 {
		return errors.New("want a size such as 500MiB or 20GiB")
	}
	r.options.MaxDisk = size
	return nil
}

func (r *perfRun) setTolerance(text string) error {
	digits, isPercent := strings.CutSuffix(text, "%")
	share, err := strconv.ParseFloat(digits, 64)
	if err != nil || !(share >= 0) || (share >= 1 && !isPercent) {
		return errors.New("want a share such as 0.1 or 10%")
	}
	if isPercent {
		share /= 100
	}
	r.options.Tolerance = share
	return nil
}

func (r *perfRun) run(c *cobra.Command, dirs []string) error {
	plan, err := r.plan(c, dirs)
	if err != nil {
		return err
	}
	plan.Announce()
	if r.isDryRun {
		return r.a.out.result(map[string]string{"workload": plan.Describe()}, "%s", plan.Describe())
	}
	stopNoting := context.AfterFunc(r.a.ctx, func() { r.a.out.Notef("removing what the run has made; a second Ctrl-C leaves that") })
	report, err := plan.Run(r.a.ctx)
	stopNoting()
	if report != nil {
		err = errors.Join(err, r.print(report), r.writeFiles(report))
	}
	switch {
	case errors.Is(err, round.ErrFault):
		return damageError(err.Error())
	case err != nil && r.a.ctx.Err() != nil && strings.Contains(err.Error(), "\n"):
		r.a.out.Notef("%s", flagsForFields.Replace(err.Error())) // an interrupted command prints no error, and this one may name topics that are left
	case err == nil && report.IsFailed:
		return errFinding
	}
	return err
}

// plan checks all that can be checked before the run takes its time.
func (r *perfRun) plan(c *cobra.Command, dirs []string) (_ *perf.Plan, err error) {
	o := r.options
	o.IsRealTime = r.a.clock == nil
	o.IsSaved = r.save != ""
	o.Notef = r.a.out.Notef
	o.Progress = func(what string, records int64) { r.a.out.Progress(ops.Progress{What: what, Done: records}) }
	if o.Targets, err = r.targets(c, dirs); err != nil {
		return nil, err
	}
	if o.Workload, err = r.workload(); err != nil {
		return nil, err
	}
	if r.baseline != "" {
		if o.Baseline, err = perf.ReadReport(r.baseline); err != nil {
			return nil, fmt.Errorf("--compare: %w", err)
		}
	}
	inputs := []string{r.file, o.Workload.PayloadFile}
	if err := errors.Join(checkWritable("--report", r.page, append(inputs, r.baseline)), checkWritable("--save", r.save, inputs)); err != nil {
		return nil, err
	}
	return perf.NewPlan(o)
}

func (r *perfRun) workload() (w workload.Workload, err error) {
	w = workload.Default()
	if r.file != "" {
		var notes []string
		if w, notes, err = workload.Load(r.file); err != nil {
			return w, fmt.Errorf("--workload: %w", err)
		}
		for _, note := range notes {
			r.a.out.Notef("%s: %s", r.file, note)
		}
	}
	for _, override := range r.overrides {
		if w, err = override(w); err != nil {
			return w, err
		}
	}
	return w, nil
}

var looksLikeAnAddress = regexp.MustCompile(`^[^/\\]+:\d+$`)

func (r *perfRun) targets(c *cobra.Command, dirs []string) (targets []perf.Target, _ error) {
	for _, dir := range dirs {
		if isURL(dir) || looksLikeAnAddress.MatchString(dir) {
			return nil, usageError(c, "a server follows --servers, as host:port; a directory of such a name needs ./ before it")
		}
		targets = append(targets, perf.Target{Name: dir})
	}
	if len(r.servers) == 0 {
		if len(dirs) == 0 {
			return nil, usageError(c, "a directory or --servers is missing")
		}
		return targets, r.a.servers.checkUnused(c)
	}
	for _, seeds := range r.servers {
		flags := r.a.servers
		flags.seeds = splitBootstrapServers(seeds)
		flags.options.ClientID = "runnel-perf"
		if err := flags.load(); err != nil {
			return nil, err
		}
		connect := func(ctx context.Context, n perf.Needs) (stream.Client, error) {
			own := flags
			own.options.FullQueues = n.HasQueues
			if n.IsKafka {
				own.options.TopicDefaults = r.kafkaConfig
				own.options.ReplicationFactor = r.replicas
			}
			return own.connect(ctx)
		}
		targets = append(targets, perf.Target{Name: strings.Join(flags.seeds, ","), KafkaFlags: r.kafkaFlags(), Connect: connect})
	}
	return targets, nil
}

func (r *perfRun) kafkaFlags() string {
	var flags []string
	if r.replicas != 0 {
		flags = append(flags, fmt.Sprint("--replication-factor ", r.replicas))
	}
	for _, name := range slices.Sorted(maps.Keys(r.kafkaConfig)) {
		flags = append(flags, fmt.Sprintf("--kafka-config %s=%s", name, r.kafkaConfig[name]))
	}
	return strings.Join(flags, " ")
}

// checkWritable returns the error that writing a file would get, and refuses to replace an input. It changes no file.
func checkWritable(flag, name string, inputs []string) error {
	if name == "" {
		return nil
	}
	existing, _ := os.Stat(name) // opening it reports any error
	for _, input := range inputs {
		if info, err := os.Stat(input); err == nil && os.SameFile(info, existing) {
			return fmt.Errorf("%s would overwrite %s, which the run reads", flag, input)
		}
	}
	file, err := os.OpenFile(name, os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		if file, err = os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666); err == nil {
			defer os.Remove(name)
		}
	}
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return file.Close()
}

func (r *perfRun) print(report *perf.Report) error {
	out := r.a.out
	if out.json {
		return out.result(report, "")
	}
	// Standard output keeps its first error, so the last line returns it.
	for _, fact := range report.Facts() {
		_ = out.textf("%-9s %s", fact.Name, fact.Text)
	}
	_ = out.textf("")
	lines := report.Table()
	table := out.table(lines[0]...)
	for _, line := range lines[1:] {
		_ = table.textRow(line)
	}
	err := out.textf("")
	for _, finding := range report.Findings {
		err = out.textf("%s", finding)
	}
	for _, warning := range report.Warnings {
		err = out.textf("warning: %s", warning)
	}
	return err
}

// writeFiles writes the page and the saved result. A run that has ended early replaces no baseline.
func (r *perfRun) writeFiles(report *perf.Report) error {
	var errs []error
	if r.page != "" {
		var page bytes.Buffer
		errs = append(errs, report.WritePage(&page), os.WriteFile(r.page, page.Bytes(), 0o666))
	}
	if r.save != "" && report.IsComplete {
		line, err := jsonLine(report)
		if err == nil {
			err = os.WriteFile(r.save, []byte(line), 0o666)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
