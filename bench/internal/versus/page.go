package versus

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// The keys of the rows in each table of the manual.
var (
	syncedKeys = strings.Fields("P5/1 P5/1/p16 P5/16 P5/64 P5/64/p16 P5/64/p256 P5/4KiB P6 P6/p16 crash/p16 " +
		"txn/p1 txn/p10 commit/64 wire/1 wire/8")
	writtenKeys = strings.Fields("P4 P1 size/10B P3 size/100KiB P1/p16 partitions/100 P9 P11")
	readKeys    = strings.Fields("P7 P8 P10")
	jobKeys     = strings.Fields("jobs/1 jobs/4 jobs/4/half jobs/16 jobs/64 jobs/64/tracked jobs/idle")
	riverKeys   = strings.Fields("jobs/1 jobs/4 jobs/4/half jobs/16 jobs/64 jobs/64/typed jobs/idle")
	// The rows on PostgreSQL are left out of their table unless the run has had a server.
	workflowKeys = strings.Fields("chain/64 chain/64/finish steps/sqlite/64 outbox/sqlite/64 outbox/sqlite/idle")
	postgresKeys = strings.Fields("steps/postgresql/64 outbox/postgresql/64 outbox/postgresql/idle")
	growthKeys   = strings.Fields("growth/partitions/1 growth/partitions/100 growth/partitions/10000 " +
		"growth/consumers/1 growth/consumers/100 growth/consumers/1000 " +
		"growth/size/10B growth/size/10KiB growth/size/10MiB growth/log/small growth/log/large")
	quickKeys = strings.Fields("P5/1 P5/1/p16 P5/64 P5/64/p16 P5/64/p256 jobs/1 jobs/64")
)

const (
	idleKey  = "idle/service"
	quotaKey = "jobs/4/half" // it is left out on a host where no quota can be set
)

// clientLines are the lines of the manual's table of Kafka clients. Each has a row on pipes and one on TCP.
var clientLines = []struct{ title, key string }{
	{"produce, 100 B", "produce/100B"},
	{"consume, 100 B", "consume/100B"},
	{"produce, 1 KiB", "produce/1KiB"},
	{"consume, 1 KiB", "consume/1KiB"},
	{"produce one at a time", "calls"},
	{"end to end, median", "trip"},
}

func clientKeys() (keys []string) {
	for _, line := range clientLines {
		keys = append(keys, "clients/pipe/"+line.key, "clients/tcp/"+line.key)
	}
	return keys
}

// ManualRuns has a value for each of the runs that make the manual's tables.
type ManualRuns struct {
	Disk    string
	Memory  string // on an image in memory
	Clients string // Kafka clients
	Servers string // workers in other processes, and the remote copy
}

// ManualRows returns the values of -run. The rows of the remote copy need MinIO and Litestream.
func ManualRows(withRemote bool) ManualRuns {
	pattern := func(keys ...[]string) string { return "^(" + strings.Join(slices.Concat(keys...), "|") + ")$" }
	runs := ManualRuns{
		Disk: pattern(diskKeys(), postgresKeys, []string{quotaKey}), Memory: pattern(quickKeys), Clients: pattern(clientKeys()),
		Servers: pattern(workerKeys, takeoverKeys),
	}
	if withRemote {
		runs.Servers = pattern(workerKeys, takeoverKeys, remoteKeys())
	}
	return runs
}

// diskKeys returns the rows that a run on the disk must have.
func diskKeys() []string {
	keys := slices.Concat(syncedKeys, writtenKeys, readKeys, jobKeys, riverKeys, workflowKeys, growthKeys, []string{"embed", idleKey})
	return slices.DeleteFunc(keys, func(key string) bool { return key == quotaKey })
}

