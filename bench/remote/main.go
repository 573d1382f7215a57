// Remote measures the remote copy beside Litestream, on a MinIO server that it starts on loopback.
//
//	go run ./bench/remote -run 'trickle|idle' -time 2m -rounds 1
//	go run ./bench/remote -run takeover/jobs -jobs 10000000 -rounds 1
//
// It needs the programs minio, litestream and sqlite3 on the PATH; with -systems Runnel, only the first. Both systems have
// their default settings. MinIO keeps its objects in $TMPDIR. If that is on the disk of -dir, their syncs delay each other.
//
// The sides of a row take turns within each round, each time with a new directory and prefix. What they write is restored
// from the store and compared. A difference gives exit status 1 and no result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/machine"
	"github.com/runnelmq/runnel/internal/test/realminio"
)

func main() {
	runInstanceIfChild()
	exit(run(harness.Interruptible(), os.Args[1:], os.Stdout))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "remote:", err)
		os.Exit(harness.ExitFailed)
	}
	os.Exit(harness.ExitOK)
}

type options struct {
	rounds, megabytes, jobs, partitions int
	time, lease, put                    time.Duration
	dir                                 string
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	var o options
	var keys, systems regexp.Regexp
	flags := flag.NewFlagSet("remote", flag.ExitOnError)
	flags.TextVar(&keys, "run", regexp.MustCompile(""), "`regexp` of rows:"+listRows())
	flags.TextVar(&systems, "systems", regexp.MustCompile(""), "`regexp` of sides, such as Runnel")
	flags.IntVar(&o.rounds, "rounds", 3, "rounds")
	flags.DurationVar(&o.time, "time", 10*time.Second, "how long a side writes or idles, in the rows that have no size")
	flags.IntVar(&o.megabytes, "mb", 500, "megabytes of records in bulk, restore and takeover/records")
	flags.IntVar(&o.jobs, "jobs", 1_000_000, "waiting jobs in outage and takeover/jobs")
	flags.IntVar(&o.partitions, "partitions", 2000, "partitions in pause")
	flags.DurationVar(&o.lease, "lease", 30*time.Second, "Remote.Lease in takeover and outage")
	flags.DurationVar(&o.put, "put", 50*time.Millisecond, "time that is added to each PUT in trickle and acknowledge")
	flags.StringVar(&o.dir, "dir", os.TempDir(), "directory for the files of both systems")
	profile := flags.String("cpuprofile", "", "write a CPU profile to this `file`; it lacks takeover and outage")
	_ = flags.Parse(args)
	chosen := chooseRows(&keys, &systems)
	switch {
	case flags.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case min(o.rounds, o.megabytes, o.jobs, o.partitions) < 1 || o.time <= 0:
		return errors.New("-rounds, -time, -mb, -jobs and -partitions must be positive")
	case len(chosen) == 0:
		return errors.New("-run or -systems matches nothing")
	}

	server, err := realminio.Start(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	stopProfile, err := harness.Profiles{CPU: *profile}.Start()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopProfile()) }()

	fmt.Fprintf(out, "%v\n\n", machine.Describe(o.dir))
	for _, r := range chosen {
		var sides []harness.Side
		for _, s := range r.sides {
			sides = append(sides, harness.Side{Label: s.name, Run: func(ctx context.Context) (harness.Sample, error) {
				return runTrial(ctx, o, server, r, s)
			}})
		}
		got, err := harness.Rounds{Count: o.rounds, Rotate: true}.Run(ctx, r.key, sides)
		if err != nil {
			return fmt.Errorf("%s: %w", r.key, err)
		}
		if _, err := fmt.Fprint(out, report(r, got)); err != nil {
			return err
		}
	}
	return nil
}

func listRows() (list string) {
	for _, r := range rows {
		list += fmt.Sprintf("\n  %-17s %s", r.key, r.title)
	}
	return list
}

func chooseRows(keys, systems *regexp.Regexp) (chosen []row) {
	for _, r := range rows {
		r.sides = slices.DeleteFunc(slices.Clone(r.sides), func(s side) bool { return !systems.MatchString(s.name) })
		if keys.MatchString(r.key) && len(r.sides) > 0 {
			chosen = append(chosen, r)
		}
	}
	return chosen
}
