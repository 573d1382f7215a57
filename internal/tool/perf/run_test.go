package perf

import (
	"bytes"
	"context"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/internal/tool/stats"
	"github.com/runnelmq/runnel/stream"
)

// In these sweeps, a producer sends up to 400 records a second, and a worker runs 100 jobs.
func TestSweep(t *testing.T) {
	kit.Slow(t)
	for _, c := range []struct {
		words, sweep, want string
		isFailed           bool
	}{
		{sweep: "workers=16,1,2,4,8", want: "stops rising at workers=4, with 400 /s"},
		{words: "workers=1 job-time=100ms", sweep: "members=30,31,32", want: "still rises at members=32"},
		{sweep: "workers=1,2,3", want: "still rises at workers=3, with 300 /s"},
		{words: "workers=2", sweep: "jobTime=10ms,20ms", want: "stops rising at job-time=10ms, with 200 /s: higher values add less than a " +
			"tenth, or only noise. At 20ms it has fallen to 100 /s."},
		{words: "workers=8", sweep: "record-size=100,1000", want: "still rises at record-size=1000, with 391 KiB/s"},
		{words: "workers=8", sweep: "acks=1,all", want: "The difference from all is noise"},
		{words: "rate=250", sweep: "workers=2,3,4", want: "workers=3 is the lowest value that carries 250 /s. These do too: 4."},
		{words: "rate=250 goal=p99=1ms", sweep: "workers=3,4", want: "No value of workers carries 250 /s with a p99 of", isFailed: true},
		{words: "rate=100 workers=2", sweep: "goal=p99=1us,p99=1s", want: "lowest value that carries 100 /s with a p99 of at most 1s"},
		{words: "rate=390", sweep: "workers=1,2", want: "No value of workers carries 390 /s. The rate still rises at workers=2"},
		{words: "workers=2", sweep: "rate=50,150,300", want: "It carries 150 /s. It does not carry 300 /s: that keeps 3 workers busy"},
		{words: "workers=2", sweep: "rate=50,150", want: "each rate up to 150 /s"},
	} {
		withLab(t, func(l *lab) {
			l.cost = 2500 * time.Microsecond
			// The odd warm-up keeps the measurement's ends from the instants at which jobs finish, where a count would race with them.
			o := l.options("job-time=10ms warmup=1001ms duration=2s " + c.words)
			o.Sweep = c.sweep
			rep := l.run(o)
			kit.Contains(l, rep.Findings[0], c.want)
			kit.Eq(l, "failed", rep.IsFailed, c.isFailed)
		})
	}
}

// A rise that the rounds' spread explains is none, and a dip does not hide a later rise.
func TestCurveIgnoresNoise(t *testing.T) {
	for want, figures := range map[string][][]float64{
		"stops rising at partitions=1": {{90, 100, 130}, {120, 125, 126}, {100, 105, 108}},
		"still rises at partitions=3":  {{99, 100, 101}, {79, 80, 81}, {119, 120, 121}},
		"stops rising at partitions=2": {{99, 100, 101}, {199, 200, 201}, {214, 215, 216}},
	} {
		plan := kit.Must(NewPlan(Options{Workload: workloadOf(t, ""), Sweep: "partitions=1,2,3"}))(t)
		rep := &Report{Sweep: "partitions", plan: plan}
		for i, pt := range plan.points {
			rep.Rows = append(rep.Rows, &Row{Value: pt.value, Figures: figures[i], Figure: figures[i][1], point: pt})
		}
		kit.Contains(t, rep.findingOf(rep.Rows), want)
	}
}

func TestSearch(t *testing.T) {
	// Each tenth record stalls the producer for 20 ms. That is the capacity's cause, and above 50 records a second it delays other records.
	slowTenth := func(n int64, r *stream.Record) []stream.Record {
		if n%10 == 0 {
			time.Sleep(20 * ms)
		}
		return []stream.Record{*r}
	}
	for goal, want := range map[string]struct{ least, most float64 }{
		"p99=100ms": {450, 505}, "p85=1ms": {47, 53}, "p99=1ms": {0, 0},
	} {
		withLab(t, func(l *lab) {
			l.send = slowTenth
			rep := l.run(l.options("send=wait warmup=0s duration=2s goal=" + goal))
			between(l, "the rate for "+goal, rep.Rows[0].Figure, want.least, want.most)
			kit.Eq(l, "failed", rep.IsFailed, want.most == 0)
			between(l, "trials", int64(len(rep.Rows[0].Trials)), 1, 9)
			if rep.IsFailed {
				kit.Contains(l, rep.Findings[0], "No rate lasts with a p99 of at most 1ms")
			}
		})
	}
}