// ManualTables returns the manual's tables as Markdown, by the names of their marks. It reads the files that the runs have written
// with -json. It fails if a system has failed, or if a row is missing that needs no server.
func ManualTables(files ManualRuns) (map[string]string, error) {
	var disk, memory, clients, servers report
	err := errors.Join(disk.load(files.Disk), memory.load(files.Memory), clients.load(files.Clients), servers.load(files.Servers))
	if err != nil {
		return nil, err
	}
	err = errors.Join(disk.checkComplete(diskKeys()), memory.checkComplete(quickKeys),
		clients.checkComplete(clientKeys()), servers.checkComplete(workerKeys))
	if err != nil {
		return nil, err
	}
	growth := []harness.Metric{harness.PerRecord, harness.CPUPerRecord, harness.OpenTime, harness.Memory, harness.OpenFiles}
	return map[string]string{
		"machine":   disk.machineTable(),
		"synced":    disk.beside(syncedKeys),
		"written":   disk.beside(writtenKeys),
		"reads":     disk.beside(readKeys),
		"jobs":      disk.jobTable(jobKeys, "bbolt", "JetStream", "goqite"),
		"river":     disk.jobTable(riverKeys, "River, SQLite", "River, PostgreSQL", "River, PostgreSQL, batched"),
		"idle":      disk.idleSentence(),
		"workers":   servers.workerTable(),
		"remote":    servers.remoteTable(),
		"takeover":  servers.takeoverTable(),
		"workflows": disk.workflowTable(),
		"quick":     quickTable(&disk, &memory),
		"clients":   clients.clientTable(),
		"latency":   disk.row("P5/1").bySystem(harness.P50, harness.P99, harness.P999, harness.CPUPerRecord, harness.DiskPerRecord),
		"growth":    disk.byRow(growthKeys, growth),
		"embedded":  disk.row("embed").bySystem(harness.BinaryBytes, harness.Modules, harness.Memory, harness.DiskBytes),
	}, nil
}

func (rep *report) checkComplete(keys []string) error {
	for _, key := range keys {
		if r := rep.row(key); r.score(r.best(Subject)) == 0 {
			return errors.Join(fmt.Errorf("the results have no figure of Runnel in the row %s", key), rep.failures())
		}
	}
	return rep.failures()
}

// row returns the result with a key, or the zero result.
func (rep *report) row(key string) result {
	for _, r := range rep.Results {
		if r.Name == key {
			return r
		}
	}
	return result{}
}

// withCPU is an entry's figure, followed by its CPU time for each record. Beside a delay, that would mostly count the pauses.
func (r result) withCPU(e entry) string {
	cpu := e.Median.Show(harness.CPUPerRecord)
	if cpu == "" || (r.headline() != harness.Rate && r.headline() != harness.PerRecord) {
		return r.figure(e)
	}
	return r.figure(e) + ", " + cpu
}

// subjectFigure is Runnel's figure and CPU time, with a mark if its rounds overlap with those of the best alternative.
func (r result) subjectFigure() string {
	subject := r.best(Subject)
	if subject.Rounds.Overlaps(r.best(Peer).Rounds, r.headline()) {
		return r.withCPU(subject) + ` \*`
	}
	return r.withCPU(subject)
}

// alternative shows the best peer with its name, and with its durability if that is not the row's.
func (r result) alternative(show func(entry) string) string {
	peer := r.best(Peer)
	switch {
	case r.figure(peer) == "":
		return ""
	case peer.Durability != r.Durability():
		return fmt.Sprintf("%s (%s, %s)", show(peer), peer.System, peer.Durability)
	}
	return fmt.Sprintf("%s (%s)", show(peer), peer.System)
}

// entry returns that of a system, or the zero entry.
func (r result) entry(system string) entry {
	for _, e := range r.Entries {
		if e.System == system {
			return e
		}
	}
	return entry{}
}

// ratio is Runnel's median speed divided by that of the best alternative, followed by the range of the rounds.
func (r result) ratio() string {
	return fmt.Sprintf("%.2f (%s)", r.score(r.best(Subject))/r.score(r.best(Peer)), formatRange(r.roundRatios()))
}

// roundRatios returns, for each round, Runnel's speed divided by that of the best alternative.
func (r result) roundRatios() (ratios []float64) {
	own, peer := r.best(Subject).Rounds, r.best(Peer).Rounds
	for round := range min(len(own), len(peer)) {
		ratios = append(ratios, r.sampleScore(own[round])/r.sampleScore(peer[round]))
	}
	return ratios
}

// formatRange shows the lowest and the highest of some ratios, or nothing if there are none.
func formatRange(ratios []float64) string {
	if len(ratios) == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f to %.2f", slices.Min(ratios), slices.Max(ratios))
}

func (rep *report) machineTable() string {
	e := rep.Environment
	var versions []string
	for _, s := range rep.Systems {
		if s.Version != "" {
			versions = append(versions, s.Name+" "+pseudoVersion.ReplaceAllString(s.Version, "$1"))
		}
	}
	table := harness.Table{Head: []string{"Part", "What was used"}}
	table.Add("Processor", fmt.Sprintf("%d cores, %s", e.GOMAXPROCS, e.CPU))
	table.Add("System", fmt.Sprintf("%s/%s, kernel %s, %s", e.OS, e.Arch, kernelVersion.FindString(e.Kernel), e.Go))
	table.Add("File system", e.FileSystem)
	table.Add("Alternatives", strings.Join(versions, ", "))
	return table.Compact()
}

