package perf

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/internal/tool/perf/round"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

const ms = time.Millisecond

// Each kind of workload keeps its rate, has each record checked, and leaves nothing behind.
func TestWorkloadsKeepTheirRate(t *testing.T) {
	for _, words := range []string{
		"", "send=wait producers=7", "acks=0", "acks=1 compression=zstd linger=5ms", "groups=0", "record-size=3", "randomized=true",
		"topics=3 partitions=5 producers=2 groups=2 members=3 keys=skewed", "partitions=2 members=4 keys=random",
		"transaction=10 producers=3 partitions=4 keys=even", "transaction=3 send=wait",
		"workers=8 job-time=10ms members=2 groups=2", "workers=2 transaction=5",
		"workers=8 keys=random per-key=1 job-ids=true", "workers=8 job-ids=true send=wait producers=4", "workers=2 job-ids=true send=wait acks=0",
	} {
		t.Run(words, func(t *testing.T) {
			withLab(t, func(l *lab) {
				row := l.run(l.options(words + " rate=400 warmup=500ms duration=2s")).Rows[0]
				between(l, "rate", row.Figure, 380, 400)
				kit.Eq(l, "lasts", row.Lasts, true)
				kit.Eq(l, "checked", row.Rounds[0].Checked, 1000)
				kit.Eq(l, "timed acks", row.histograms.Ack().Count(), 800)
				kit.Eq(l, "timed deliveries", row.histograms.Delivery().Count(), 800*int64(row.point.workload.Groups))
				between(l, "slowest ack", row.Ack.Max, 0, 100*ms)
			})
		})
	}
}

// A rate at which records share their clock is kept too, and so is a record above the default limit of 1 MiB.
func TestExtremeWorkloads(t *testing.T) {
	withLab(t, func(l *lab) {
		row := l.run(l.options("rate=500k acks=1 record-size=16 warmup=0s duration=100ms")).Rows[0]
		between(l, "timed deliveries", row.histograms.Delivery().Count(), 50_000, 50_005)
		kit.Eq(l, "timed acks", row.histograms.Ack().Count(), row.histograms.Delivery().Count())

		kit.Eq(l, "large records", l.run(l.options("rate=2 record-size=2MiB warmup=0s duration=1s")).Rows[0].Rounds[0].Checked, 2)
		slow := l.run(l.options("rate=0.5 transaction=1000 warmup=0s duration=3m")).Rows[0]
		between(l, "the longest transaction", slow.Ack.Max, 10*time.Second, 12*time.Second)
	})
}

// On a machine that is busy enough, the measurement begins after its last record was due. The backlog then no longer grows.
func TestRoundThatFinishesNothingDoesNotLast(t *testing.T) {
	withLab(t, func(l *lab) {
		l.cost = 20 * time.Second
		o := l.options("rate=100 warmup=1s duration=1s")
		o.Progress = func(phase string, _ int64) {
			if strings.Contains(phase, "warming up") {
				time.Sleep(5 * time.Second)
			}
		}
		kit.Eq(l, "lasts", l.run(o).Rows[0].Lasts, false)
	})
}

func TestKeys(t *testing.T) {
	for keys, want := range map[string]struct{ different, leastOfTop, mostOfTop int64 }{
		"none": {1, 2000, 2000}, "even": {20, 100, 100}, "random": {20, 101, 150}, "skewed": {20, 500, 800},
	} {
		withLab(t, func(l *lab) {
			counts := map[string]int64{}
			l.send = func(_ int64, r *stream.Record) []stream.Record {
				counts[string(r.Key)]++
				return []stream.Record{*r}
			}
			l.run(l.options("rate=2000 warmup=0s duration=1s key-count=20 keys=" + keys))
			kit.Eq(l, keys, int64(len(counts)), want.different)
			between(l, "the most frequent of "+keys, slices.Max(slices.Collect(maps.Values(counts))), want.leastOfTop, want.mostOfTop)
		})
	}
}

