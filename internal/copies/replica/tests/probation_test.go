package replica_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// superviseBadRelease restarts a release that fails as soon as it is the writer, until ctx ends. It returns when it has done so.
func superviseBadRelease(ctx context.Context, s *service, isKilled bool, restartDelay time.Duration) (failures []time.Time) {
	serves := make(chan struct{}, 1)
	s.onServe = func() error {
		serves <- struct{}{}
		if isKilled {
			return nil
		}
		return errors.New("no such setting")
	}
	for kit.Pause(ctx, restartDelay) {
		s.start()
		select {
		case <-serves:
			failures = append(failures, time.Now())
		case <-ctx.Done():
		}
		if isKilled {
			s.crash()
		} else {
			_ = s.end()
		}
	}
	return failures
}

// A release that crashes at its start leaves the service up for 95 % of ten minutes, and tries ever more rarely. (R10)
func TestReleaseThatCrashes(t *testing.T) {
	kit.Slow(t)
	for _, isKilled := range []bool{true, false} {
		for _, restartDelay := range kit.Size([]time.Duration{2 * time.Second}, []time.Duration{100 * time.Millisecond, 2 * time.Second, 10 * time.Second}) {
			runWithStore(t, fmt.Sprint("killed ", isKilled, " restart ", restartDelay), func(t *testing.T, store *memstore.Store) {
				old := newService(t, store, stream.Remote{Rank: 1, Sync: true}).start()
				bad := newService(t, store, stream.Remote{Rank: 2, Sync: true})
				old.view.Inject(memstore.Latency(30 * time.Millisecond))
				bad.view.Inject(memstore.Latency(30 * time.Millisecond))
				old.readyWithin(time.Second).write("a")
				supervising, stop := context.WithTimeout(ctx, 12*time.Minute)
				defer stop()
				result := make(chan []time.Time)
				go func() { result <- superviseBadRelease(supervising, bad, isKilled, restartDelay) }()

				const step = 100 * time.Millisecond
				var down, gap, longest time.Duration
				for range 10 * time.Minute / step {
					time.Sleep(step)
					if old.isReady() {
						gap = 0
					} else {
						down += step
						gap += step
					}
					longest = max(longest, gap)
				}
				atMost(t, "seconds down in ten minutes", down.Seconds(), 30)
				atMost(t, "seconds of the longest gap", longest.Seconds(), 9)

				failures := <-result
				kit.Eq(t, "attempts", len(failures), 3)
				kit.Eq(t, "the waits", []time.Duration{failures[1].Sub(failures[0]).Truncate(time.Minute),
					failures[2].Sub(failures[1]).Truncate(time.Minute)}, []time.Duration{2 * time.Minute, 8 * time.Minute})
				old.readyWithin(lease)
				fixed := newService(t, store, stream.Remote{Rank: 3, Sync: true}).start()
				kit.Eq(t, "records", fixed.readyWithin(4*time.Second).read(events), "a")
			})
		}
	}
}

// After its probation a writer has its whole lease, and its own restart waits for nothing. (R10)
func TestProbationEnds(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		old := newService(t, store, stream.Remote{Rank: 1}).start()
		old.readyWithin(time.Second)
		next := newService(t, store, stream.Remote{Rank: 2}).start()
		next.readyWithin(3 * time.Second)
		time.Sleep(time.Minute + 2*time.Second)
		next.crash()
		time.Sleep(lease / 2)
		next.start().readyWithin(20 * time.Millisecond)
		kit.Eq(t, "the old one is ready", old.isReady(), false)
	})
}

// Without an old instance to go back to, a release that has crashed on probation soon gets the engine again. (R10)
func TestProbationWithoutAStandby(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).withRemote(stream.Remote{}).open().write("a")
		next := newService(t, store, stream.Remote{Rank: 1}).start()
		next.readyWithin(3 * time.Second).write("b")
		next.crash()
		kit.Eq(t, "records", next.start().readyWithin(11*time.Second).read(events), "a b")
	})
}

// The short lease of a probation leaves room for a slow store. (R10)
func TestProbationOnASlowStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		newMachine(t, store).withRemote(stream.Remote{}).open()
		next := newService(t, store, stream.Remote{Rank: 1, Sync: true})
		next.view.Inject(memstore.Latency(3 * time.Second))
		writer := internals.Broker(next.start().readyWithin(2 * time.Minute).Engine).Remote.Writer()
		for range 1000 {
			time.Sleep(100 * time.Millisecond)
			kit.Eq(t, "no standby can have taken over", writer.IsAssured(), true)
		}
	})
}

// A rank that sits out a failure does not slip in while two others hand over, although it looks more often. (R10)
func TestFailedRankYieldsToAHandover(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		spare := newService(t, store, stream.Remote{}).start()
		spare.readyWithin(time.Second)
		bad := newService(t, store, stream.Remote{Rank: 2, Lease: 3 * time.Second}).start()
		bad.readyWithin(3 * time.Second)
		bad.crash()
		spare.readyWithin(lease)
		bad.start()

		good := newService(t, store, stream.Remote{Rank: 1})
		good.view.Inject(memstore.Latency(100 * time.Millisecond))
		good.start().readyWithin(lease)
	})
}

// A rewind is no failure of the writer, which gets the engine back even if a lower rank was quicker. (R10)
func TestRewindIsNoFailure(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		writer := newService(t, store, stream.Remote{Rank: 1}).start()
		writer.readyWithin(time.Second).write("a")
		time.Sleep(5 * time.Second)
		kit.Check(t, writer.end())
		rewind(t, store, time.Now())
		newService(t, store, stream.Remote{}).start().readyWithin(time.Second)
		kit.Eq(t, "records", writer.start().readyWithin(5*time.Second).read(events), "a")
		found, _ := pointsOf(t, store, time.Time{})
		kit.Eq(t, "the rewind is a point", slices.Contains(found, "the copy is rewound"), true)
	})
}

// In the manual's Deployments, the old pod ends as soon as the new one is ready. If that one then crashes, the standby of rank 0
// serves within seconds, and until a fix has taken over.
func TestFallbackToTheStandbyOfRankZero(t *testing.T) {
	withStore(t, func(t *testing.T, store *memstore.Store) {
		pod := stream.Remote{AutoRank: true, Sync: true}
		standby := newService(t, store, stream.Remote{Sync: true}).start()
		standby.readyWithin(time.Second)
		old := newService(t, store, pod).start()
		old.readyWithin(3 * time.Second).write("a")
		time.Sleep(2 * time.Minute)

		bad := newService(t, store, pod).start()
		bad.readyWithin(3 * time.Second).write("b")
		kit.Check(t, old.end())
		bad.crash()
		bad.start()
		standby.readyWithin(7 * time.Second).write("c")
		time.Sleep(90 * time.Second)
		kit.Eq(t, "ready", []bool{standby.isReady(), bad.isReady()}, []bool{true, false})

		newService(t, store, pod).start().readyWithin(3 * time.Second)
	})
}