// Targets and values take turns within each round.
func TestTargetsTakeTurns(t *testing.T) {
	withLab(t, func(l *lab) {
		o := l.options("workers=8 warmup=0s duration=1s")
		o.Rounds = 2
		o.Sweep = "producers=1,2"
		var order []string
		connect := o.Targets[0].Connect
		o.Targets = nil
		for i, name := range []string{"quick", "slow"} {
			o.Targets = append(o.Targets, Target{Name: name, Connect: func(ctx context.Context, n Needs) (stream.Client, error) {
				l.cost = time.Duration(5+5*i) * ms
				if n.HasQueues {
					order = append(order, name)
				}
				return connect(ctx, n)
			}})
		}
		rep := l.run(o)
		kit.Eq(l, "order", order, slices.Repeat([]string{"quick", "slow"}, 4))
		kit.Contains(l, strings.Join(rep.Findings, "\n"), "slow beside quick: at producers=1, rate 0.50 times (worse); at producers=2")
	})
}

func TestCompareWithASavedResult(t *testing.T) {
	withLab(t, func(l *lab) {
		run := func(words string, cost time.Duration, baseline *Report) *Report {
			l.cost = cost
			o := l.options(words + " send=wait warmup=0s duration=1s")
			o.Rounds = 2
			o.Baseline = baseline
			o.Tolerance = 0.1
			return kit.Must(DecodeReport(bytes.NewReader(kit.Must(json.Marshal(l.run(o)))(l))))(l)
		}
		for _, words := range []string{"", "rate=50"} {
			saved := run(words, 4*ms, nil)
			for cost, want := range map[time.Duration]Verdict{3 * ms: Better, 4200 * time.Microsecond: Noise, 5 * ms: Worse} {
				rep := run(words, cost, saved)
				kit.Eq(l, words+" verdict", rep.Rows[0].Changes[0].Verdict, want)
				kit.Eq(l, words+" failed", rep.IsFailed, want == Worse)
			}
		}

		saved := run("", 4*ms, nil)
		delete(saved.Settings, "per-key") // as in the result of an earlier release
		for want, change := range map[string]func(o *Options){
			`--partitions "1", and this run "4"`: func(o *Options) { o.Workload.Partitions = 4 },
			`--per-key "0", and this run "1"`:    func(o *Options) { o.Workload = workloadOf(l, "send=wait workers=1 per-key=1") },
			"--rounds 2 or more":                 func(o *Options) { o.Rounds = 1 },
			"has 1 targets":                      func(o *Options) { o.Targets = append(o.Targets, o.Targets[0]) },
		} {
			o := l.options("send=wait")
			o.Rounds = 2
			o.Baseline = saved
			change(&o)
			_, err := NewPlan(o)
			kit.Says(l, err, err, want)
		}
	})
}

func TestDifferenceWithinTheSpreadIsNoise(t *testing.T) {
	for want, after := range map[Verdict][]float64{Noise: {80, 85, 86}, Worse: {70, 75, 76}, Better: {125, 126, 127}, Unsure: {10}} {
		kit.Eq(t, "verdict", newChange("rate", []float64{90, 100, 110}, after, 0, Better, Worse).Verdict, want)
	}
	kit.Eq(t, "with a spread of the new rounds", newChange("rate", []float64{99, 100}, []float64{40, 70, 101}, 0, Better, Worse).Verdict, Noise)
}

