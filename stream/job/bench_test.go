//go:build unix

package job_test

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// measure runs jobs of the kind square on a real disk, and reports the CPU time of the process for each unit of their work.
func measure(b *testing.B, jobs, unitsOfEach int, unit string, handler func(ctxType, *job.Job[int]) error) {
	eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
	defer eng.Close()
	q := kit.Must(job.Open(b.Context(), eng, job.Config{Name: "jobs", Workers: 64}))(b)
	var running sync.WaitGroup
	square.Handle(q, func(ctx ctxType, j *job.Job[int]) error {
		err := handler(ctx, j)
		if err == nil {
			running.Done()
		}
		return err
	})
	defer streamtest.Go(b, q.Run)()
	records := slices.Repeat([]stream.Record{kit.Must(square.Record(q, 1))(b)}, jobs)

	before := cpuTime()
	for b.Loop() {
		running.Add(jobs)
		kit.Must(q.Producer().ProduceAll(b.Context(), records, nil))(b)
		running.Wait()
	}
	b.ReportMetric(float64((cpuTime()-before).Microseconds())/float64(b.N*jobs*unitsOfEach), "µs-CPU/"+unit)
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for a bad argument
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func countingStep(ctx ctxType, i int) error {
	got, err := job.Try(ctx, strconv.Itoa(i), job.Retry{}, func(ctxType) (int, error) { return i, nil })
	if err == nil && got != i {
		panic("a step has another value")
	}
	return err
}

func BenchmarkTypedJob(b *testing.B) {
	measure(b, 10_000, 1, "job", func(ctxType, *job.Job[int]) error { return nil })
}

func BenchmarkStep(b *testing.B) {
	const steps = 10
	measure(b, 1000, steps, "step", func(ctx ctxType, _ *job.Job[int]) (err error) {
		for i := 0; i < steps && err == nil; i++ {
			err = countingStep(ctx, i)
		}
		return err
	})
}

// Each round of a step and a sleep replays all earlier ones.
func BenchmarkLoop(b *testing.B) {
	for _, rounds := range []int{100, 1000} {
		b.Run(fmt.Sprint(rounds), func(b *testing.B) {
			measure(b, 1, 1, "loop", func(ctx ctxType, _ *job.Job[int]) (err error) {
				for i := 0; i < rounds && err == nil; i++ {
					err = cmp.Or(countingStep(ctx, i), job.Sleep(ctx, strconv.Itoa(i), 5*time.Millisecond))
				}
				return err
			})
		})
	}
}

// Each signal comes when the job waits for it, so each wake replays all earlier ones.
func BenchmarkAwaitLoop(b *testing.B) {
	const signals = 1000
	eng := kit.Must(stream.Open(b.TempDir(), nil))(b)
	defer eng.Close()
	q := kit.Must(job.Open(b.Context(), eng, job.Config{Name: "jobs"}))(b)
	waitsFor := make(chan int, 2*signals)
	square.Handle(q, func(ctx ctxType, j *job.Job[int]) error {
		sum := 0
		for i := range signals {
			n, err := job.Await[int](ctx, strconv.Itoa(i), time.Hour)
			if err != nil {
				waitsFor <- i
				return err
			}
			sum += n
		}
		return j.Finish(ctx, sum)
	})
	defer streamtest.Go(b, q.Run)()

	for b.Loop() {
		ticket := kit.Must(square.Enqueue(b.Context(), q, 0, stream.JobID("loop")))(b)
		for i := range signals {
			for <-waitsFor != i {
			}
			kit.Check(b, job.Signal(b.Context(), q, "loop", strconv.Itoa(i), 1))
		}
		kit.Eq(b, "sum", kit.Must(job.Result[int](b.Context(), ticket))(b), signals)
	}
}

// A wake costs the same after any number of rounds, although each leaves the store ten steps to drop.
func BenchmarkRounds(b *testing.B) {
	const wakes = 10
	for _, rounds := range []int{50, 500} {
		b.Run(fmt.Sprint(rounds), func(b *testing.B) {
			measure(b, 1, rounds*wakes, "wake", func(ctx ctxType, j *job.Job[int]) (err error) {
				for i := j.Args * wakes; i < (j.Args+1)*wakes && err == nil; i++ {
					err = cmp.Or(countingStep(ctx, i), job.Sleep(ctx, strconv.Itoa(i), time.Millisecond))
				}
				if err != nil || j.Args == rounds {
					return err
				}
				return cmp.Or(j.Continue(ctx, j.Args+1), stream.Snooze(0)) // measure takes nil for the end of the job
			})
		})
	}
}
