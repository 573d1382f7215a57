package streamtest_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The public names of History and Torture keep their types.
var (
	_ func(*testing.T, int, func(*shopTrial, stream.Client) error, func(*shopTrial, stream.Client, *shopDB),
		...streamtest.Option) = streamtest.Torture[shopDB]
	_ interface {
		testing.TB
		Do(func(*shopDB)) error
		View(func(*shopDB)) error
		Go(func() error)
		Rand() *rand.Rand
		Engine() *stream.Engine
		SetIdleTimeout(time.Duration)
		LostPower() bool
		Resume()
		Expect(...streamtest.Rule)
	} = (*shopTrial)(nil)
	_ interface {
		Wrap(stream.Client) stream.Client
		AllowUnsyncedLoss()
		Check(context.Context, stream.Client, ...streamtest.Rule) error
	} = (*streamtest.History)(nil)
	_ = []func(string) streamtest.Rule{streamtest.NoDuplicates, streamtest.AtLeastOnce, streamtest.ExactlyOnce}
)

func resumeOnly(t *shopTrial, _ stream.Client, _ *shopDB) { t.Resume() }

// A program that fails in any way gives a report that says how, with a seed.
func TestTortureReportsFailingPrograms(t *testing.T) {
	for want, b := range map[string]plantedBug{
		"the workload returned: boom": {program: func(s shop) { s.Go(func() error { return errors.New("boom") }) }},
		"the workload panicked: boom": {program: func(shop) { panic("boom") }},
		"failure: torture_test.go:":   {program: func(s shop) { s.ok(errors.New("boom")) }},
		"only the check may call":     {program: func(s shop) { s.Resume() }},
		"the workload hangs": {program: func(s shop) {
			release := make(chan struct{})
			s.Cleanup(func() { close(release) })
			<-release
		}},
		"has not returned 1h0m0s after": {program: func(s shop) {
			for { // spins, and ignores its context
				_ = s.View(func(*shopDB) {})
			}
		}},
		"the check panicked: boom": {program: func(shop) {}, check: func(*shopTrial, stream.Client, *shopDB) {
			panic("boom")
		}},
		"the resumed workload returned": {check: resumeOnly, program: func(s shop) {
			s.Go(func() error { return s.c.Admin().CreateTopic(s.ctx, "a", stream.TopicConfig{}) })
		}},
		"likely cause: partition not resumed": {check: shippedOnce, program: func(s shop) {
			s.feed()
			lift := streamtest.FlipBit(s, s.Engine(), "in", 0, 0)
			defer lift()
			_, _ = s.consumer(shopGroup()).Poll(s.ctx, 1)
		}},
		"loss: record": {program: func(s shop) {
			s.feed()
			s.ok(s.Engine().Admin().DeleteTopic(s.ctx, "in"))
		}},
		"has committed, but not its offset": {program: func(s shop) {
			s.feed()
			tx := kit.Must(s.producer(stream.ProducerConfig{TransactionalID: "t"}).Begin(s.ctx))(s)
			s.ok(tx.SendOffsets(s.ctx, stream.GroupMetadata{Group: "g", Generation: -1},
				stream.Offsets{{Topic: "in"}: {Offset: 1}}))
			s.ok(errors.Join(tx.Commit(s.ctx), s.Engine().Admin().DeleteGroup(s.ctx, "g")))
		}},
	} {
		report := streamtest.TortureReport(t, 1, 0, b.workload(true), b.check, withAnyTopic)
		if !strings.Contains(report, want) || numberAfter(report, "SEED=") == 0 {
			t.Errorf("want %q and a seed in:\n%s", want, report)
		}
	}
}

