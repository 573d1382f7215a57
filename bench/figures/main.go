// Figures measures the marked tables of docs/reference/benchmarks.md, bench/results and the README, and writes them into those
// files, together with the charts. It needs Linux, root, 11 GiB of disk, and a machine that does nothing else. Run it in
// the root of the repository.
//
//	go run ./bench/figures -postgres URL -kafka HOST:PORT   measure, and rewrite the pages
//	go run ./bench/figures -speed -postgres URL             the same for the README's table alone
//	go run ./bench/figures -state -kafka HOST:PORT          the same for the section "Tables and windows"
//	go run ./bench/figures -shards -kafka HOST:PORT         the same for "Shards"
//	go run ./bench/figures -nexmark                         the same for "Nexmark"
//	go run ./bench/figures -flink                           the same for "Beside Flink", with its chart
//	go run ./bench/figures -link -kafka HOST:PORT           the same for "A distant broker"
//	go run ./bench/figures -brokers -kafka HOST:PORT        the same for "Beside Apache Kafka"
//	go run ./bench/figures -sustained -postgres URL         the same for "Sustained jobs"
//	go run ./bench/figures -tenfold -postgres URL -kafka …  the same for "Ten times the work"
//	go run ./bench/figures -tiny                            try every step with little work, and print the tables
//	go run ./bench/figures -from DIR                        rewrite the pages from the results of an earlier run
//
// The rows of a server that is not named are left out. So are those of the remote copy, unless minio, litestream and sqlite3 are
// on the PATH. No figure of an earlier run stays, except with the flags of single sections, which can be combined, and also print
// their tables. -rounds applies to those sections, except "Beside Apache Kafka". Flink needs a JDK and Maven.
//
// A page has each table between the lines "<!-- figures: NAME -->" and "<!-- end -->". The program
// bench/peers and some Go benchmarks do the measuring. Their output stays in a temporary directory, whose name is printed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/versus"
)

// The files that are rewritten, from the root of the repository.
var pages = []string{
	"docs/reference/benchmarks.md", "README.md",
	"bench/results/jobs.md", "bench/results/network.md", "bench/results/processors.md", "bench/results/records.md",
}

const chartsDir = "bench/results/charts"

func main() {
	p := plan{only: map[string]*bool{}}
	flag.BoolVar(&p.tiny, "tiny", false, "try every step with little work; print the tables, and change no file")
	for _, pt := range parts {
		p.only[pt.name] = flag.Bool(pt.name, false, "measure and rewrite only the tables of "+pt.about)
	}
	flag.IntVar(&p.rounds, "rounds", 3, "the number of `rounds` in the sections that have a flag, except that of -brokers")
	from := flag.String("from", "", "measure nothing: read the results of an earlier run from this `directory`")
	flag.StringVar(&p.postgres, "postgres", "", "the `URL` of a PostgreSQL server for the rows that need one")
	flag.StringVar(&p.kafka, "kafka", "", "the `address` of a Kafka broker for the rows that need one")
	flag.IntVar(&p.kafkaPID, "kafka-pid", 0, "the `id` of that broker's process, for its CPU time and memory")
	flag.Parse()
	if flag.NArg() > 0 || p.rounds < 1 {
		flag.Usage()
		os.Exit(harness.ExitUsage)
	}
	if err := run(harness.Interruptible(), *from, p); err != nil {
		fmt.Fprintln(os.Stderr, "figures:", err)
		os.Exit(harness.ExitFailed)
	}
}

func run(ctx context.Context, results string, p plan) (err error) {
	if _, err := os.Stat(pages[0]); err != nil {
		return fmt.Errorf("run this command in the root of the repository: %w", err)
	}
	if results == "" {
		if results, err = measure(ctx, p); err != nil {
			return err
		}
	}
	if results, err = filepath.Abs(results); err != nil {
		return err
	}
	tables, err := p.tables(results)
	if err != nil {
		return err
	}
	if p.tiny || p.isPartial() {
		for _, name := range slices.Sorted(maps.Keys(tables)) {
			fmt.Printf("## %s\n\n%s\n", name, tables[name])
		}
	}
	texts, err := readPages() // only now, so that edits during the run are kept
	if err != nil {
		return err
	}
	all := tables
	if p.isPartial() {
		all = tablesIn(texts)
		maps.Copy(all, tables)
	}
	if texts, err = replaceTables(texts, all); err != nil {
		return err
	}
	if p.tiny {
		return nil
	}
	for i, page := range pages {
		err = errors.Join(err, os.WriteFile(page, []byte(texts[i]), 0o666))
	}
	for _, pt := range p.parts() {
		// The README's few rows would replace charts that have many.
		if pt.rows != "" && pt.name != speedPart && !pt.isLeftOut(results) {
			err = errors.Join(err, drawCharts(ctx, results, pt.file()))
		}
	}
	if p.isPartial() {
		return err
	}
	return errors.Join(err, drawCharts(ctx, results, diskFile))
}

func readPages() (texts []string, _ error) {
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			return nil, err
		}
		texts = append(texts, string(text))
	}
	return texts, nil
}

// tables returns the tables as Markdown, by the names of their marks.
func (p plan) tables(results string) (map[string]string, error) {
	file := func(name string) string { return filepath.Join(results, name) }
	ofParts := map[string]string{}
	for _, pt := range p.parts() {
		if pt.isLeftOut(results) {
			ofParts[pt.name] = "These rows need `-kafka`.\n"
			continue
		}
		text, err := pt.tables(file(pt.file()))
		if err != nil {
			return nil, err
		}
		ofParts[pt.name] = text
	}
	if p.isPartial() {
		return ofParts, nil
	}
	tables, err := versus.ManualTables(versus.ManualRuns{
		Disk: file(diskFile), Memory: file(memoryFile), Clients: file(clientFile), Servers: file(serverFile),
	})
	if err != nil {
		return nil, err
	}
	benchmarks, err := readBenchmarks(results)
	if err != nil {
		return nil, err
	}
	maps.Copy(tables, ofParts)
	tables["backlogs"] = benchmarks.backlogTable()
	tables["overload"] = benchmarks.overloadTable()
	tables["tracing"] = benchmarks.tracingTable()
	tables["testing"] = benchmarks.testingTable()
	return tables, benchmarks.missing
}
