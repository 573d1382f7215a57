package queue

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// freeIDBeforeARepeatIsRead leaves a mark for offset 0 of f.second, and an id that is kept for it.
func (f *fixture) freeIDBeforeARepeatIsRead() {
	f.log.add(withID)
	first := f.take("0/1")
	f.second.write(withID)
	f.accept(first...)
}

func TestMarkDoesNotCoverTheSuccessorOfALostRecord(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.freeIDBeforeARepeatIsRead()
		f.close()
		*f.second = fakeLog{engine: f.engine, epoch: 1}
		f.start(false)
		f.second.add(withID)
		f.join()
		f.wantDrained("jobs1:0/1")
		f.wantNoTraceOfIDs()
	})
}

// A keeper of release 5 may have copied the records that were held back, and has then left out their producers.
func TestMarkCoversHeldBackRecordsOnlyIfTheirProducerIsKnown(t *testing.T) {
	mark := jobtable.Arrival{End: 10, HeldBack: 3, OpenTxns: []jobtable.OpenTxn{{ProducerID: 1, First: 7}}}
	for name, c := range map[string]struct {
		stamp  batch.Stamp
		offset int64
		want   bool
	}{
		"old copy before the transaction": {batch.NoProducer(), 6, true},
		"old copy that was held back":     {batch.NoProducer(), 7, false},
		"no transaction":                  {batch.Stamp{ProducerID: -1}, 9, true},
		"open transaction":                {batch.Stamp{ProducerID: 1, Attributes: batch.AttrTransactional}, 7, false},
		"committed transaction":           {batch.Stamp{ProducerID: 2, Attributes: batch.AttrTransactional}, 8, true},
	} {
		l := fakeLog{end: c.offset}
		l.appendBatch(c.stamp, []record{withID})
		kit.Eq(t, name, ledger.MarkCovers(&mark, l.batches[0].bytes, c.offset), c.want)
	}
}

func TestMarksKeepTheirOrderWhenTheClockGoesBack(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.freeIDBeforeARepeatIsRead()
		f.close()
		f.skew.Store(-time.Hour.Milliseconds())
		f.start(false)
		f.log.add(withID)
		f.join()
		f.wantDrained("1/1")
	})
}

// An open transaction keeps the repeat unread until the window has ended. By the clock, the transaction's mark is later than that.
func TestIDOutlastsItsWindowWhenMarksAreOutOfOrder(t *testing.T) {
	const step = 2 * time.Hour // the queue would trust a jump of one, and forget the id
	for _, story := range [][]string{
		{"begin", "clock back", "repeat", "accept"},
		{"begin", "clock back", "accept", "repeat"},
		{"begin", "repeat", "clock back", "accept"},
		{"accept", "clock ahead", "begin", "clock back", "repeat"},
		{"begin", "clock back", "accept", "repeat", "restart"},
	} {
		t.Run(strings.Join(story, ","), func(t *testing.T) {
			withQueue(t, meta.Queue{DedupWindow: time.Minute}, 0, func(f *fixture) {
				f.log.add(withID, record{id: "keeps the queue marking"})
				leases := f.take("0/1", "1/1")
				f.accept(leases[1])
				acts := map[string]func(){
					"begin":       func() { f.second.addInTxn(1, record{}) },
					"clock ahead": func() { f.skew.Add(step.Milliseconds()) },
					"clock back":  func() { f.skew.Add(-step.Milliseconds()) },
					"repeat":      func() { f.second.add(withID) },
					"accept":      func() { f.accept(leases[0]) },
					"restart":     func() { f.reopen(0) },
				}
				for _, act := range story {
					acts[act]()
					time.Sleep(2 * time.Second)
				}
				time.Sleep(10 * time.Minute)
				f.second.commit(1)
				f.wantDrained("jobs1:0/1")
				time.Sleep(step)
				f.wantNoTraceOfIDs()
			})
		})
	}
}

// A record that is written within the window and committed after it is no duplicate, even if the queue is closed at the commit.
func TestRecordArrivesWithItsCommit(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: time.Minute}, 0, func(f *fixture) {
		f.log.add(withID)
		f.wantDrained("0/1")
		f.second.addInTxn(1, withID)
		f.wantDrained()
		f.close()
		time.Sleep(time.Hour)
		f.second.commit(1)
		f.open()
		f.wantDrained("jobs1:0/1")
	})
}

// With so long a window, the records of one second share a mark.
const longWindow = 100 * time.Hour

func TestRecordsThatShareAMarkKeepTheirTimes(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: longWindow}, 0, func(f *fixture) {
		f.log.add(withID, record{id: "b"})
		f.wantDrained("0/1", "1/1")
		time.Sleep(time.Minute)
		f.log.add(record{id: "keeps the queue marking"})
		f.wantDrained("2/1")
		f.leave()

		time.Sleep(longWindow - time.Minute - 200*time.Millisecond)
		f.log.add(withID)
		time.Sleep(400 * time.Millisecond)
		f.log.add(record{id: "b"})
		kit.Eq(f, "marks", f.entries(jobtable.Arrivals), 1)
		f.join()
		f.wantDrained("4/1")
	})
}

func TestMarkDoesNotGrowAfterAnIDIsFreed(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: longWindow}, 0, func(f *fixture) {
		f.log.add(withID, record{id: "b"})
		leases := f.take("0/1", "1/1")
		f.accept(leases[1])
		f.log.write(withID)
		f.answer(lease.Ack{Lease: leases[0], Type: lease.Reject})
		f.log.write(record{})
		synctest.Wait()
		f.wantDrained("3/1")
	})
}

func TestArrivalsAreDatedForAnIDThatWasAcceptedAfterTheLastCommit(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: time.Second}, 0, func(f *fixture) {
		f.log.add(withID)
		f.wantDrained("0/1")
		f.skew.Store(-time.Minute.Milliseconds())
		f.log.add(record{})
		f.wantDrained("1/1")
		f.close()

		time.Sleep(time.Minute)
		f.start(false)
		f.log.add(withID)
		time.Sleep(time.Minute)
		f.join()
		f.wantDrained()
	})
}