// A stall of one second holds up a hundred records, also those that the producer could not send meanwhile. It shows although only one round
// has it, and although the round is over before it ends.
func TestStallShowsInThePercentiles(t *testing.T) {
	for name, c := range map[string]struct {
		words    string
		at       int64
		inReader bool
	}{
		"bulk": {at: 100}, "wait": {words: "send=wait", at: 100}, "queue": {words: "workers=2", at: 100},
		"reader": {at: 100, inReader: true}, "at the end": {at: 450},
	} {
		t.Run(name, func(t *testing.T) {
			withLab(t, func(l *lab) {
				stall := func(n int64) {
					if n == c.at {
						time.Sleep(time.Second)
					}
				}
				l.polled = stall
				if !c.inReader {
					l.polled = nil
					l.send = func(n int64, r *stream.Record) []stream.Record {
						stall(n)
						return []stream.Record{*r}
					}
				}
				o := l.options(c.words + " rate=100 warmup=0s duration=5s")
				o.Rounds = 3
				row := l.run(o).Rows[0]
				between(l, "p50", row.Delivery.P50, 0, 10*ms)
				between(l, "p99 of the delivery", row.Delivery.P99, 830*ms, 880*ms)
				between(l, "max", row.Delivery.Max, time.Second, 1010*ms)
				kit.Eq(l, "the acks are held up", row.Ack.P99 > 830*ms, !c.inReader)
				kit.Eq(l, "lasts", row.Lasts, true)
			})
		})
	}
}

func TestPlantedFaultsFailTheRun(t *testing.T) {
	var held stream.Record
	faults := map[string]func(n int64, r *stream.Record) []stream.Record{
		"lacks 1 of the 200 records of producer 0, first record 69": func(n int64, r *stream.Record) []stream.Record {
			return []stream.Record{*r}[:min(max(n-70, 70-n), 1)]
		},
		"lacks 1 of the 200 records of producer 0, first record 199": func(n int64, r *stream.Record) []stream.Record {
			return []stream.Record{*r}[:min(200-n, 1)]
		},
		"record 69 of producer 0 a second time": func(n int64, r *stream.Record) []stream.Record {
			if n == 70 {
				return []stream.Record{*r, *r}
			}
			return []stream.Record{*r}
		},
		"record 0 of producer 0 a second time": func(n int64, r *stream.Record) []stream.Record {
			if n == 1 {
				held = copyOf(r)
			} else if n == 150 {
				return []stream.Record{held, *r}
			}
			return []stream.Record{*r}
		},
		"record 69 of producer 0 out of order, after record 70": func(n int64, r *stream.Record) []stream.Record {
			switch n {
			case 70:
				held = copyOf(r)
				return nil
			case 71:
				return []stream.Record{*r, held}
			}
			return []stream.Record{*r}
		},
	}
	for want, send := range faults {
		for _, words := range []string{"", "groups=0", "workers=3", "send=wait groups=2"} {
			withLab(t, func(l *lab) {
				l.send = send
				_, err := l.try(l.Context(), l.options(words+" rate=200 warmup=0s duration=1s"))
				if words == "workers=3" && strings.Contains(want, "order") {
					kit.Check(l, err)
				} else {
					kit.Says(l, err, round.ErrFault, want)
				}
			})
		}
	}
}

func TestForeignRecordsFailTheRun(t *testing.T) {
	for _, value := range []string{"short", "of another producer", "\xff\xff\xff\xff\xff\xff\x00\x00 a huge number"} {
		withLab(t, func(l *lab) {
			l.send = func(_ int64, r *stream.Record) []stream.Record {
				return []stream.Record{*r, {Topic: r.Topic, Value: []byte(value)}}
			}
			_, err := l.try(l.Context(), l.options("rate=100"))
			kit.Says(l, err, round.ErrFault, "a record that was not sent")
		})
	}
}

