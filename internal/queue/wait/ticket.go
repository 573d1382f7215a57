package wait

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/queue/rules"
)

// Ticket names a job by its id, its place, or both. The other fields tell its record from another that has got the same place
// after a restore, a move or the deletion of a topic. They are 0 or "" if they are not known.
type Ticket struct {
	ID        string
	At        *ledger.Place
	Timestamp int64  // ms
	Checksum  uint32 // see identity.Checksum
	Kind      string // only TicketAt sets it
}

var errOtherRecord = errors.New("another record has the place of the ticket, as after a restore or a move")

// TicketAt returns the ticket of the job at a place, as far as its record is still there.
func (ws *Waits) TicketAt(ctx context.Context, at ledger.Place) (Ticket, error) {
	t := Ticket{At: &at}
	err := ws.reader.WithPartition(ctx, at, func(p *ledger.Partition) error {
		if rec, ok := p.KnownRecordAt(at.Offset); ok {
			kind, _ := rec.Header(kafka.HeaderKind)
			t.Kind = rules.KindName(kind)
			t.Timestamp = rec.Timestamp
			t.Checksum = identity.Checksum(rec.Key, rec.Value)
		}
		return nil
	})
	return t, err
}

// mayHold reports whether the record at an offset can be the ticket's record. job is what the tables have at that offset, or zero. If the
// record has left the log, only the job's id and the timestamp in the history are checked.
func mayHold(p *ledger.Partition, t *Ticket, offset int64, job *query.Job) bool {
	if sabotage.On(sabotage.TicketUnchecked) {
		return true
	}
	if rec, ok := p.KnownRecordAt(offset); ok {
		// The ticket of a duplicate may have been issued after a move, and then has the offset of the copy.
		return t.describes(&rec) && (t.Timestamp == 0 || t.ID != "" || firstOffset(&rec) == t.At.Offset)
	}
	if t.Timestamp != 0 && job.RecordTime != 0 && t.Timestamp != job.RecordTime {
		return false
	}
	return t.ID == "" || job.Home == nil || rules.IsUnread(&job.Status) || job.Status.ID == t.ID
}

// describes reports whether a record matches the ticket in everything but its place. The ticket's id may be empty, since a program may
// make a ticket from a receipt.
func (t *Ticket) describes(rec *records.Record) bool {
	id, _ := rec.Header(kafka.HeaderJobID)
	return t.Matches(string(id), rec.Timestamp, rec.Key, rec.Value)
}

// Matches reports whether a record with these contents can be that of the ticket.
func (t *Ticket) Matches(id string, timestamp int64, key, value []byte) bool {
	return (t.ID == "" || t.ID == id) && (t.Timestamp == 0 || t.Timestamp == timestamp) &&
		(t.Checksum == 0 || t.Checksum == identity.Checksum(key, value))
}

// firstOffset returns the offset that the record had before any move.
func firstOffset(rec *records.Record) int64 {
	first, _ := identity.CutOrigin(rec.AppendHeaders(nil), rec.Offset)
	return first
}

// findMoved searches the jobs with the ticket's id for a record that was at the ticket's place before a move, and returns its new place.
func (ws *Waits) findMoved(ctx context.Context, t *Ticket) (_ ledger.Place, found bool, _ error) {
	filter := query.Filter{ID: t.ID, Topic: t.At.Topic, Partition: &t.At.Partition}
	for job, err := range ws.reader.Scan(ctx, query.Query{Filter: filter}) {
		if err != nil {
			return ledger.Place{}, false, err
		}
		if rec := &job.Record; rec.Batch != nil && t.isOriginOf(rec) {
			return job.Place(), true, nil
		}
	}
	return ws.findMovedInWork(ctx, t)
}

// findMovedInWork does the search of findMoved among the jobs that are cancelled or replaced, but still in work. A lookup by id does not
// find those jobs.
func (ws *Waits) findMovedInWork(ctx context.Context, t *Ticket) (_ ledger.Place, found bool, _ error) {
	if err := ws.queue.LockWithin(ctx); err != nil {
		return ledger.Place{}, false, err
	}
	defer ws.queue.UnlockAndSave()
	for l := range ws.leases.All() {
		if l.JobID() != t.ID || l.TopicPartition != t.At.TopicPartition {
			continue
		}
		if rec, ok := l.Key().Partition.KnownRecordAt(l.Offset); ok && t.isOriginOf(&rec) {
			return l.Place(), true, nil
		}
	}
	return ledger.Place{}, false, nil
}

func (t *Ticket) isOriginOf(rec *records.Record) bool {
	return t.describes(rec) && firstOffset(rec) == t.At.Offset
}