func TestDiskIsBounded(t *testing.T) {
	withLab(t, func(l *lab) {
		o := l.options("rate=1000 record-size=920 warmup=1m duration=1h")
		o.MaxDisk = 64<<20 + 96<<10 + 4_000_000
		rep := l.run(o)
		kit.Eq(l, "records", rep.Rows[0].Rounds[0].Checked, 2000)
		between(l, "seconds after a short warm-up", rep.Rows[0].Rounds[0].Seconds, 1.4, 1.6)
		kit.Contains(l, strings.Join(l.notes, "\n"), "about 1h1m0s", "at most 67.9 MiB on lab", "ends after 2s; the whole round needs --max-disk 4GiB")
		kit.Contains(l, strings.Join(rep.Warnings, "\n"), "ended early")

		o.Workload.Rate = 0
		_, err := l.try(l.Context(), o)
		kit.Says(l, err, round.ErrNoRoom, "raise --max-disk")

		o.Workload.Backlog = 100 << 30
		_, err = NewPlan(o)
		kit.Says(l, err, err, "pass at least --max-disk 109GiB")
	})
}

func TestQuickProducerMayUseTheRoomOfASlowOne(t *testing.T) {
	withLab(t, func(l *lab) {
		l.cost = time.Millisecond
		l.send = func(_ int64, r *stream.Record) []stream.Record {
			if strings.HasSuffix(r.Topic, "-t1") {
				time.Sleep(100 * time.Millisecond)
			}
			return []stream.Record{*r}
		}
		o := l.options("topics=2 record-size=920 duration=1h")
		o.MaxDisk = 64<<20 + 2*96<<10 + 4_000_000
		kit.Eq(l, "records", l.run(o).Rows[0].Rounds[0].Checked, 2000)
	})
}

func TestPlansThatAreRefused(t *testing.T) {
	for want, c := range map[string]struct{ words, sweep string }{
		`no setting "partition"`:            {sweep: "partition=1,2"},
		"want 2 to 64 values":               {sweep: "partitions"},
		"partitions=0: want a whole":        {sweep: "partitions=0,1"},
		"record-size=1KiB is given twice":   {sweep: "record-size=1024,1KiB"},
		"workers=0: --job-time needs":       {words: "job-time=1ms", sweep: "workers=0,1"},
		"measure different things":          {sweep: "backlog=0,1MB"},
		"--per-key needs a queue":           {words: "per-key=1 keys=even"},
		"--job-ids needs a queue":           {words: "job-ids=true"},
		"--fail-share needs a queue":        {words: "fail-share=0.1"},
		"need readers":                      {words: "groups=0 workers=1"},
		"behind a backlog":                  {words: "backlog=1MB goal=p99=1s"},
		"needs --acks all":                  {words: "transaction=5 acks=1"},
		"2000000 producers, members":        {words: "topics=1000000"},
		"more than 1000000 partitions":      {words: "topics=1000 partitions=2000000000"},
		"missing.txt":                       {words: "payload-file=missing.txt"},
		"randomized values take more than ": {words: "randomized=true record-size=16MiB"},
	} {
		_, err := NewPlan(Options{Workload: workloadOf(t, c.words), Sweep: c.sweep})
		kit.Says(t, err, err, want)
	}
}

func TestWarnings(t *testing.T) {
	for want, c := range map[string]struct {
		words  string
		kind   Kind
		cores  float64
		result round.Result
	}{
		"it used nearly all its CPUs": {kind: Kafka, cores: 1.8, result: round.Result{Signs: round.Signs{Idle: 0.5}}},
		"never had to wait":           {kind: Server, cores: 1},
		"had no CPU to spare":         {kind: Kafka, cores: 1, result: round.Result{MachineBusy: 0.95, Signs: round.Signs{Idle: 0.5}}},
		"each waits for its record":   {words: "send=wait", kind: Embedded, cores: 0.2},
		"busy all the time":           {kind: Embedded, cores: 1.2},
		"woke late": {words: "rate=100", kind: Embedded,
			result: round.Result{Lasts: true, Ack: &stats.Latency{P99: 5 * ms}, Signs: round.Signs{Oversleep: 3 * ms}}},
		"": {kind: Kafka, cores: 0.5, result: round.Result{MachineBusy: 0.4, Signs: round.Signs{Idle: 0.5}}},
	} {
		row := &Row{
			Cores: c.cores, Figures: []float64{1}, Rounds: []round.Result{c.result},
			point: point{workload: workloadOf(t, c.words)}, site: &site{info: TargetInfo{Kind: c.kind}, isInMemory: true},
		}
		got := describeOwnLimit(row, 2)
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
		kit.Contains(t, warningsOf(row, 2)[0], "tmpfs")
	}
}