// Above the capacity, the round still ends soon, and the records that it never sends count as late.
func TestOverload(t *testing.T) {
	for _, words := range []string{"", "send=wait", "groups=0"} {
		withLab(t, func(l *lab) {
			l.cost = 10 * ms
			began := time.Now()
			rep := l.run(l.options(words + " rate=1000 warmup=0s duration=4s"))
			between(l, "the run's time", time.Since(began), 6*time.Second, 7*time.Second)
			row := rep.Rows[0]
			between(l, "rate", row.Figure, 99, 100)
			between(l, "timed acks", row.histograms.Ack().Count(), 4000, 4000)
			between(l, "p50", row.Ack.P50, 3*time.Second, 4*time.Second)
			kit.Contains(l, rep.Findings[0], "does not carry 1 k/s")
		})
	}
	withLab(t, func(l *lab) {
		began := time.Now()
		row := l.run(l.options("workers=1 job-time=1s rate=100 warmup=0s duration=4s")).Rows[0]
		between(l, "the time of a run with slow jobs", time.Since(began), 6*time.Second, 7*time.Second)
		kit.Eq(l, "lasts", row.Lasts, false)
	})
	for rate, lasts := range map[string]bool{"99": true, "104": false} {
		withLab(t, func(l *lab) {
			kit.Eq(l, rate+" lasts", l.run(l.options("workers=1 job-time=10ms duration=5s rate=" + rate)).Rows[0].Lasts, lasts)
		})
	}
}

// Without a rate, the producers stay just ahead of the readers, so the rate is the readers'.
func TestProducersFollowTheReaders(t *testing.T) {
	for _, words := range []string{"", "transaction=7 producers=3 partitions=2 keys=even", "send=wait producers=2"} {
		withLab(t, func(l *lab) {
			r := l.run(l.options(words + " workers=5 job-time=10ms warmup=1s duration=4s")).Rows[0].Rounds[0]
			between(l, "rate", r.Rate, 470, 505)
			between(l, "records", r.Checked, 2500, 3500)
			kit.Eq(l, "the readers are behind", r.Signs.AreReadersBehind, true)
		})
	}
}

// The hottest of the skewed keys has 15 % of the jobs, and runs 20 a second. So it allows 132 in all, however many workers there are.
func TestHotKey(t *testing.T) {
	kit.Slow(t)
	const hot = "A hot key is the limit: it has 15.1 % of the jobs"
	for _, c := range []struct {
		words        string
		isMet, isHot bool
	}{
		{words: "rate=200 per-key=0", isMet: true}, {words: "rate=200", isHot: true}, {words: "rate=135", isHot: true},
		{words: "rate=200 per-key=4", isMet: true}, {words: "rate=200 keys=even", isMet: true}, {words: "rate=50", isMet: true},
		{words: "rate=60 goal=p99=20ms", isHot: true}, {words: "rate=50 workers=2"}, {words: "rate=100 fail-share=0.05", isHot: true},
	} {
		withLab(t, func(l *lab) {
			rep := l.run(l.options("job-time=50ms workers=16 keys=skewed per-key=1 goal=p99=500ms duration=10s " + c.words))
			kit.Eq(l, c.words+": the goal is met", rep.Rows[0].IsMet, c.isMet)
			kit.Eq(l, c.words+": the key is named", strings.Contains(strings.Join(rep.Findings, ""), hot), c.isHot)
			if c.words == "rate=200" {
				between(l, "the longest wait", rep.Rows[0].Delivery.Max, time.Second, time.Minute)
			}
		})
	}
	withLab(t, func(l *lab) {
		rep := l.run(l.options("job-time=50ms workers=16 keys=skewed per-key=1"))
		kit.Contains(l, strings.Join(rep.Findings, "\n"), "It carries at most 132 /s", hot)
		rep = l.run(l.options("job-time=50ms workers=16 keys=even key-count=4 per-key=1"))
		between(l, "the rate of four keys", rep.Rows[0].Figure, 75, 80)
		kit.Contains(l, strings.Join(rep.Findings, "\n"), "it has 25 % of the jobs")
	})
}

