package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/perf"
	"github.com/runnelmq/runnel/stream/wire"
)

// A run works on a directory, a Runnel server and Kafka in turn, and leaves each as it was.
func TestPerfRun(t *testing.T) {
	kit.Slow(t)
	onEachServer(t, func(t *testing.T, isKafka bool) {
		f := newServers(t, isKafka, fillOrders)
		client := f.connect("test", false)
		defer client.Close()
		names := func() (all []string) {
			for _, topic := range kit.Must(client.Admin().Topics(t.Context()))(t) {
				all = append(all, topic.Name)
			}
			for _, group := range kit.Must(client.Admin().Groups(t.Context()))(t) {
				all = append(all, group.Group)
			}
			return all
		}
		before := names()
		kind := map[bool]string{false: "a Runnel server", true: "Apache Kafka"}[isKafka]
		const run = "perf run $TMP/new/scratch --servers $BROKER --rate 50 --duration 1s "
		for _, flags := range []string{"--partitions 2 --members 2 --keys even", "--workers 2 --job-time 5ms", "--transaction 5 --backlog 2000",
			"--workers 2 --keys even --per-key 1 --job-ids true --fail-share 0.1 --send wait --producers 8"} {
			output := f.expect(run+"--rounds 1 "+flags, 0, kind, "Runnel in this process", "an acknowledged record survives", "none was lost")
			kit.Eq(t, "rows that keep up", strings.Count(output, "keeps up"), 2)
		}
		applied := map[bool]string{false: "--replication-factor 1 has no effect", true: "Apache Kafka, with --replication-factor 1"}[isKafka]
		f.expect(run+"--rounds 1 --replication-factor 1", 0, applied)
		kit.Eq(t, "topics and groups", names(), before)
		_, err := os.Stat(filepath.Join(f.tmp, "new"))
		kit.Is(t, err, os.ErrNotExist)
	})
}

// A file's settings yield to flags. The result can be saved, compared and looked at.
func TestPerfRunFiles(t *testing.T) {
	kit.Slow(t)
	atTestTime(t, func(t *testing.T) {
		f := newFixture(t, beside, fillOrders)
		path := func(name string) string { return filepath.Join(f.tmp, name) }
		kit.Check(t, os.WriteFile(path("load.yaml"), []byte("producerRate: 40\nworkers: 1\ntestDurationMinutes: 15\n"), 0o600))
		const run = "perf run $DIR --duration 1s --workload $TMP/load.yaml "
		f.expect(run+"--dry-run", 0, "--workers 1 --rate 40 --duration 1s --rounds 3", "about 4s", "stores at most")

		f.expect(run+"--job-time 1ms --save $TMP/a.json --report $TMP/a.html", 0, "It carries 40 /s.")
		kit.Contains(t, string(kit.Must(os.ReadFile(path("a.html")))(t)), "<svg", "It carries 40 /s.")
		f.expect(run+"--job-time 1ms --compare $TMP/a.json", 0, "(noise)")
		f.expect(run+"--job-time 2ms --compare $TMP/a.json", 2, `--job-time "1ms", and this run "2ms"`)
		f.expect(run+"--job-time 50ms --goal p99=10ms --rounds 1", 1, "falls behind")

		stdout, _, _ := f.run(run+"--job-time 50ms --json --rounds 2", "")
		var slow perf.Report
		kit.Check(t, json.Unmarshal([]byte(stdout), &slow))
		kit.Eq(t, "rate", slow.Rows[0].Figure < 25, true)
		slow.Rows[0].Figures = []float64{40, 40}
		kit.Check(t, os.WriteFile(path("b.json"), kit.Must(json.Marshal(slow))(t), 0o600))
		f.expect(run+"--job-time 50ms --compare $TMP/b.json", 1, "(worse)")
		f.expect(run+"--job-time 50ms --compare $TMP/b.json --tolerance 60%", 0, "(noise)")

		for flags, want := range map[string]string{
			"--compare $TMP/load.yaml":     "is not a whole result",
			"--report $TMP/missing/a.html": "--report: open",
			"--save $TMP":                  "--save: open",
			"--save $TMP/load.yaml":        "would overwrite",
			"localhost:9092":               "a server follows --servers",
			"--tolerance 10":               "such as 0.1 or 10%",
			"--tls":                        "--tls needs --servers",
			"--max-disk 900TiB":            "that are free",
			"--partitions 0":               "want a whole number from 1",
			"$TMP/load.yaml":               "follows --workload",
		} {
			f.expect(run+flags, 2, want)
		}
		f.expect("perf run", 2, "a directory or --servers is missing")
		kit.Eq(t, "left in the data directory", kit.Must(filepath.Glob(filepath.Join(f.dir, "runnel-perf*")))(t), nil)
	})
}

// The report promises a sync only if the server says that it waits for one.
func TestPerfRunAsksTheServer(t *testing.T) {
	for acksBeforeSync, want := range map[bool]string{false: "survives a power cut", true: "no power cut: the server has --ack-before-sync"} {
		atTestTime(t, func(t *testing.T) {
			f := newServers(t, false, nil)
			var network kfake.VirtualNetwork
			listener := kit.Must(network.Listen("tcp", f.broker))(t)
			options := wire.Options{AckBeforeSync: acksBeforeSync, AllowRemote: true, Advertise: f.broker}
			server := kit.Must(wire.Serve(f.engine, listener, &options))(t)
			defer server.Close()
			f.servers.Dial = server.Dial
			f.expect("perf run --servers $BROKER --rate 50 --duration 1s --rounds 1", 0, want)
		})
	}
}
