package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

// options is what the command line says.
type options struct {
	rows                     []row
	systems                  []system
	commits                  []string
	rounds, records          int
	time                     time.Duration
	log, largeLog            byteSize
	json, short              bool
	dir, charts, from, kafka string
}

// byteSize is a flag such as 30GB.
type byteSize int64

func (b byteSize) String() string { return humanize.Bytes(uint64(b)) }

func (b *byteSize) Set(text string) error {
	n, err := humanize.ParseBytes(text)
	if err != nil || n < 1e5 || n > 1e15 {
		return errors.New("want a size from 100kB to 1PB")
	}
	*b = byteSize(n)
	return nil
}

// parse reads the command line. Errors have been written to stderr.
func parse(args []string, stderr io.Writer) (*options, error) {
	o := &options{log: 1e9, largeLog: 4e9}
	var rowNames, systemNames regexp.Regexp
	fs := flag.NewFlagSet("peers", flag.ContinueOnError)
	fs.SetOutput(stderr)
	fs.TextVar(&rowNames, "run", regexp.MustCompile(""), "run the rows whose names match this `regexp`")
	fs.TextVar(&systemNames, "systems", regexp.MustCompile(""), "run the systems whose names match this `regexp`")
	fs.IntVar(&o.rounds, "rounds", 3, "`rounds` in which the systems take turns")
	fs.DurationVar(&o.time, "time", 200*time.Millisecond, "`duration` of one measurement")
	fs.IntVar(&o.records, "records", 1_000_000, "`number` of records in the log that P7, P8 and P10 read")
	fs.Var(&o.log, "log", "`size` of the log in P11 and growth/log/small")
	fs.Var(&o.largeLog, "large-log", "`size` of the log in growth/log/large")
	fs.BoolVar(&o.short, "short", false, "only the main rows, with smaller defaults")
	fs.BoolVar(&o.json, "json", false, "print JSON instead of Markdown")
	fs.StringVar(&o.dir, "dir", os.TempDir(), "`directory` to work in, which decides the file system")
	fs.StringVar(&o.charts, "charts", "", "write SVG charts to this `directory`")
	fs.StringVar(&o.from, "from", "", "measure nothing: read the results from this `file`, written by -json")
	fs.StringVar(&o.kafka, "kafka", "",
		"also measure the broker at this `address`; creates and deletes topics runnel-peers-*")
	fs.Func("compare", "measure only Runnel, at the two commits `old,new`", func(text string) error {
		if o.commits = strings.Split(text, ","); len(o.commits) != 2 || slices.Contains(o.commits, "") {
			return errors.New("want two commits, such as main,HEAD")
		}
		return nil
	})
	fs.Usage = func() {
		fmt.Fprintln(stderr, "usage: peers [flags]")
		fs.PrintDefaults()
		fmt.Fprintln(stderr, "rows:")
		for _, r := range allRows(o) {
			fmt.Fprintf(stderr, "  %-24s %s\n", r.Name, r.Work)
		}
		fmt.Fprintln(stderr, "systems:")
		for _, s := range systems {
			fmt.Fprintln(stderr, " ", s.name)
		}
	}
	err := fs.Parse(args)
	if err == nil && o.short {
		o.time, o.records, o.log = 60*time.Millisecond, 150_000, 50e6
		err = fs.Parse(args) // flags win over these defaults
	}
	if err != nil {
		return nil, err
	}
	o.choose(&rowNames, &systemNames)
	switch {
	case fs.NArg() > 0:
		err = fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case o.rounds < 1 || o.records < 1 || o.time <= 0:
		err = errors.New("-rounds, -records and -time must be positive")
	case len(o.systems) == 0:
		err = errors.New("-systems matches no system; Kafka needs -kafka, and -compare runs only Runnel")
	case len(o.rows) == 0:
		err = errors.New("-run matches no row of these systems; -h lists the rows")
	}
	if err != nil {
		fmt.Fprintln(stderr, "peers:", err)
	}
	return o, err
}

func (o *options) choose(rowNames, systemNames *regexp.Regexp) {
	for _, s := range systems {
		if systemNames.MatchString(s.name) && (!s.remote() || o.kafka != "") &&
			(o.commits == nil || s.role == roleSubject || s.role == roleVariant) {
			o.systems = append(o.systems, s)
		}
	}
	for _, r := range allRows(o) {
		chosen := !r.extra && (r.short || !o.short)
		if rowNames.String() != "" {
			chosen = rowNames.MatchString(r.Name)
		}
		if chosen && slices.ContainsFunc(o.systems, r.takes) {
			o.rows = append(o.rows, r)
		}
	}
}
