package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/stats"
)

var columns = []struct {
	metric
	title string
}{
	{rate, "Rate"}, {perRecord, "Per record"}, {perRead, "Per record read"}, {openTime, "Open"},
	{p50, "p50"}, {p99, "p99"}, {p999, "p99.9"}, {diskPerSync, "Disk per sync"}, {diskPerRecord, "Disk per record"},
	{setupTime, "Setup"}, {binaryBytes, "Stripped binary"}, {modules, "Modules linked"},
	{memory, "Memory"}, {heap, "Live heap"}, {openFiles, "Open files"}, {diskFiles, "Files on disk"},
	{goroutines, "Goroutines"}, {verified, "Verified"},
}

const legend = `- Keys have 16 bytes, and values 100 unless stated. Reads come from the page cache.
- Synced records survive a power cut. Written records survive kill -9.
- Bulk rows warm up for half their time. A short time measures a burst, before most background syncs and compactions.
- Figures are medians of the rounds. Spread is the greatest result divided by the least.
- P9 sends a burst of 50 records each millisecond, and times each record from the start of its burst.
- A tail is left out if a round has too few calls for it.
- Disk is what the block device wrote, for all processes. Per sync needs one caller or a system that counts its syncs.
- Open lasts until the last record is read. Setup is opening, creating the files and warming up.
- Jobs come from as many producers as there are workers. Each producer waits for each enqueue.
- Memory is resident memory without mapped files.
`

func (rep *report) markdown() string {
	var b strings.Builder
	rep.writeSummary(&b)
	for results := rep.Results; len(results) > 0; {
		n := 1
		for n < len(results) && results[n].title() == results[0].title() {
			n++
		}
		writeDetails(&b, results[:n])
		results = results[n:]
	}
	b.WriteString("## Systems\n\n")
	for _, s := range rep.Systems {
		fmt.Fprintf(&b, "- **%s**: %s\n", strings.TrimSpace(s.Name+" "+s.Version), s.How)
	}
	e := rep.Environment
	fmt.Fprintf(&b, "\n## Method\n\n- Command: `%s`, with `-time` %v.\n- %d CPUs (%s), %s/%s %s, %s, %s.\n%s",
		rep.commandLine(), rep.Time,
		e.GOMAXPROCS, cmp.Or(e.CPU, "unknown"), e.OS, e.Arch, e.Kernel, cmp.Or(e.FileSystem, e.Dir), e.Go, legend)
	if e.FileSystem == "tmpfs" {
		b.WriteString("- **A sync does nothing on tmpfs. Choose a disk with `-dir`.**\n")
	}
	return b.String()
}

func (rep *report) commandLine() string {
	line := "go run -C bench/peers ."
	for _, arg := range rep.Args {
		if arg == "" || strings.ContainsAny(arg, ` ^$|()[]*?\`) {
			arg = "'" + arg + "'"
		}
		line += " " + arg
	}
	return line
}

// title is the heading of a row's table. Growth rows of the same cause share one.
func (r row) title() string {
	if r.growth() {
		return "Growth: " + strings.Split(r.Name, "/")[1]
	}
	return r.Name + ": " + r.Work
}

func (rep *report) writeSummary(b *strings.Builder) {
	lines := [][]string{{"Row", "Work", "Durability", "Runnel", "Machine", "Best alternative", "Runnel is"}}
	for _, r := range rep.Results {
		peer := r.best(rolePeer)
		other := r.figure(peer)
		switch {
		case other == "" && r.growth():
			continue
		case other != "" && peer.Durability != r.durability():
			other += " (" + peer.System + ", " + peer.Durability + ")"
		case other != "":
			other += " (" + peer.System + ")"
		}
		lines = append(lines, []string{
			r.Name, r.Work, r.durability(),
			r.figure(r.best(roleSubject)), r.figure(r.best(roleLimit)), other, r.verdict(),
		})
	}
	writeTable(b, "Summary", lines)
}

func writeDetails(b *strings.Builder, results []result) {
	head := []string{"Work", "System", "Durability"}
	for _, c := range columns {
		head = append(head, c.title)
	}
	lines := [][]string{append(head, "Rounds", "Spread")}
	for _, r := range results {
		for _, e := range r.ranked() {
			line := []string{"", e.System, e.Durability}
			if r.growth() {
				line[0] = r.Work
			}
			for _, c := range columns {
				cell := e.show(c.metric)
				if c.metric != r.headline() && (e.Error != "" || c.metric == perRecord && !r.growth()) {
					cell = ""
				}
				line = append(line, cell)
			}
			rounds, spread := values(e.Rounds, r.headline()), ""
			if len(rounds) > 1 {
				spread = fmt.Sprintf("%.2f", stats.Spread(rounds))
			}
			lines = append(lines, append(line, strconv.Itoa(len(rounds)), spread))
		}
	}
	writeTable(b, results[0].title(), lines)
}

// writeTable aligns the columns for a terminal and leaves out empty ones. The first line is the head.
func writeTable(b *strings.Builder, title string, lines [][]string) {
	if len(lines) == 1 {
		return
	}
	text, rule := make([]string, len(lines)), ""
	for col := range lines[0] {
		if !slices.ContainsFunc(lines[1:], func(line []string) bool { return line[col] != "" }) {
			continue
		}
		width := 0
		for _, line := range lines {
			width = max(width, len([]rune(line[col])))
		}
		for i, line := range lines {
			text[i] += fmt.Sprintf("| %-*s ", width, line[col])
		}
		rule += "|" + strings.Repeat("-", width+2)
	}
	fmt.Fprintf(b, "## %s\n\n%s|\n\n", title, strings.Join(slices.Insert(text, 1, rule), "|\n"))
}
