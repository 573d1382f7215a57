package queue

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// addEach adds a batch for each record.
func (l *fakeLog) addEach(rs ...record) {
	for _, r := range rs {
		l.add(r)
	}
}

// firstOffset returns the offset of the first job of a scan.
func (f *fixture) firstOffset(filter query.Filter) int64 {
	for job, err := range f.queue.Reader.Scan(f.Context(), query.Query{Filter: filter}) {
		kit.Check(f, err)
		return job.Record.Offset
	}
	return -1
}

func TestScanOfPlainJobsReadsNoBacklog(t *testing.T) {
	withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.addEach(repeat(100, record{})...)
		f.second.addEach(repeat(100, record{})...)
		kit.Eq(f, "first job", f.firstOffset(query.Filter{}), 0)
		kit.Eq(f, "few batches are read", f.log.readCount() < 20, true)
		kit.Eq(f, "cancelled", f.cancel(query.Filter{Topic: "jobs", Partition: new(int32(0)), Offset: new(int64(1))}), 1)
		kit.Eq(f, "batches of the other partition", f.second.readCount(), 0)
	})
}

// A scan classifies a backlog ahead only for a job that is replaced there, and only up to that record.
func TestScanReadsOnlyUpToTheReplacementsOfItsJobs(t *testing.T) {
	for id, want := range map[string]struct{ first, classified int64 }{"debounced": {0, 1}, "id 0": {1, 51}} {
		withLimits(t, ledger.TinyLimits(1), meta.Queue{}, 0, func(f *fixture) {
			f.leave()
			rs := slices.Insert(distinctIDs(100), 50, record{id: id, replaces: true})
			f.log.addEach(append(rs, record{id: "last", replaces: true})...)
			kit.Eq(f, "first job", f.firstOffset(query.Filter{}), want.first)
			kit.Eq(f, "classified", f.classified(), want.classified)
		})
	}
}

func TestScanDoesNotWaitForAFarReplacement(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(withID)
		for range 500 {
			f.second.add(repeat(1000, record{})...)
		}
		f.second.add(record{id: withID.id, replaces: true})
		kit.Eq(f, "first job", f.firstOffset(query.Filter{ID: withID.id, Partition: new(int32(0))}), 0)
		kit.Eq(f, "first job of all", f.firstOffset(query.Filter{}), 0)
		kit.Eq(f, "spans", f.entries(jobtable.ByOffset), 1)
	})
}

func TestScanShowsEachIDOnce(t *testing.T) {
	withQueue(t, meta.Queue{DedupWindow: time.Hour}, 0, func(f *fixture) {
		f.log.add(record{id: "accepted"})
		f.accept(f.take("0/1")...)
		f.leave()
		f.log.add(record{}, record{id: "a"}, record{id: "b"}, record{id: "kept"})
		f.second.addEach(record{id: "a", replaces: true}, record{id: "b", replaces: true}, record{id: "a", replaces: true})
		f.second.add(record{id: "accepted", replaces: true})
		var got []string
		for job, err := range f.queue.Reader.Scan(f.Context(), query.Query{}) {
			kit.Check(f, err)
			got = append(got, job.Status.ID)
		}
		kit.Eq(f, "ids", got, []string{"", "kept", "b", "a", "accepted"})
	})
}

// slowContext lets time pass whenever it is asked for its error, as it is before each taking of the queue's lock.
type slowContext struct {
	context.Context
	step time.Duration
}

func (c slowContext) Err() error {
	time.Sleep(c.step)
	return c.Context.Err()
}

func TestScanEndsWithItsContextWhileItSearches(t *testing.T) {
	withLimits(t, ledger.TinyLimits(1), meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.addEach(append(distinctIDs(100), record{id: "id 0", replaces: true})...)
		ctx, cancel := context.WithTimeout(f.Context(), 50*time.Second)
		defer cancel()
		var errs []error
		for _, err := range f.queue.Reader.Scan(slowContext{ctx, time.Second}, query.Query{}) {
			errs = append(errs, err)
		}
		kit.Eq(f, "results", len(errs), 1)
		f.wantError(errs[0], kafka.ContextError(ctx))
	})
}