func TestJobsHaveIDsAndFail(t *testing.T) {
	kit.Slow(t)
	withLab(t, func(l *lab) {
		ids := map[string]bool{}
		l.send = func(_ int64, r *stream.Record) []stream.Record {
			ids[string(r.Headers[0].Value)] = r.Headers[0].Key == stream.HeaderJobID
			return []stream.Record{*r}
		}
		row := l.run(l.options("rate=100 workers=2 job-ids=true fail-share=0.5 warmup=0s duration=2s")).Rows[0]
		kit.Eq(l, "different ids", len(ids), 200)
		kit.Eq(l, "timed deliveries", row.histograms.Delivery().Count(), 200)
	})
	withLab(t, func(l *lab) { // a job that fails takes a worker twice
		between(l, "rate", l.run(l.options("workers=3 job-time=10ms fail-share=0.5")).Rows[0].Figure, 190, 210)
		kit.Contains(l, l.run(l.options("rate=250 workers=3 job-time=10ms fail-share=0.5")).Findings[0], "keeps 4 workers busy")
		kit.Contains(l, l.run(l.options("rate=150 workers=3 job-time=10ms fail-share=0.5")).Findings[0], "It carries 150 /s")
	})
	withLab(t, func(l *lab) {
		l.maxAttempts = 1
		_, err := l.try(l.Context(), l.options("rate=10 workers=1 fail-share=1 warmup=0s duration=1s"))
		kit.Says(l, err, round.ErrFault, "has not retried 10 of its failed jobs")
	})
}

func TestBacklog(t *testing.T) {
	kit.Slow(t)
	for words, want := range map[string]struct{ least, most float64 }{
		"rate=500": {3.6, 4.1}, "rate=0": {1.9, 2.1}, "rate=500 transaction=5": {3.6, 4.1}, "rate=500 drain-share=0.5": {1.9, 2.1},
	} {
		withLab(t, func(l *lab) {
			rep := l.run(l.options(words + " backlog=200000 workers=10 job-time=10ms duration=1s"))
			row := rep.Rows[0]
			between(l, words+": seconds to catch up", row.Rounds[0].CatchUp.Seconds, want.least, want.most)
			between(l, words+": rate", row.Figure, 980, 1020)
			between(l, words+": first backlog", row.Rounds[0].Series[0].Backlog, 1850, 2000)
			kit.Contains(l, rep.Findings[0], "catch up with 195 KiB")
		})
	}
	withLab(t, func(l *lab) {
		row := l.run(l.options("backlog=200000 rate=100 members=2 partitions=2 duration=1s")).Rows[0]
		kit.Eq(l, "a group has caught up", row.Lasts, true)
		between(l, "records", row.Rounds[0].Checked, 2100, 2110)

		kit.Contains(l, l.run(l.options("backlog=10 rate=100")).Findings[0], "catch up with 10 B")

		began := time.Now()
		rep := l.run(l.options("backlog=20000 rate=200 workers=1 job-time=10ms duration=1s"))
		kit.Contains(l, rep.Findings[0], "do not catch up")
		between(l, "the time until it gives up", time.Since(began), 10*time.Second, 15*time.Second)

		rep = l.run(l.options("backlog=20000 rate=100 workers=1 job-time=10ms duration=1s"))
		kit.Eq(l, "a backlog that stays lasts", rep.Rows[0].Lasts, false)

		l.cost = time.Second // writing the backlog outlasts the default of MaxPollInterval
		kit.Contains(l, l.run(l.options("backlog=40000 rate=0.1 duration=1m")).Findings[0], "catch up with")

		l.cost = 0
		l.send = func(int64, *stream.Record) []stream.Record { return nil }
		_, err := l.try(l.Context(), l.options("backlog=20000"))
		kit.Says(l, err, round.ErrFault, "are lost")
	})
}

// At whichever step a run is interrupted, it returns at once and leaves nothing behind.
func TestInterruptLeavesNothing(t *testing.T) {
	kit.Slow(t)
	for _, words := range []string{"topics=20 members=2 partitions=2", "workers=2 job-time=1m", "transaction=1000 backlog=10000", "groups=0"} {
		for step, isOver := 0, false; !isOver; step++ {
			withLab(t, func(l *lab) {
				ctx, cancel := context.WithCancel(l.Context())
				defer cancel()
				var interrupted time.Time
				o := l.options(words + " rate=100 warmup=40ms duration=100ms")
				left := step
				o.Progress = func(string, int64) {
					if left--; left == -1 || step > 15 {
						interrupted = time.Now()
						cancel()
					}
				}
				_, err := l.try(ctx, o)
				isOver = err == nil || step > 15
				if err != nil {
					kit.Is(l, err, context.Canceled)
					between(l, "the time after the interrupt", time.Since(interrupted), 0, time.Second)
				}
			})
		}
	}
}