// The page has each chart, loads nothing, and shows what the user wrote as text.
func TestPage(t *testing.T) {
	for words, titles := range map[string][]string{
		"goal=p99=50ms":          {"The highest rate, by partitions", "The p99, by rate", "until the delivery", "Rate over time", "Backlog over time"},
		"groups=0 rate=0.01":     {"Rate over time"},
		"backlog=1000 rate=100":  {"catching up", "behind a backlog of 1000 B"},
		"rate=100 goal=p90=50ms": {"The acknowledgement, by partitions", "The delivery, by partitions", ">p90<", ">goal<", ">p90 goal<", ">offered<"},
	} {
		withLab(t, func(l *lab) {
			l.cost = 5 * ms
			o := l.options(words + " send=wait name=<script>x</script> duration=1s")
			o.Sweep = "partitions=1,2"
			o.Targets[0].Name = "<img>"
			var page strings.Builder
			kit.Check(l, l.run(o).WritePage(&page))
			kit.Contains(l, page.String(), append(titles, "&lt;script&gt;x", "&lt;img&gt;")...)
			kit.Eq(l, "what must not be there", regexp.MustCompile(`<script|<img|src=|href=|url\(|NaN|Inf`).FindString(page.String()), "")
		})
	}
}

func TestPageBeginsWithTheWorkloadInWords(t *testing.T) {
	withLab(t, func(l *lab) {
		o := l.options("rate=20 producers=2 keys=skewed per-key=1 job-time=5ms job-ids=true fail-share=0.01 goal=p99=2s duration=1s")
		o.Sweep = "workers=4,8,16"
		var page strings.Builder
		kit.Check(l, l.run(o).WritePage(&page))
		top, _, _ := strings.Cut(page.String(), `<p class="finding">`)
		kit.Contains(l, top, "2 producers send records of 100 B to a topic with 1 partition, at 20 a second.",
			"The hottest of their 10,000 keys has 15.1 % of them.", "They run as jobs in 1 queue, on 4 workers. A job takes 5ms.",
			"at most 1 job runs at a time", "1 % fail once", "a p99 of at most 2s", "with workers set to 8 and 16.",
			"The command ran on", "an acknowledged record survives")
	})
}

// No saved result makes a comparison panic.
func FuzzBaseline(f *testing.F) {
	f.Add(`{"format":1,"complete":true,"settings":{"rate":"5","randomized":"true","random-values":"1"},"targets":[{}],` +
		`"rows":[{"figures":[1,0],"rounds":[{"ack_ns":{"p99":5}},{}]}]}`)
	f.Add(`{"format":1,"complete":true,"targets":[{}],"rows":[null]}`)
	f.Fuzz(func(t *testing.T, text string) {
		baseline, err := DecodeReport(strings.NewReader(text))
		if err != nil {
			return
		}
		target := Target{Connect: func(context.Context, Needs) (stream.Client, error) { return nil, nil }}
		plan, err := NewPlan(Options{Workload: workloadOf(t, "rate=5 randomized=true random-values=1"), Targets: []Target{target}, Baseline: baseline})
		if err != nil {
			return
		}
		row := &Row{Figures: []float64{1, 2}, Rounds: []round.Result{{Ack: &stats.Latency{}}}, point: plan.points[0], site: &site{}}
		rep := &Report{Targets: []TargetInfo{{}}, Rows: []*Row{row}, plan: plan}
		rep.compare(baseline)
		kit.Must(json.Marshal(rep))(t)
	})
}

func TestGoalCountsBothTimes(t *testing.T) {
	for _, times := range [][2]time.Duration{{ms, 20 * ms}, {20 * ms, ms}} {
		var h round.Histograms
		h.Ack().Add(times[0])
		h.Delivery().Add(times[1])
		kit.Eq(t, "trial", judge(workloadOf(t, "goal=p99=10ms"), true, &h), Trial{Latency: 20 * ms, Lasts: true})
	}
}
