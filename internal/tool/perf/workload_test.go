package perf

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
)

// allKeys has each key of the OpenMessaging Benchmark, and each further one.
const allKeys = `# The orders at noon.
name: "Orders: noon"
topics: 2
partitionsPerTopic: 12
keyDistributor: "KEY_ROUND_ROBIN"
messageSize: 6
payloadFile: values/order.bin
useRandomizedPayloads: false
randomBytesRatio: 0.25
randomizedPayloadPoolSize: 10
subscriptionsPerTopic: &two 2
consumerPerSubscription: *two
producersPerTopic: 3
producerRate: 40_000 # a second
consumerBacklogSizeGB: 2
backlogDrainRatio: 0.9
testDurationMinutes: 20
warmupDurationMinutes:

send: wait
acks: all
recordsPerTransaction: 5
compression: LZ4
linger: 2ms
batchSize: 64KiB
keyCount: 50
workers: 4
jobTime: 1.5ms
goal: p99.9=20ms
perKey: 2
jobIds: true
failShare: 0.01
`

func parse(t testing.TB, text string) workload.Workload {
	t.Helper()
	w, _, err := workload.Parse([]byte(text))
	kit.Check(t, err)
	return w
}

func TestFileHasEachSetting(t *testing.T) {
	want := workloadOf(t, `topics=2 partitions=12 keys=even record-size=6 payload-file=values/order.bin random-share=0.25 random-values=10
		groups=2 members=2 producers=3 rate=40k backlog=1GiB drain-share=0.9 duration=20m warmup=1m0.00075s send=wait transaction=5 compression=lz4
		linger=2ms batch-size=65536 key-count=50 workers=4 job-time=1500us goal=p99.9=20ms per-key=2 job-ids=true fail-share=0.01`)
	want.Name = "Orders: noon"
	var utf16 []byte
	for _, c := range "\ufeff" + allKeys {
		utf16 = append(utf16, byte(c), byte(c>>8))
	}
	for _, text := range []string{allKeys, "\ufeff" + strings.ReplaceAll(allKeys, "\n", "\r\n"), string(utf16), "---\n" + allKeys + "---\n"} {
		kit.Eq(t, "settings", parse(t, text).Texts(), want.Texts())
	}
	for _, s := range workload.Settings {
		kit.Contains(t, allKeys, "\n"+s.Key+":")
	}
}

func TestShorterDurationShortensTheWarmup(t *testing.T) {
	duration := kit.Must(workload.Find("duration"))(t)
	for text, want := range map[string]time.Duration{
		"testDurationMinutes: 15": 3 * time.Second, "warmupDurationMinutes: 0": 0, "warmupDurationMinutes: 10s": 10 * time.Second,
	} {
		w := parse(t, text)
		kit.Eq(t, text, kit.Must(w.With(duration, "15s"))(t).Warmup(), want)
	}
}

func TestBadFilesAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		"topics: 1\npartitons: 4":        `line 2: unknown key "partitons"; use partitionsPerTopic`,
		"wokrers: 4":                     "use workers",
		"producer_rate: 4":               "use producerRate",
		"consumersPerSubscriptions: 4":   "use consumerPerSubscription",
		"testDuration: 4":                "use testDurationMinutes",
		"messageSizeDistribution: {}":    "use messageSize",
		"partitions: 4":                  "use partitionsPerTopic",
		"topics: 1\ntopics: 2":           "line 2: topics is given twice",
		"partitionsPerTopic: [1, 4]":     "--sweep partitions=",
		"messageSize: -1":                "line 1: messageSize: want a size",
		"messageSize: 17MiB":             "up to 16 MiB",
		"producerRate: NaN":              "producerRate: want 0, or",
		"jobTime: 5":                     "with its unit",
		"goal: p99.99=1ms":               "up to one decimal",
		"keyDistributor: ZIPF":           "none, even, random, skewed",
		"topics: 1\n---\ntopics: 2":      "more than one YAML document",
		"# only a comment":               "want lines such as",
		"- topics":                       "want lines such as",
		"topics: 1\n\tname: a":           "line 2",
		strings.Repeat("# a\n", 1<<18+1): "larger than 1 MiB",
	} {
		_, _, err := workload.Parse([]byte(text))
		kit.Says(t, err, err, want)
	}
}