type brokenAdmin struct {
	stream.Admin
	create, delete error
}

func (a brokenAdmin) CreateTopic(ctx context.Context, name string, c stream.TopicConfig) error {
	return errors.Join(a.Admin.CreateTopic(ctx, name, c), a.create)
}

func (a brokenAdmin) DeleteTopic(ctx context.Context, name string) error {
	return errors.Join(a.Admin.DeleteTopic(ctx, name), a.delete)
}

// An error of the target ends the run with its cause. The rounds before it are reported.
func TestErrorsOfTheTarget(t *testing.T) {
	for _, words := range []string{"", "send=wait", "transaction=5", "backlog=1000"} {
		withLab(t, func(l *lab) {
			o := l.options(words + " rate=100 duration=1s")
			o.Rounds = 2
			lift := func() {}
			o.Progress = func(what string, _ int64) {
				if what == "round 2 of 2, creating topics" {
					lift = streamtest.FillDisk(l, l.engine)
				} else if what == "round 2 of 2, removing topics" {
					lift()
				}
			}
			rep, err := l.try(l.Context(), o)
			kit.Says(l, err, stream.ErrDiskFull, "producing to runnel-perf-")
			kit.Eq(l, "rounds", len(rep.Rows[0].Rounds), 1)
			kit.Eq(l, "findings", len(rep.Findings), 0)
			_, err = DecodeReport(bytes.NewReader(kit.Must(json.Marshal(rep))(l)))
			kit.Says(l, err, err, "ended early")
		})
	}
	withLab(t, func(l *lab) {
		l.admin = brokenAdmin{Admin: l.engine.Admin(), create: stream.ErrOutcomeUnknown}
		rep, err := l.try(l.Context(), l.options("rate=100 topics=40"))
		kit.Says(l, err, stream.ErrOutcomeUnknown, "creating the topic")
		kit.Eq(l, "there is a report", rep != nil, false)

		kit.Eq(l, "something is said to be left", strings.Contains(err.Error(), "may be left"), false)

		l.admin = brokenAdmin{Admin: l.engine.Admin(), delete: stream.ErrTimeout}
		_, err = l.try(l.Context(), l.options("rate=100"))
		kit.Says(l, err, stream.ErrTimeout, "may be left")
	})
}

func TestRateThatHasNotSettled(t *testing.T) {
	for words, want := range map[string]bool{"warmup=0s": true, "warmup=2s": false} {
		withLab(t, func(l *lab) {
			l.cost = 5 * ms
			l.send = func(n int64, r *stream.Record) []stream.Record {
				if n == 1 {
					time.Sleep(time.Second)
				}
				return []stream.Record{*r}
			}
			warnings := l.run(l.options(words + " send=wait duration=3s")).Warnings
			kit.Eq(l, words, strings.Contains(strings.Join(warnings, ""), "had not settled"), want)
		})
	}
}

// A slow group sets the pace as a queue does.
func TestProducersFollowAGroup(t *testing.T) {
	withLab(t, func(l *lab) {
		l.cost = 100 * time.Microsecond
		var before int64
		l.polled = func(n int64) {
			time.Sleep(time.Duration(n-before) * ms)
			before = n
		}
		r := l.run(l.options("record-size=4KiB warmup=1s duration=4s")).Rows[0].Rounds[0]
		between(l, "rate", r.Rate, 900, 1100)
		between(l, "records", r.Checked, 5000, 6500)
	})
}

