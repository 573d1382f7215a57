package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/torture"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(tortureCommand) }

const tortureHelp = `Find the fault with which a Kafka service loses a record

The service can be in any language. It finds the broker in $KAFKA_BOOTSTRAP_SERVERS, or where its arguments have
{broker}. Two runs without a fault show its output and its requests. Each later run has a new broker on loopback,
and one fault at one of those requests. No record of the first runs may then be missing from the --output topics.
Only committed keys and values count, and their order only with --ordered. The first finding ends the command.

Faults, at requests that produce, commit offsets or end a transaction:
  crash-before, crash-after   the service is killed before the request has an effect, or before its response
  deploy                      the service gets SIGTERM before the response, and is killed after --grace-time
  lost-response               the connection closes in place of the response
  stall                       the request waits for longer than an automatic commit, and the service is killed
  retriable-refusal           an error that clients retry, such as NOT_ENOUGH_REPLICAS
  final-refusal               an error that clients pass on, such as TOPIC_AUTHORIZATION_FAILED
  eviction                    the service is removed from its group
  rebalance                   with --second-instance: another instance joins the group
  zombie                      with --second-instance: the service's requests wait until another has done its work

Faults in the input, which are on request because a correct service may be meant to fail them:
  first-start                 with --first-start: the group has no offsets, and a kill comes when the input arrives
  tombstone, empty-value,     with --bad-records: such a record is between the others, which must still arrive. The
  garbage                     service may write anything for it, but must not restart for ever

A service that is killed or exits is started again, with another port. A kill takes its child processes too, but
not a daemon or a container. Except in a first start, its group starts at offset 0, whatever auto.offset.reset says.
The broker accepts PLAIN and OAUTHBEARER with any credentials, and has no TLS.

A deploy signals the process group, and serves the service until its processes have exited and closed their output.
It also comes at each exchange with a dependency, and in the middle of the first poll. Windows has no
SIGTERM, so deploys are left out there. An open transaction of an instance that has ended is aborted once its
successor has come to rest.

Each run has a scratch directory that outlives its crashes: $RUNNEL_TORTURE_DIR, or {dir} in the arguments. Keep all
state of the service there. $RUNNEL_TORTURE_SLOT is 2 in a second instance, and otherwise 1.

--check replaces the comparison with a shell command, which has to exit with 0. It gets the same directory, and on
its standard input the committed records of --output, as 'runnel consume --json' prints them. It may be called
several times in a run, while the service is at rest. Only its last failure counts.

--dependency db=127.0.0.1:5432 puts a proxy on loopback in front of a database or an HTTP service. The service finds
it in {db}, in {db.host} and {db.port}, or in $RUNNEL_DEPENDENCY_DB. For --before and --check, those are the real
address. The proxy knows no protocol, and connects only to that address. TLS passes through. An exchange begins
when the service sends on a new connection, or after an answer. Faults, at each exchange from the first input on:
  cut-request, cut-answer     the connection is cut before the dependency gets the request, or when it answers
  hold                        the request waits as in a stall, and the service is killed; the request never arrives
  outage                      all connections are cut, and new ones are reset for as long as a stall takes

The number of exchanges varies with pools and pings. So a fault that is not reached is only listed, and
--only cut-answer:db:3 also tries the two exchanges on either side. Exchanges put off the end of a run by at most
--patience. --before is a shell command that removes what the last run has left. Raise --parallel only if each run
has data of its own, such as a schema that is named after its scratch directory.

Input files have the formats of 'runnel produce --help', and take the same flags. Only --format json reads JSON.
A file may have up to 64 MiB of records.

Exit status: 0 if the service has passed, 1 for a finding, and 2 otherwise, also if a fault has never fired, and
after Ctrl-C.`

// tortureFlags are the flags of torture that are not fields of its configuration.
type tortureFlags struct {
	inputs                        []string // each is topic=file
	format                        inputFormat
	secondInstance, isVerbose     bool
	check, before, junit          string
	dependencies                  []string // each is name=host:port
	partitions, maxRuns, parallel *int32
}

