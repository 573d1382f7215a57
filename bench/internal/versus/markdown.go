package versus

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/internal/tool/stats"
)

const legend = `- Keys have 16 bytes, and values 100 unless stated. Reads come from the page cache.
- Synced records survive a power cut. Written records survive kill -9.
- Bulk rows warm up for half their time. A short time measures a burst, before most background syncs and compactions.
- Each system runs beside a live heap of 64 MiB, as in a real program, except in growth/, embed, idle/, remote/, a keeper's takeover,
  state/kill, state/memory, shards/deploy and shards/memory.
- CPU is the user and system time of the process, with that of the benchmark's checks, but without that of a server.
- Figures are medians of the rounds. Spread is the greatest result divided by the least.
- A delay is a median. Records go in bursts of 50 each millisecond, and are timed from the start of their burst.
- A tail is left out if a round has too few calls for it.
- Every call has a context that can end. The keys of callers choose the partitions, by Kafka's hash.
- In rows of synced calls Runnel works for at least -sustain, so that it pays for its background sync.
- In sustained/ and tenfold/, a round ends after a number of jobs, records or transactions that follows -records, or else at its time.
- A job, a transaction, a commit, a rebalance and a Kafka request count as one record.
` + harness.CountsLegend + `- Disk includes what is written after the clock stops. Per byte is for each byte of keys and values, from open to close.
- Open lasts until the last record is read; after a kill of callers, one of each partition.
- Setup is opening, creating the files and warming up.
- Jobs come from as many producers as there are workers, and in workers/ from 256. Each producer waits for each enqueue.
- In clients/, franz-go has one partition, acks=all, idempotence and no compression. Consuming counts from the first Fetch.
- A gap is the time from the last acknowledged write of one instance to the first of the next.
- Memory is resident memory without mapped files.
`

func (rep *report) markdown() string {
	var b strings.Builder
	b.WriteString(rep.summary().String())
	for results := rep.Results; len(results) > 0; {
		n := 1
		for n < len(results) && results[n].heading() == results[0].heading() {
			n++
		}
		b.WriteString(details(results[:n]).String())
		results = results[n:]
	}
	b.WriteString("## Systems\n\n")
	for _, s := range rep.Systems {
		fmt.Fprintf(&b, "- **%s**: %s\n", strings.TrimSpace(s.Name+" "+s.Version), s.How)
	}
	machine := rep.Environment.String()
	if rep.Environment.IsInMemory() {
		machine += " **A sync does nothing on tmpfs. Choose a disk with `-dir`.**"
	}
	fmt.Fprintf(&b, "\n## Method\n\n- Command: `%s`, with `-time` %v and `-sustain` %v.\n- %v\n%s",
		rep.commandLine(), rep.Time, rep.Sustain, machine, legend)
	return b.String()
}

func (rep *report) commandLine() string {
	var line strings.Builder
	line.WriteString(cmp.Or(rep.Command, peersProgram.command))
	for _, arg := range rep.Args {
		if arg == "" || strings.ContainsAny(arg, ` ^$|()[]*?\`) {
			arg = "'" + arg + "'"
		}
		line.WriteString(" " + arg)
	}
	return line.String()
}

// heading is that of a row's table. Growth rows of the same cause share one.
func (r row) heading() string {
	switch {
	case r.Growth():
		return "Growth: " + strings.Split(r.Name, "/")[1]
	case r.Durability() == "":
		return fmt.Sprintf("%s (%s)", r.Title, r.Name)
	}
	return fmt.Sprintf("%s, %s (%s)", r.Title, r.Durability(), r.Name)
}

// summary has a line for each row, with Runnel beside the machine and the best peer.
func (rep *report) summary() *harness.Table {
	table := &harness.Table{
		Title: "Summary",
		Head: []string{
			"Work", "Durability", "Runnel", "CPU each", "Syncs each", "Flushes each", "Disk each",
			"Machine", "Best alternative", "Runnel is", "Key",
		},
	}
	for _, r := range rep.Results {
		other := r.alternative(r.withCPU)
		if other == "" && r.Growth() {
			continue
		}
		subject := r.best(Subject)
		counts := subject.Median
		table.Add(r.Title, r.Durability(), r.figure(subject),
			counts.Show(harness.CPUPerRecord), counts.Show(harness.Syncs), counts.Show(harness.Flushes), counts.Show(harness.DiskPerRecord),
			r.figure(r.best(Limit)), other, r.comparison(), r.Name)
	}
	return table
}

// details has all figures of every system, for results that have one heading.
func details(results []result) *harness.Table {
	table := &harness.Table{
		Title: results[0].heading(),
		Head:  slices.Concat([]string{"Work", "System", "Durability"}, harness.ColumnTitles(), []string{"Rounds", "Spread"}),
	}
	for _, r := range results {
		work := "" // the heading says it
		if r.Growth() {
			work = r.Title
		}
		for _, e := range r.ranked() {
			rounds := e.Rounds.Values(r.headline())
			spread := ""
			if len(rounds) > 1 {
				spread = fmt.Sprintf("%.2f", stats.Spread(rounds))
			}
			table.Add(slices.Concat(
				[]string{work, e.System, e.Durability}, r.cells(e), []string{strconv.Itoa(len(rounds)), spread})...)
		}
	}
	return table
}

// cells returns an entry's figure for each of harness.Columns.
func (r result) cells(e entry) []string {
	cells := e.Median.Cells()
	for i, column := range harness.Columns {
		switch {
		case column.Metric == r.headline():
			cells[i] = r.figure(e) // also says that it failed
		case column.Metric == harness.PerRecord && !r.Growth():
			cells[i] = "" // the rate says the same
		}
	}
	return cells
}