// Behind a slow link, a round without a rate fills that link, and still ends soon.
func TestSlowLink(t *testing.T) {
	withLab(t, func(l *lab) {
		link := slowlink.New(wire.Dialer(l.engine), slowlink.Config{Rate: slowlink.Mbit, RoundTrip: 100 * ms})
		defer link.Close()
		// One acknowledgement covers seconds of the link, so the rate of a shorter round depends on where it begins and ends.
		o := l.options("record-size=1000 groups=0 warmup=5s duration=60s")
		o.Targets[0].Connect = func(ctx context.Context, _ Needs) (stream.Client, error) {
			return cluster.Connect(ctx, []string{"127.0.0.1:9092"}, &cluster.Options{Dial: link.Dial})
		}
		r := l.run(o).Rows[0].Rounds[0]
		between(l, "rate", r.Rate, 85, 140)
		between(l, "slowest ack", r.Ack.Max, 0, 15*time.Second)
	})
}

// Neither idle workers, nor many producers, nor large transactions hide that a load is too much.
func TestOverloadIsNotAbsorbed(t *testing.T) {
	for _, words := range []string{
		"rate=30 job-time=10s workers=100 duration=2s", "rate=100 producers=500", "rate=1000 transaction=500 producers=2",
	} {
		withLab(t, func(l *lab) {
			var before int64
			l.polled = func(n int64) {
				time.Sleep(time.Duration(n-before) * 20 * ms)
				before = n
			}
			kit.Eq(l, words+" lasts", l.run(l.options(words)).Rows[0].Lasts, false)
		})
	}
	withLab(t, func(l *lab) {
		between(l, "the rate of long jobs", l.run(l.options("job-time=2s workers=20")).Rows[0].Figure, 9.5, 10.5)
		kit.Contains(l, strings.Join(l.run(l.options("rate=1000 transaction=5000")).Warnings, ""), "five transactions")
		kit.Contains(l, l.run(l.options("rate=0.2 duration=1s goal=p99=1s")).Findings[0], "No record was due")
	})
}

func TestFailedCommitEndsTheRun(t *testing.T) {
	withLab(t, func(l *lab) {
		defer streamtest.FenceNextTxn(l, l.engine)()
		_, err := l.try(l.Context(), l.options("rate=100 transaction=1000 duration=1s"))
		kit.Says(l, err, stream.ErrFenced, "producing to")
	})
}

// Readers that are slow, but get records, have lost none.
func TestSlowReadersAreNoLoss(t *testing.T) {
	withLab(t, func(l *lab) {
		l.polled = func(int64) { time.Sleep(20 * time.Second) }
		kit.Eq(l, "checked", l.run(l.options("rate=2000 warmup=0s duration=1s")).Rows[0].Rounds[0].Checked, 2000)
		_, err := l.try(l.Context(), l.options("goal=p99=1s record-size=100KiB"))
		kit.Says(l, err, err, "no record was finished")
	})
}

// On a server, members take seconds to spread their partitions. That is not part of the measurement.
func TestGroupIsSpreadFirst(t *testing.T) {
	withLab(t, func(l *lab) {
		o := l.options("rate=100 partitions=6 members=3 keys=even warmup=0s duration=10s")
		o.Targets[0].Connect = func(ctx context.Context, _ Needs) (stream.Client, error) {
			return cluster.Connect(ctx, []string{"127.0.0.1:9092"}, &cluster.Options{Dial: wire.Dialer(l.engine)})
		}
		between(l, "slowest delivery", l.run(o).Rows[0].Delivery.Max, 0, 50*ms)
	})
}

func TestInterruptLeavesNoDirectory(t *testing.T) {
	withLab(t, func(l *lab) {
		ctx, cancel := context.WithCancel(l.Context())
		top := l.TempDir()
		o := l.options("rate=100")
		o.Targets = []Target{{Name: filepath.Join(top, "new", "scratch")}}
		o.Progress = func(_ string, records int64) {
			if records > 0 {
				cancel()
			}
		}
		_, err := l.try(ctx, o)
		cancel()
		kit.Is(l, err, context.Canceled)
		kit.Eq(l, "files left", len(kit.Must(os.ReadDir(top))(l)), 0)
	})
}