func TestFileIsReadAsTheBenchmarkReadsIt(t *testing.T) {
	w, notes, err := workload.Parse([]byte(
		"date: 2026-03-01\nconsumerBacklogSizeGB: 6\nsubscriptionType: [a, b]\nsubscriptionsPerTopic: 3\nproducerRate: 10000000\ndate: again"))
	kit.Check(t, err)
	kit.Eq(t, "rate", w.Rate, 0)
	kit.Contains(t, strings.Join(notes, "\n"), "no effect: date, subscriptionType\n", "means no limit")

	with := func(flag, text string) workload.Workload {
		return kit.Must(w.With(kit.Must(workload.Find(flag))(t), text))(t)
	}
	kit.Eq(t, "the backlog of each group", w.Backlog, 2<<30)
	kit.Eq(t, "the backlog of each of fewer groups", with("groups", "2").Backlog, 3<<30)
	kit.Eq(t, "the backlog of a flag", with("backlog", "6GiB").Backlog, 6<<30)
	kit.Eq(t, "the rate of a flag", with("rate", "10M").Rate, 1e7)
}

func TestEndlessPayloadFileIsRefused(t *testing.T) {
	kit.LongOnly(t, "reads 256 MiB")
	if _, err := os.Stat("/dev/zero"); err != nil {
		t.Skip(err)
	}
	file := filepath.Join(t.TempDir(), "load.yaml")
	kit.Check(t, os.WriteFile(file, []byte("payloadFile: /dev/zero\nmessageSize: 0"), 0o666))
	w, _, err := workload.Load(file)
	kit.Check(t, err)
	_, err = w.Values()
	kit.Says(t, err, err, "larger than 256 MiB")
}

func TestValues(t *testing.T) {
	top := t.TempDir()
	write := func(name, text string) string {
		name = filepath.Join(top, name)
		kit.Check(t, os.MkdirAll(filepath.Dir(name), 0o777))
		kit.Check(t, os.WriteFile(name, []byte(text), 0o666))
		return name
	}
	valuesOf := func(w workload.Workload) string { return string(bytes.Join(kit.Must(w.Values())(t), []byte("|"))) }
	file := write("workloads/more/noon.yaml", allKeys)
	w, _, err := workload.Load(file)
	kit.Check(t, err)
	_, err = w.Values()
	kit.Says(t, err, os.ErrNotExist, "values/order.bin")

	payload := write("values/order.bin", "ab\r\ncd")
	kit.Eq(t, "a file of messageSize bytes", valuesOf(w), "ab\r\ncd")
	kit.Eq(t, "the file of a flag", valuesOf(kit.Must(w.With(kit.Must(workload.Find("payload-file"))(t), payload))(t)), "ab|cd")
	write("values/order.bin", "ab\r\ncde\n")
	kit.Eq(t, "a file of lines", valuesOf(w), "ab|cde")
	sized := kit.Must(w.With(kit.Must(workload.Find("record-size"))(t), "1000"))(t)
	kit.Eq(t, "the size of a flag", len(kit.Must(sized.Values())(t)[0]), 1000)

	random := kit.Must(workloadOf(t, "randomized=true random-share=0.25 random-values=3 record-size=400").Values())(t)
	kit.Eq(t, "randomized values", len(random), 3)
	between(t, "random bytes", int64(len(bytes.TrimRight(random[2], "\x00"))), 95, 100)
}

// The settings of a file that loads can be given as flags.
func FuzzParse(f *testing.F) {
	f.Add([]byte(allKeys))
	f.Add([]byte("a: &a [*a]\n---\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		w, _, err := workload.Parse(text)
		if err != nil {
			return
		}
		_ = w.Check()
		for _, s := range workload.Settings {
			kit.Eq(t, s.Flag, s.Get(kit.Must(workload.Default().With(s, s.Get(w)))(t)), s.Get(w))
		}
	})
}