var (
	pseudoVersion = regexp.MustCompile(`^v.*\d{14}-([0-9a-f]{7}).*`) // the group is the commit
	kernelVersion = regexp.MustCompile(`^\d+\.\d+`)
)

func (rep *report) workflowTable() string {
	table := harness.Table{Head: []string{"Work", "Runnel", "Alternative", "Syncs each", "Key"}}
	for _, key := range slices.Concat(workflowKeys, postgresKeys) {
		if r := rep.row(key); r.Name != "" {
			table.Add(r.Title, r.subjectFigure(), r.alternative(r.withCPU), r.best(Subject).Median.Show(harness.Syncs), key)
		}
	}
	return table.Compact()
}

// beside has Runnel beside the best alternative and the machine.
func (rep *report) beside(keys []string) string {
	table := harness.Table{Head: []string{"Work", "Runnel", "Best alternative", "Machine", "Syncs each", "Key"}}
	for _, key := range keys {
		r := rep.row(key)
		syncs := r.best(Subject).Median.Show(harness.Syncs)
		table.Add(r.Title, r.subjectFigure(), r.alternative(r.withCPU), r.withCPU(r.best(Limit)), syncs, key)
	}
	return table.Compact()
}

// jobTable has a column for Runnel and for each of the named queues.
func (rep *report) jobTable(keys []string, queues ...string) string {
	table := harness.Table{Head: slices.Concat([]string{"Work", "Runnel"}, queues, []string{"Key"})}
	for _, key := range keys {
		r := rep.row(key)
		if r.Name == "" {
			continue
		}
		cells := []string{r.Title, r.subjectFigure()}
		for _, name := range queues {
			cells = append(cells, r.withCPU(r.entry(name)))
		}
		table.Add(append(cells, key)...)
	}
	return table.Compact()
}

func (rep *report) idleSentence() string {
	perSecond := rep.row(idleKey).best(Subject).Median[harness.IdleCPU]
	return fmt.Sprintf("An idle engine with ten queues, a scheduler and an outbox in SQLite takes %s of CPU time each second (%s).\n",
		harness.IdleCPU.Format(perSecond), idleKey)
}

func (rep *report) clientTable() string {
	table := harness.Table{Head: []string{"Work", "Runnel, in memory", "kfake, in memory", "Runnel, TCP", "kfake, TCP"}}
	for _, line := range clientLines {
		pipe, tcp := rep.row("clients/pipe/"+line.key), rep.row("clients/tcp/"+line.key)
		table.Add(line.title, pipe.subjectFigure(), pipe.withCPU(pipe.best(Peer)), tcp.subjectFigure(), tcp.withCPU(tcp.best(Peer)))
	}
	return table.Compact()
}

func quickTable(disk, memory *report) string {
	table := harness.Table{
		Head: []string{"Work", "Runnel", "Best alternative", "Machine", "Ratio", "Ratio on the disk", "Key"},
	}
	for _, key := range quickKeys {
		r := memory.row(key)
		limit := r.withCPU(r.best(Limit))
		table.Add(r.Title, r.subjectFigure(), r.alternative(r.withCPU), limit, r.ratio(), disk.row(key).ratio(), key)
	}
	return table.Compact()
}

// bySystem has a line for each system of a row, in the order of the first metric.
func (r result) bySystem(metrics ...harness.Metric) string {
	table := metricTable("System", metrics)
	byFirst := func(a, b entry) int { return cmp.Compare(a.Median[metrics[0]], b.Median[metrics[0]]) }
	for _, e := range slices.SortedStableFunc(slices.Values(r.Entries), byFirst) {
		table.Add(e.line(e.System, metrics)...)
	}
	return table.Compact()
}

// byRow has a line of Runnel's figures for each key.
func (rep *report) byRow(keys []string, metrics []harness.Metric) string {
	table := metricTable("Work", metrics)
	for _, key := range keys {
		r := rep.row(key)
		table.Add(r.best(Subject).line(r.Title, metrics)...)
	}
	return table.Compact()
}

func metricTable(first string, metrics []harness.Metric) *harness.Table {
	table := &harness.Table{Head: []string{first}}
	for _, m := range metrics {
		i := slices.IndexFunc(harness.Columns, func(c harness.Column) bool { return c.Metric == m })
		table.Head = append(table.Head, harness.Columns[i].Title)
	}
	return table
}

func (e entry) line(first string, metrics []harness.Metric) []string {
	cells := []string{first}
	for _, m := range metrics {
		cells = append(cells, e.show(m))
	}
	return cells
}