func tortureCommand(a *app) *cobra.Command {
	f := tortureFlags{partitions: new(int32(1)), maxRuns: new(int32(torture.DefaultMaxRuns)), parallel: new(int32(1))}
	var config torture.Config
	short, _, _ := strings.Cut(tortureHelp, "\n")
	c := &cobra.Command{
		Use: "torture --input TOPIC=FILE [flags] -- COMMAND…", DisableFlagsInUseLine: true, Short: short, Long: tortureHelp,
		Example: `  runnel torture --input orders=orders.txt --group billing --output invoices -- python3 billing.py
  runnel torture --input orders=orders.txt --output invoices --exactly-once --parallel 4 -- ./billing --brokers {broker}
  runnel torture --input orders=orders.csv --format csv --check ./check.sh -- node ledger.js {dir}/ledger.db
  runnel torture --input orders=orders.txt --dependency db=127.0.0.1:5432 --before ./truncate --check ./count-rows \
    -- ./billing --database {db}`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 0 || c.ArgsLenAtDash() != 0 {
				return usageError(c, "give the command of the service after --")
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if err := f.format.checkFlags(c); err != nil {
				return err
			}
			return a.torture(config, f, args)
		},
	}
	flags := c.Flags()
	flags.SetInterspersed(false) // without "--", the flags of the service would be called unknown
	flags.StringArrayVar(&f.inputs, "input", nil, "fill a topic from a file, as `topic=file`; can be repeated")
	namesFlag(c, &config.Outputs, "output", "the `topics` whose records must not be lost")
	namesFlag(c, &config.OtherTopics, "other-topics", "further `topics` to create")
	numberFlag(c, &f.partitions, "partitions", 1, "the `number` of partitions of each topic (default 1)")
	nameFlag(c, &config.Group, "group", "the `name` of the group that reads the input (default: the first that does)")
	flags.BoolVar(&config.ExactlyOnce, "exactly-once", false, "also forbid repeated records")
	flags.BoolVar(&config.Ordered, "ordered", false, "also require the records of each key to first appear in their order")
	namesFlag(c, &config.Ignore, "ignore", "the `parts` of records that vary: key, value, or a JSON field like value.created_at")
	nameFlag(c, &f.check, "check", "judge each run by this shell `command`, in place of the comparison")
	flags.StringArrayVar(&f.dependencies, "dependency", nil,
		"try faults at a database or another server, as `name=host:port`; can be repeated")
	nameFlag(c, &f.before, "before", "prepare each run with this shell `command`")
	namesFlag(c, &config.Without, "without", "leave out these kinds of `faults`; final-refusal:invoices does so only for that topic")
	flags.BoolVar(&f.secondInstance, "second-instance", false, "also try the faults that run two instances at once")
	flags.BoolVar(&config.FirstStart, "first-start", false, "also try a crash of a service whose group has no offsets yet")
	flags.BoolVar(&config.BadRecords, "bad-records", false, "also try a tombstone, an empty value and garbage in the input")
	flags.Func("only", "try only this `fault`, as a report prints it", func(s string) error {
		fault, err := plan.ParseFault(s)
		config.Only = &fault
		return err
	})
	numberFlag(c, &f.maxRuns, "max-runs", 1, fmt.Sprintf("try at most this `number` of faults (default %d)", torture.DefaultMaxRuns))
	numberFlag(c, &f.parallel, "parallel", 1, "the `number` of runs at a time (default 1)")
	durationFlag(c, &config.Quiet, "quiet-time", "a service that has committed is done after this `duration` of rest (default 3s)")
	durationFlag(c, &config.Patience, "patience", "the `duration` that a service with uncommitted input may do nothing (default 1m)")
	durationFlag(c, &config.Grace, "grace-time", "the `duration` from the SIGTERM of a deploy to the kill (default 5s)")
	nameFlag(c, &f.junit, "junit", "also write the result to this `file` as JUnit XML, with a test case for each fault")
	flags.BoolVar(&f.isVerbose, "verbose", false, "show what the service prints")
	f.format.addFlags(c, "the `format` of the input files: lines, csv or json")
	require(c, "input")
	return c
}

