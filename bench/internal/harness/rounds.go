package harness

import (
	"cmp"
	"context"
	"runtime/pprof"
	"sync"
)

// A Side is one of the things that a row compares.
type Side struct {
	Label string
	Once  bool // it has a turn in the first round only
	// Run does the work once, from a clean start. It fails unless it has read back and compared what it wrote.
	Run func(ctx context.Context) (Sample, error)
}

// An Outcome is what one side has measured. It has samples or an error, never both.
type Outcome struct {
	Series Series
	Err    error
}

// Rounds lets the sides of a row take turns, which spreads the machine's changes of speed over all of them. Each round
// begins with the next side. A side that fails drops out, with its error in its outcome. Rounds fails if ctx ends.
//
// In a CPU profile, the turns have the labels workload and side.
func Rounds(ctx context.Context, count int, workload string, sides []Side) ([]Outcome, error) {
	outcomes := make([]Outcome, len(sides))
	for round := range count {
		for turn := range sides {
			i := (turn + round) % len(sides)
			if outcomes[i].Err != nil || (sides[i].Once && round > 0) {
				continue
			}
			sample, err := sides[i].takeTurn(ctx, workload)
			switch {
			case ctx.Err() != nil:
				return nil, context.Cause(ctx)
			case err != nil:
				outcomes[i] = Outcome{Err: err}
			default:
				outcomes[i].Series = append(outcomes[i].Series, sample)
			}
		}
	}
	return outcomes, nil
}

func (s Side) takeTurn(ctx context.Context, workload string) (sample Sample, err error) {
	pprof.Do(ctx, pprof.Labels("workload", workload, "side", s.Label), func(ctx context.Context) {
		sample, err = s.Run(ctx)
	})
	return sample, err
}

// Parallel calls work with 0 to n-1, all at once, and waits. It returns the error of the lowest number that has one.
func Parallel(n int, work func(i int) error) error {
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { errs[i] = work(i) })
	}
	running.Wait()
	return cmp.Or(errs...)
}
