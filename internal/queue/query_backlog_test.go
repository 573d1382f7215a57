package queue

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// manyJobs is more than the first step of a count reads.
const manyJobs = 4200

// openJobs counts the jobs that are ready or scheduled, as Groups does.
func (f *fixture) openJobs(ctx context.Context) (n int64) {
	for _, p := range kit.Must(f.queue.StatsAfterBacklog(ctx))(f).Partitions {
		n += p.Ready + p.Scheduled
	}
	return n
}

func TestCountsLeaveALongBacklogUnread(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(distinctIDs(manyJobs)...)
		f.log.add(repeat(100_000, record{})...)
		f.log.add(record{id: "debounced", replaces: true})
		kit.Eq(f, "jobs", f.openJobs(f.Context()), manyJobs+100_001)
		kit.Eq(f, "only the first step is read", f.classified() < manyJobs, true)
	})
}

func TestCountsLeaveABacklogWithoutIDsUnread(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		for i := range manyJobs {
			f.log.add(record{due: time.Duration(i+1) * time.Second})
		}
		kit.Eq(f, "jobs", f.openJobs(f.Context()), manyJobs)
		kit.Eq(f, "only the first step is read", f.classified() < manyJobs, true)
	})
}

// A new process that uses up its first step on jobs that have come due still reads their replacements.
func TestCountsReadReplacementsBehindDueJobs(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		rs := distinctIDs(manyJobs)
		for i := range rs {
			rs[i].due = time.Hour
			rs[i].replaces = true
		}
		f.log.add(rs...)
		kit.Eq(f, "classified", f.classified(), manyJobs)
		f.leave()
		f.close()
		time.Sleep(2 * time.Hour)
		f.log.add(rs...)
		f.start(false)
		kit.Eq(f, "jobs", f.openJobs(f.Context()), manyJobs)
	})
}

// Counts that have no time for the backlog are an estimate, and no error.
func TestCountsEndBeforeTheirDeadline(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{2 * time.Second: 2 * time.Second, time.Hour: 4 * time.Second} {
		withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
			f.leave()
			f.log.add(distinctIDs(manyJobs + 1000)...)
			f.disk.Inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpSync {
					time.Sleep(100 * time.Millisecond)
				}
				return nil
			})
			ctx, cancel := context.WithTimeout(f.Context(), limit)
			defer cancel()
			began := time.Now()
			kit.Eq(f, "jobs", f.openJobs(ctx), manyJobs+1000)
			kit.Eq(f, "it is in time", time.Since(began) < want, true)
		})
	}
}
