package queue

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var replacement = record{id: "a", replaces: true}

// nextRound has a job in work produce its next round at the end of f.log, up to the decision.
func (f *fixture) nextRound(pin *lease.Pin) {
	offset := f.log.end
	f.log.addInTxn(1, replacement)
	kit.Check(f, pin.Link([]ledger.Place{{TopicPartition: jobs, Offset: offset}}))
}

func (f *fixture) wantNoSuccessor() {
	f.reopen(0)
	kit.Eq(f, "successors that are left", kit.Must(f.queue.partition(jobs).Table.Successors())(f), nil)
}

// The replacement comes once the job is pinned, and is earlier in the log than the next round (G24).
func TestNextRoundLosesToAReplacement(t *testing.T) {
	for name, end := range map[string]func(f *fixture, pin *lease.Pin){
		"read before the link": func(f *fixture, pin *lease.Pin) {
			f.log.add(replacement)
			synctest.Wait()
			f.nextRound(pin)
			f.log.commit(1)
			kit.Check(f, pin.Resolve(true))
		},
		"read after the commit": func(f *fixture, pin *lease.Pin) {
			f.log.addInTxn(2, replacement)
			f.nextRound(pin)
			f.log.commit(1)
			kit.Check(f, pin.Resolve(true))
			f.log.commit(2)
		},
		"read by the next process": func(f *fixture, pin *lease.Pin) {
			f.log.addInTxn(2, replacement)
			f.nextRound(pin)
			f.log.commit(1)
			kit.Check(f, pin.Resolve(true))
			f.reopen(0)
			f.log.commit(2)
		},
		"only the voucher knows of the round": func(f *fixture, pin *lease.Pin) {
			f.log.addInTxn(2, replacement)
			f.nextRound(pin)
			f.decide(pin)
			f.log.commit(1)
			f.crash()
			f.log.commit(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, meta.Queue{}, 0, func(f *fixture) {
				f.log.add(withID)
				end(f, f.pinFinish(f.take("0/1")[0]))
				synctest.Wait()
				f.wantDrained("1/1")
				f.wantNoSuccessor()
			})
		})
	}
}

// A quick replacement can be producing its own next round when its announcement comes.
func TestLateAnnouncementSparesTheNextRoundOfItsRecord(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(replacement)
		pin := f.pinFinish(f.take("0/1")[0])
		f.nextRound(pin)
		kit.Check(f, f.queue.Intake.Announce(f.Context(), "a", ledger.Place{TopicPartition: jobs, Offset: 0}, nil))
		f.log.commit(1)
		kit.Check(f, pin.Resolve(true))
		synctest.Wait()
		f.wantDrained("1/1")
		f.wantNoSuccessor()
	})
}

func TestNextRoundThatIsAbortedLeavesNoTrace(t *testing.T) {
	for _, crashes := range []bool{false, true} {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			f.log.add(withID)
			l := f.take("0/1")[0]
			pin := f.pinFinish(l)
			f.nextRound(pin)
			kit.Check(f, f.queue.Flush(f.Context()))
			if crashes {
				f.crash()
				l = f.take("0/2")[0]
			} else {
				kit.Check(f, pin.Resolve(false))
			}
			f.log.abort(1)
			f.accept(l)
			f.wantNoSuccessor()
		})
	}
}

// A replacement behind a long backlog holds back the old job at once, also in the next process.
func TestAnnouncedReplacementHoldsBackItsID(t *testing.T) {
	withLimits(t, ledger.TinyLimits(2), meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(withID)
		f.log.add(distinctIDs(50)...)
		f.log.add(replacement)
		kit.Check(f, f.queue.Intake.Announce(f.Context(), "a", ledger.Place{TopicPartition: jobs, Offset: 51}, nil))
		kit.Eq(f, "the backlog is unread", f.classified() < 10, true)

		f.crash()
		started := f.drain()
		kit.Eq(f, "jobs that have started", len(started), 51)
		kit.Eq(f, "the old job is among them", slices.Contains(started, "0/1"), false)
		f.wantNoSuccessor()
	})
}

// The announcement is durable, and a power cut has taken its record.
func TestLostReplacementHoldsBackNothing(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(withID)
		kit.Check(f, f.queue.Intake.Announce(f.Context(), "a", ledger.Place{TopicPartition: jobs, Offset: 1}, nil))
		f.crash()
		f.wantDrained("0/1")
	})
}
