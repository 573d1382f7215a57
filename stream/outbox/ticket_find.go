package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// A mark does not say where the record is, since the table has no column for that. So a ticket looks for its job among those of its id.

// recentLists is how many offsets at the end of listTopic are likely to have the session of a row that has just been sent.
const recentLists = 100

// sendTime is the span in which the record of a row was committed.
type sendTime struct{ earliest, latest time.Time }

// headerOf returns the value of the last header with this key, which is the one that a queue uses, or "".
func headerOf(r stream.Record, key string) string {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

func hasRecord(j *stream.Job) bool { return !j.Timestamp.IsZero() }

// ticketOf returns the ticket of a job, which may be nil.
func (t Ticket) ticketOf(j *stream.Job) job.Ticket {
	if j == nil {
		return job.Ticket{}
	}
	found := stream.Ticket{Topic: j.Topic, Partition: j.Partition, Offset: j.Offset, ID: j.ID, Kind: headerOf(j.Record, stream.HeaderKind)}
	if hasRecord(j) {
		found.UnixMilli = j.Timestamp.UnixMilli()
	}
	return job.Ticket{Ticket: found, Queue: t.Queue}
}

// findOwn returns the job that has the row's token, or else the other jobs of the id.
func (t Ticket) findOwn(ctx context.Context) (own *stream.Job, others []stream.Job, _ error) {
	for j, err := range t.Queue.Jobs().List(ctx, stream.JobFilter{ID: t.ID}) {
		if err != nil {
			return nil, nil, err
		}
		if j.ID == t.Token || cmp.Or(headerOf(j.Record, identity.HeaderFirstRow), headerOf(j.Record, tokenHeader)) == t.Token {
			return &j, nil, nil
		}
		j.Value = nil // an id may have many jobs
		j.Result = nil
		others = append(others, j)
	}
	return nil, others, nil
}

// findWithoutToken finds the job of a row that the engine has. Its record has left the log, or another job stands for it. List
// also leaves out a job that is replaced or cancelled while its handler runs.
func (t Ticket) findWithoutToken(ctx context.Context, sent sendTime) (job.Ticket, error) {
	own, others, err := t.findOwn(ctx) // the list may have been committed since the first look
	if err != nil || own != nil {
		return t.ticketOf(own), err
	}
	backend, err := internals.BackendOfJobs(t.Queue.Jobs())
	if err != nil {
		return job.Ticket{}, err
	}
	queue, err := backend.PeekQueue(ctx, hidden.Of(t.Queue).Name)
	if err != nil {
		return job.Ticket{}, err
	}
	others = slices.DeleteFunc(others, func(j stream.Job) bool { return !t.mayStandFor(&j, sent, &queue) })
	slices.SortStableFunc(others, byEnd)

	for _, j := range others {
		if hasRecord(&j) || j.Outcome != stream.JobAccepted {
			continue
		}
		// The wait for a finished job returns at once, and compares the timestamp with the history's.
		found := t.ticketOf(&j)
		found.UnixMilli = t.UnixMilli
		if _, err := t.Queue.Jobs().WaitFor(ctx, found.Ticket); !errors.Is(err, stream.ErrUnknownJob) {
			return found, err
		}
	}
	switch {
	case len(others) == 0:
		return job.Ticket{}, fmt.Errorf("%w: row %d of %s was sent, but its job has left the queue",
			stream.ErrUnknownJob, t.Row, t.Outbox.config.Name)
	case t.Replaces: // it has been replaced in turn
		return t.ticketOf(&others[len(others)-1]), nil
	}
	found := t.ticketOf(&others[0])
	found.Duplicate = !others[0].Timestamp.After(sent.latest)
	return found, nil
}

// mayStandFor reports whether a job can be the row's own, its successor, or the one that blocked its id.
func (t Ticket) mayStandFor(j *stream.Job, sent sendTime, queue *stream.QueueInfo) bool {
	blockedUntil := j.Ended
	if j.Outcome == stream.JobAccepted && !t.Replaces {
		blockedUntil = j.Ended.Add(queue.DedupWindow)
	}
	switch {
	case !j.Ended.IsZero() && blockedUntil.Before(sent.earliest):
		return false
	case hasRecord(j) && (t.Replaces || !j.Timestamp.After(sent.latest)):
		return true
	case hasRecord(j) && headerOf(j.Record, stream.HeaderReplace) == "":
		return false
	}
	// Once the queue may have forgotten the right job, a later one could be taken for it.
	return time.Since(sent.latest) < max(queue.KeepFinished, queue.DedupWindow)
}

// byEnd orders the jobs of an id by when they ended, which is the order in which they held the id.
func byEnd(a, b stream.Job) int {
	if a.Ended.IsZero() || b.Ended.IsZero() {
		return b.Ended.Compare(a.Ended) // an open one is last
	}
	return a.Ended.Compare(b.Ended)
}

// findList reports whether an engine has a list of an outbox, and returns its timestamp. The timestamp is zero once the list is
// compacted.
func findList(ctx context.Context, client stream.Client, name string, p position) (listedAt time.Time, isHere bool, _ error) {
	end, err := endOfLists(ctx, client)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return listedAt, false, nil
	}
	if err != nil {
		return listedAt, false, err
	}
	held := newHoldings(name, end)
	visit := func(lists []stream.Record) error {
		for _, r := range lists {
			_ = held.read(r) // the relay warns of a record that is no list
			if held.newest.position() == p {
				listedAt = held.newestAt
			}
		}
		return nil
	}
	for _, from := range slices.Compact([]int64{max(end-recentLists, 0), 0}) {
		if err := readLists(ctx, client, from, end, internals.CatchUp{Visit: visit}); err != nil {
			return listedAt, false, err
		}
		if !listedAt.IsZero() {
			break
		}
	}
	return listedAt, held.lastOf(p.session) >= p.number, nil
}