// What a program does after its crash does not count, and programs may end in several ways.
func TestTorturePassesUnusualPrograms(t *testing.T) {
	for name, b := range map[string]plantedBug{
		"closes its client": {check: sentOnce, program: func(s shop) {
			defer s.c.Close()
			s.outbox(stream.ProducerConfig{Name: "n"}, s.send)
		}},
		"retries for ever": {check: sentOnce, program: func(s shop) {
			s.outbox(stream.ProducerConfig{Name: "n"}, func(p stream.Producer, r *stream.Record) {
				for err := stream.ErrClosed; err != nil; {
					_, err = p.ProduceSync(context.Background(), r)
				}
			})
		}},
		"panics after the crash": {program: func(s shop) {
			if err := s.Do(func(*shopDB) {}); err != nil {
				panic(err)
			}
		}},
		"never ends": {program: func(s shop) {
			for {
				_ = s.Do(func(db *shopDB) { db.next++ })
			}
		}, check: func(t *shopTrial, _ stream.Client, db *shopDB) {
			kit.Eq(t, "within the steps", db.next < 3000, true)
		}},
		"leaves a fault set": {check: resumeOnly, program: func(s shop) {
			s.feed()
			streamtest.FlipBit(s, s.Engine(), "in", 0, 0)
		}},
		"is resumed twice": {program: func(s shop) {
			s.each(func(stream.Consumer, stream.Record) {})
		}, check: func(t *shopTrial, c stream.Client, _ *shopDB) {
			t.Resume()
			streamtest.Produce(t, c, "in", "late")
			t.Resume()
			t.Expect(streamtest.AtLeastOnce("g"))
		}},
		"sleeps long": {check: shippedOnce, program: func(s shop) {
			s.SetIdleTimeout(time.Hour)
			time.Sleep(10 * time.Minute)
			s.each(func(_ stream.Consumer, r stream.Record) { s.ship(r) })
		}},
		"promises only to survive a kill": {program: func(s shop) {
			s.outbox(stream.ProducerConfig{Name: "n", Acks: stream.AcksWritten}, s.send)
		}, check: func(t *shopTrial, c stream.Client, db *shopDB) {
			if t.LostPower() {
				t.SkipNow()
			}
			sentOnce(t, c, db)
		}},
	} {
		t.Run(name, func(t *testing.T) { streamtest.Torture(t, tortureRuns(), b.workload(false), b.check, withAnyTopic) })
	}
}

// A panic under the helper Go counts as the workload's: it fails the run before the crash, and not after it.
func TestTortureRecoversPanicsUnderGo(t *testing.T) {
	for _, early := range []bool{true, false} {
		report := streamtest.TortureReport(t, 1, 0, func(t *shopTrial, _ stream.Client) error {
			streamtest.Go(t, func(ctx context.Context) error {
				if !early {
					<-ctx.Done()
				}
				panic("boom")
			})
			time.Sleep(time.Second)
			return nil
		}, nil)
		kit.Eq(t, "reported", strings.Contains(report, "the workload panicked: boom"), early)
	}
}

// The state is new in each run, and frozen at the step that the environment's seed names.
func TestTortureFreezesTheState(t *testing.T) {
	t.Setenv("RUNNEL_TORTURE_SEED", "10005") // before the third Do
	streamtest.Torture(t, 2, func(t *streamtest.Trial[int], _ stream.Client) error {
		for range 10 {
			_ = t.Do(func(n *int) { *n++ })
			time.Sleep(2 * time.Second)
		}
		return nil
	}, func(t *streamtest.Trial[int], _ stream.Client, n *int) { kit.Eq(t, "state", *n, 2) })
}

// tortureChild runs a test in a new process, and returns its output.
func tortureChild(test, env string, args ...string) string {
	cmd := exec.Command(os.Args[0], append(args, "-long", "-test.v", "-test.run", "^"+test+"$")...)
	cmd.Env = append(os.Environ(), env)
	out, _ := cmd.CombinedOutput()
	return string(out)
}

// Misuse, and goroutines that never end, give a message and no panic. They need a process of their own.
func TestTortureSurvivesMisuse(t *testing.T) {
	kit.LongOnly(t, "starts several processes")
	const variable = "RUNNEL_TEST_MISUSE"
	run := func(t *testing.T, runs int, fn func(shop)) {
		streamtest.Torture(t, runs, plantedBug{program: fn}.workload(true), resumeOnly)
	}
	cases := map[string]func(){
		"at least 1 run":         func() { run(t, 0, func(shop) {}) },
		"2 runs left goroutines": func() { run(t, 2, func(shop) { go func() { select {} }() }) },
		"[select (no cases)":     func() { run(t, 1, func(shop) { select {} }) },
		"must not call them":     func() { run(t, 1, func(s shop) { _ = s.Do(func(*shopDB) { s.next() }) }) },
		"makes its own bubbles":  func() { streamtest.Run(t, func(t *testing.T, _ *stream.Engine) { run(t, 1, nil) }) },
		"it must be the number":  func() { t.Setenv("RUNNEL_TORTURE_SEED", "x"); run(t, 1, nil) },
		"instead of its Trial":   func() { run(t, 2, func(shop) { t.Error("wrong t") }) },
		"does not end": func() {
			run(t, 1, func(s shop) {
				for s.Do(func(*shopDB) {}) == nil {
				}
			})
		},
	}
	if child := cases[os.Getenv(variable)]; child != nil {
		child()
		return
	}
	for want := range cases {
		if out := tortureChild(t.Name(), variable+"="+want); !strings.Contains(out, want) || strings.Contains(out, "panic:") {
			t.Errorf("want %q in:\n%s", want, out)
		}
	}
}
