package queue

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// endNext adds a job, and ends its first attempt.
func (f *fixture) endNext(r record, end lease.AckType) {
	f.log.add(r)
	f.answer(lease.Ack{Lease: kit.Must(f.acquire(1, time.Second))(f)[0], Type: end})
}

func (f *fixture) lastOfID() int64 {
	return kit.Must(f.queue.Reader.Get(f.Context(), "a"))(f).Status.Offset
}

func (f *fixture) revive(filter query.Filter) int64 {
	return kit.Must(f.queue.Operator.RunNow(f.Context(), filter))(f)
}

func TestCostOfAJobDoesNotGrowWithTheDeadJobsOfItsID(t *testing.T) {
	kit.CountsCosts(t)
	for name, cycle := range map[string]func(f *fixture){
		"replacements die": func(f *fixture) { f.endNext(replacement, lease.Reject) },
		"deaths and successes": func(f *fixture) {
			f.endNext(withID, lease.Reject)
			f.endNext(withID, lease.Accept)
		},
		"deaths and replacements": func(f *fixture) {
			f.endNext(withID, lease.Reject)
			f.endNext(replacement, lease.Accept)
		},
		"deaths behind the clock": func(f *fixture) {
			f.skew.Add(-time.Minute.Milliseconds())
			f.endNext(withID, lease.Reject)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLimits(t, ledger.DefaultLimits, meta.Queue{KeepFinished: time.Hour}, 0, func(f *fixture) {
				costOf := func(cycles int) uint64 {
					return kit.Allocated(func() {
						for range cycles {
							cycle(f)
							f.lastOfID()
						}
					})
				}
				costOf(20)
				early := costOf(50)
				costOf(400)
				if late := costOf(50); late > 2*early {
					f.Errorf("50 jobs allocate %d bytes behind 20 dead ones, and %d behind 470", early, late)
				}
			})
		})
	}
}

// One event reads only some of the dead jobs, and still counts for all of them.
func TestLongListOfDeadJobs(t *testing.T) {
	const dead = 40
	deadJobs := query.Filter{States: []jobtable.State{jobtable.Dead}}
	withDead := func(t *testing.T, test func(f *fixture)) {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			for range dead {
				f.endNext(withID, lease.Reject)
			}
			test(f)
			f.cancel(deadJobs)
			facts := inspect(f, func(p *partition) jobtable.DeadFacts { return kit.Must(p.Topic.Jobs.DeadFacts("a"))(f) })
			kit.Eq(f, "facts without dead jobs", facts, jobtable.DeadFacts{})
		})
	}
	t.Run("a success keeps all dead", func(t *testing.T) {
		withDead(t, func(f *fixture) {
			f.endNext(withID, lease.Accept)
			f.crash()
			kit.Eq(f, "revived", f.revive(deadJobs), 0)
			kit.Eq(f, "dead jobs", len(f.find(query.Filter{ID: "a"})), dead)
			time.Sleep(time.Second)
			f.endNext(withID, lease.Reject)
			kit.Eq(f, "revived after a later death", f.revive(deadJobs), 1)
			f.take(fmt.Sprint(dead+1, "/1"))
		})
	})
	t.Run("a replacement supersedes all", func(t *testing.T) {
		withDead(t, func(f *fixture) {
			f.endNext(replacement, lease.Accept)
			f.crash()
			for offset := range int64(dead) {
				kit.Eq(f, "revived", f.revive(query.Filter{Offset: &offset}), 0)
			}
			kit.Eq(f, "dead jobs", len(f.find(deadJobs)), 0)
		})
	})
	t.Run("the oldest dies last", func(t *testing.T) {
		withDead(t, func(f *fixture) {
			time.Sleep(time.Second)
			kit.Eq(f, "revived", f.revive(query.Filter{Offset: new(int64(0))}), 1)
			f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
			f.crash()
			kit.Eq(f, "the job that has ended last", f.lastOfID(), 0)
		})
	})
}