// torture runs the command torture.
func (a *app) torture(config torture.Config, f tortureFlags, command []string) error {
	if f.isInputFile(f.junit) {
		return errors.New("--junit would replace a file of --input")
	}
	// The arguments may have a password, which does not belong in the name of a test.
	junit, err := torture.CreateJUnit(f.junit, "runnel torture "+filepath.Base(command[0]))
	if err != nil {
		return err
	}
	report, err := a.tryFaults(config, f, command)
	if err != nil {
		return errors.Join(err, junit.Finish(report, err, ""))
	}
	var replay string
	if report.Finding != nil {
		replay = replayCommand(a.args, report.Finding.Fault)
	}
	junitErr := junit.Finish(report, nil, replay)
	err = a.printTortureReport(report, replay)
	return cmp.Or(junitErr, err)
}

// isInputFile reports whether a path leads to a file of --input.
func (f tortureFlags) isInputFile(path string) bool {
	file, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(f.inputs, func(input string) bool {
		_, inputPath, _ := strings.Cut(input, "=")
		other, err := os.Stat(inputPath)
		return err == nil && os.SameFile(file, other)
	})
}

// tryFaults makes the runs. After an error, the report has the faults that were tried, or is nil.
func (a *app) tryFaults(config torture.Config, f tortureFlags, command []string) (_ *torture.Report, err error) {
	if _, err := exec.LookPath(command[0]); err != nil {
		return nil, fmt.Errorf("cannot start the service: %w", err)
	}
	if config.Input, err = a.readTortureInput(f); err != nil {
		return nil, err
	}
	if config.Dependencies, err = parseDependencies(f.dependencies); err != nil {
		return nil, err
	}
	if unknown := unknownPlaceholders(command[1:], config.Dependencies); len(unknown) > 0 {
		a.out.Notef("the service gets %.40s as it stands, since no --dependency has that name", unknown[0])
	}
	config.Partitions = int(*f.partitions)
	config.MaxRuns, config.Parallel = int(*f.maxRuns), int(*f.parallel)
	if !f.secondInstance {
		config.Without = append(config.Without, plan.SecondInstanceKinds...)
	}
	if !hasStopSignal {
		if config.Only != nil && config.Only.Kind == plan.Deploy {
			return nil, errors.New("a deploy needs SIGTERM, which this system does not have")
		}
		config.Without = append(config.Without, string(plan.Deploy))
	}
	config.Note = func(text string) { a.out.Notef("%s", text) }
	config.HasCheck, config.HasBefore = f.check != "", f.before != ""
	config.Spell, config.Progress = spellFlag, a.tortureProgress()
	config.Server.ClampReplication = true
	inside := hidden.Of(&config.Server)
	inside.AcceptsAnyLogin, inside.SCRAMRefusal = true, errors.New("with SCRAM the broker has to know the password; use PLAIN or no login")

	program := &serviceProgram{out: a.out, command: command, check: f.check, isVerbose: f.isVerbose}
	program.before, program.dependencies = f.before, config.Dependencies
	config.NewService = program.newRun
	// No signal may end this process before it has ended the service, which is out of the terminal's reach. That takes only a moment.
	ctx, stop := signal.NotifyContext(a.ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	report, err := torture.Run(ctx, config)
	if err != nil && ctx.Err() != nil {
		return report, errors.New("interrupted")
	}
	if err != nil {
		return report, err
	}
	if report.Finding == nil && config.HasCheck && len(config.Dependencies) == 0 && program.passesUntouched(ctx) {
		report.Notes = append(report.Notes, "The check also passes in an empty scratch directory, so it cannot show a lost record. "+
			"If the service keeps its state elsewhere, the first run has satisfied the check for all others.")
	}
	if report.Finding == nil && !hasStopSignal {
		report.Notes = append(report.Notes, "No deploy was tried, since this system has no SIGTERM.")
	}
	return report, nil
}

// readTortureInput reads the files of --input.
func (a *app) readTortureInput(f tortureFlags) (records []stream.Record, _ error) {
	f.format.maxRecordBytes = broker.DefaultMaxMessageBytes
	for _, input := range f.inputs {
		topic, path, _ := strings.Cut(input, "=")
		if topic == "" || path == "" {
			return nil, fmt.Errorf("--input is %q; want a topic and a file, as in orders=orders.txt", input)
		}
		more, err := a.readRecords(&f.format, topic, path)
		if err != nil {
			return nil, fmt.Errorf("--input %s: %w", input, err)
		}
		records = append(records, more...)
	}
	return records, nil
}

// maxTortureInput limits an input file. Each run keeps the input, the output and the requests in memory.
const maxTortureInput = 64 << 20

func (a *app) readRecords(format *inputFormat, topic, path string) (records []stream.Record, _ error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	weight := 0
	for r := range format.records(file, a.out.Notef) {
		if r.err == nil {
			r.err = r.CheckSize(topic, format.maxRecordBytes)
		}
		if r.err != nil {
			return nil, fmt.Errorf("line %d: %w", r.line, r.err)
		}
		if weight += r.Weight(); weight > maxTortureInput {
			return nil, fmt.Errorf("the records take over %s; a few are enough", formatSize(maxTortureInput))
		}
		records = append(records, r.ToStream(topic))
	}
	if len(records) == 0 {
		return nil, errors.New("the file has no records")
	}
	return records, nil
}

var settingFlags = map[verdict.Setting]string{
	verdict.SettingInput: "--input", verdict.SettingOutput: "--output", verdict.SettingOtherTopics: "--other-topics",
	verdict.SettingPartitions: "--partitions", verdict.SettingExactlyOnce: "--exactly-once", verdict.SettingIgnore: "--ignore",
	verdict.SettingCheck: "--check", verdict.SettingWithout: "--without", verdict.SettingMaxRuns: "--max-runs",
	verdict.SettingQuiet: "--quiet-time", verdict.SettingPatience: "--patience", verdict.SettingGrace: "--grace-time",
	verdict.SettingOrdered: "--ordered", verdict.SettingFirstStart: "--first-start", verdict.SettingBadRecords: "--bad-records",
	verdict.SettingSecondInstance: "--second-instance",
	verdict.SettingParallel:       "--parallel", verdict.SettingBefore: "--before", verdict.SettingDependency: "--dependency",
}

func spellFlag(s verdict.Setting, values ...string) string {
	if len(values) == 0 {
		return settingFlags[s]
	}
	if s == verdict.SettingDependencyAddr {
		return fmt.Sprintf("{%s} or $%s", values[0], dependencyVariable(values[0]))
	}
	return settingFlags[s] + " " + torture.ShellWord(strings.Join(values, ","))
}

// progressNoteInterval is the time between two notes of progress, where there is no terminal for a line that changes.
const progressNoteInterval = 10 * time.Second

// tortureProgress returns the function for torture.Config.Progress.
func (a *app) tortureProgress() func(tried, planned int) {
	var noted time.Time
	return func(tried, planned int) {
		switch {
		case planned == 0:
			a.out.Notef("making two runs without a fault")
		case tried == 0:
			a.out.Notef("faults to try: %d", planned)
			noted = time.Now()
		case a.out.progress.width == 0 && time.Since(noted) >= progressNoteInterval:
			a.out.Notef("%d of %d faults tried", tried, planned)
			noted = time.Now()
		}
		a.out.Progress(ops.Progress{What: "faults", Done: int64(tried), Total: int64(planned)})
	}
}
