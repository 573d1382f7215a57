package versus

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/bench/store"
)

// options is what the command line says.
type options struct {
	program                  program
	profiles                 harness.Profiles
	rows                     []row
	systems                  []System
	commits                  []string
	rounds, records          int
	time, sustain            time.Duration
	log, largeLog            byteSize
	json, short, reach       bool
	dir, charts, from, kafka string
	postgres                 string
}

// leastLog is the least size of a log, in bytes.
const leastLog = 100_000

// byteSize is a flag such as 30GB.
type byteSize int64

func (b byteSize) String() string { return humanize.Bytes(uint64(b)) }

func (b *byteSize) Set(text string) error {
	n, err := humanize.ParseBytes(text)
	if err != nil || n < leastLog || n > 1e15 {
		return errors.New("want a size from 100kB to 1PB")
	}
	*b = byteSize(n)
	return nil
}

// parse reads the command line. Errors have been written to stderr.
func parse(p program, systems []System, args []string, stderr io.Writer) (*options, error) {
	o := &options{program: p, log: 1e9, largeLog: 4e9}
	var rowNames, systemNames regexp.Regexp
	fs := flag.NewFlagSet(p.name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	fs.TextVar(&rowNames, "run", regexp.MustCompile(""), "run the rows whose names match this `regexp`")
	fs.TextVar(&systemNames, "systems", regexp.MustCompile(""), "run the systems whose names match this `regexp`")
	fs.IntVar(&o.rounds, "rounds", p.rounds, "`rounds` in which the systems take turns")
	fs.DurationVar(&o.time, "time", 200*time.Millisecond, "`duration` of one measurement; some rows take a multiple, idle/ and remote/ a large one")
	fs.DurationVar(&o.sustain, "sustain", 1200*time.Millisecond,
		"least `duration` for Runnel in rows of synced calls, so that they include its background sync")
	fs.IntVar(&o.records, "records", 1_000_000,
		"`number` of records in the log that is read (P7, P8, P10, and their groups); the sizes of the long rows follow it")
	fs.Var(&o.log, "log", "`size` of the log that is opened after a kill (P11, growth/log/small), or copied (remote/)")
	fs.Var(&o.largeLog, "large-log", "`size` of the large log that is opened after a kill (growth/log/large)")
	factor := fs.Float64("n", 1, "`factor` for -time, -sustain, -records, -log and -large-log")
	fs.BoolVar(&o.short, "short", false, "only the main rows, with smaller defaults")
	fs.BoolVar(&o.reach, "reach", false, "only the rows that show how far one sync reaches")
	fs.BoolVar(&o.json, "json", false, "print JSON instead of Markdown")
	fs.StringVar(&o.dir, "dir", os.TempDir(), "`directory` to work in, which decides the file system")
	fs.StringVar(&o.charts, "charts", "", "write SVG charts to this `directory`")
	fs.StringVar(&o.from, "from", "", "measure nothing: read the results from this `file`, written by -json")
	fs.StringVar(&o.kafka, "kafka", "",
		"also measure the broker at this `address`; creates and deletes topics runnel-peers-*")
	fs.StringVar(&o.postgres, "postgres", "",
		"also measure the rows on PostgreSQL with the server at this `URL`; creates and drops schemas runnel_peers_*")
	fs.StringVar(&o.profiles.CPU, "cpuprofile", "",
		"write a CPU profile to this `file`; its samples have the labels workload and side")
	fs.StringVar(&o.profiles.Allocations, "memprofile", "", "write a profile of allocations to this `file`")
	fs.Func("compare", "measure only Runnel, at the two commits `old,new`", func(text string) error {
		o.commits = strings.Split(text, ",")
		if len(o.commits) != 2 || slices.Contains(o.commits, "") {
			return errors.New("want two commits, such as main,HEAD")
		}
		return nil
	})
	fs.Usage = func() {
		fmt.Fprintln(stderr, "usage:", p.name, "[flags]")
		fs.PrintDefaults()
		fmt.Fprintln(stderr, "rows:")
		for _, r := range allRows(o) {
			fmt.Fprintf(stderr, "  %-28s %s\n", r.Name, r.Title)
		}
		fmt.Fprintln(stderr, "systems:")
		for _, s := range systems {
			fmt.Fprintln(stderr, " ", s.Name)
		}
	}
	err := fs.Parse(args)
	if err == nil && o.short {
		o.time = 60 * time.Millisecond
		o.sustain = 0
		o.records = 150_000
		o.log = 50e6
		err = fs.Parse(args) // flags win over these defaults
	}
	if err != nil {
		return nil, err
	}
	o.dir = cmp.Or(o.dir, os.TempDir())
	validFactor := *factor > 0 && *factor <= 1000
	if validFactor {
		o.scale(*factor)
	}
	o.choose(systems, &rowNames, &systemNames)
	o.dropRowsWithoutQuota(stderr)
	switch {
	case !validFactor:
		err = fmt.Errorf("-n is %v and has to be above 0 and at most 1000", *factor)
	case o.profiling() && o.commits != nil:
		err = errors.New("-compare runs other programs, so it cannot write a profile")
	case o.profiling() && o.from != "":
		err = errors.New("-from measures nothing, so it cannot write a profile")
	case fs.NArg() > 0:
		err = fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case o.rounds < 1 || o.records < 1 || o.time <= 0:
		err = errors.New("-rounds, -records and -time must be positive")
	case o.sustain < 0:
		err = errors.New("-sustain must not be negative")
	case len(o.rows) == 0 && p.alone:
		err = fmt.Errorf("-run and -systems match no row of this program; -h lists them, and some need %q", peersProgram.command)
	case len(o.systems) == 0:
		err = errors.New("-systems matches no system; Kafka needs -kafka, and -compare runs only Runnel")
	case len(o.rows) == 0:
		err = errors.New("-run matches no row of these systems; -h lists the rows, and PostgreSQL needs -postgres")
	}
	if err != nil {
		fmt.Fprintln(stderr, p.name+":", err)
	}
	return o, err
}

// scale multiplies the amounts of work. A positive amount stays positive, and a log keeps its least size.
func (o *options) scale(factor float64) {
	times := func(n int64) int64 { return int64(math.Ceil(float64(n) * factor)) }
	o.time = time.Duration(times(int64(o.time)))
	o.sustain = time.Duration(times(int64(o.sustain)))
	o.records = int(times(int64(o.records)))
	o.log = byteSize(max(times(int64(o.log)), leastLog))
	o.largeLog = byteSize(max(times(int64(o.largeLog)), leastLog))
}

// dropRowsWithoutQuota lets the other rows run on a host where no quota can be set.
func (o *options) dropRowsWithoutQuota(stderr io.Writer) {
	o.rows = slices.DeleteFunc(o.rows, func(r row) bool {
		if r.Cores == 0 {
			return false
		}
		quota, err := machine.NewQuota(r.Cores)
		if err == nil {
			err = quota.Remove()
		}
		if err != nil {
			fmt.Fprintf(stderr, "%s: leaving out %s: %v\n", o.program.name, r.Name, err)
		}
		return err != nil
	})
}

func (o *options) profiling() bool { return o.profiles != harness.Profiles{} }

func (o *options) choose(systems []System, rowNames, systemNames *regexp.Regexp) {
	for _, s := range systems {
		if systemNames.MatchString(s.Name) && (!s.remote() || o.kafka != "") && (!s.Postgres || o.postgres != "") &&
			(o.commits == nil || s.Role == Subject || s.Role == Variant) {
			o.systems = append(o.systems, s)
		}
	}
	for _, r := range allRows(o) {
		chosen := !r.Timed.OnDemand && (r.Timed.Short || !o.short) && (r.Timed.Reach || !o.reach)
		if o.program.alone && (r.Growth() || r.Kind == catalog.Embed) { // they need gigabytes, or the go command
			chosen = false
		}
		if rowNames.String() != "" {
			chosen = rowNames.MatchString(r.Name)
		}
		if (r.Database == store.PostgreSQL && o.postgres == "") || (r.Kind == catalog.Scripted && o.commits != nil) {
			chosen = false
		}
		if chosen && slices.ContainsFunc(o.systems, r.takes) {
			o.rows = append(o.rows, r)
		}
	}
	if len(o.rows) > 0 {
		o.systems = slices.DeleteFunc(o.systems, func(s System) bool {
			return !slices.ContainsFunc(o.rows, func(r row) bool { return r.takes(s) })
		})
	}
}
