package query

import (
	"context"

	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A scan shows jobs before the queue has read its whole backlog, where a record may replace one of them. The scan would then show one id
// as two jobs. So before it shows its first job with an id, the scan searches the headers of the backlog, which is much cheaper than
// classifying it. Before it shows a job whose id it has found there, it makes the queue read up to that record.
const (
	// maxReadAhead is the most offsets that a scan waits for at a time, which takes some seconds. If a replacement lies further
	// ahead, the scan shows the job as it is.
	maxReadAhead = 500_000
	// maxReplacedIDs bounds the ids that a scan holds in memory.
	maxReplacedIDs = 100_000
)

// unreadReplacements is what one scan knows of the replacements in the backlogs of all partitions. It returns no errors, since the
// scan itself meets those of its context, of the queue, and of the partitions that it selects.
type unreadReplacements struct {
	reader      *Reader
	hasSearched bool
	backlogs    []*replacingBacklog
	idCount     int
}

// replacingBacklog is the unread records of a partition, some of which replace jobs.
type replacingBacklog struct {
	partition *ledger.Partition
	ends      map[string]int64 // by id, the offset after its last replacement
	anyIDEnd  int64            // the records below it may replace any id, since ends has had no room or they cannot be read
	readTo    int64            // readFor has read the records below it, as far as they can be read
}

// idsOf returns the ids of those jobs that have one.
func idsOf(jobs []Job) (jobIDs []string) {
	for i := range jobs {
		if id := jobs[i].Status.ID; id != "" {
			jobIDs = append(jobIDs, id)
		}
	}
	return jobIDs
}

// mustReadFor reports whether the jobs with these ids must not be shown before a call of readFor. It needs the lock.
func (u *unreadReplacements) mustReadFor(jobIDs []string) bool {
	return len(jobIDs) > 0 && (!u.hasSearched || len(u.catchUpsFor(jobIDs)) > 0)
}

// readFor has the queue read the records that may replace the jobs with these ids. It takes the lock.
func (u *unreadReplacements) readFor(ctx context.Context, jobIDs []string) {
	if !u.hasSearched {
		u.search(ctx)
	}
	q := u.reader.queue
	if q.LockWithin(ctx) != nil {
		return
	}
	catchUps := u.catchUpsFor(jobIDs)
	q.Unlock()
	for _, b := range u.backlogs {
		if c := catchUps[b]; c != nil {
			b.readTo = c.goal.End
			_ = c.Finish(ctx)
		}
	}
}

// catchUpsFor returns the reading that readFor has to do, or none if that exceeds maxReadAhead. It needs the lock.
func (u *unreadReplacements) catchUpsFor(jobIDs []string) map[*replacingBacklog]*CatchUp {
	catchUps := map[*replacingBacklog]*CatchUp{}
	var offsets int64
	for _, b := range u.backlogs {
		p := b.partition
		end := b.anyIDEnd
		for _, id := range jobIDs {
			end = max(end, b.ends[id])
		}
		if end > b.readTo && !p.IsDeleted && p.IsUsable() && !p.HasRead(end-1) {
			catchUps[b] = u.reader.CatchUpTo(p, end)
			offsets += unreadOffsets(p, end)
		}
	}
	if offsets > maxReadAhead {
		return nil
	}
	return catchUps
}

// search finds the replacements among the unread records. It takes the lock.
func (u *unreadReplacements) search(ctx context.Context) {
	u.hasSearched = true
	catchUps, _, _ := u.reader.beginBacklogs(ctx)
	for _, c := range catchUps {
		if !c.mayReplace(ctx) { // the queue remembers this answer, so a backlog without replacements is searched only once
			continue
		}
		b := &replacingBacklog{partition: c.partition, ends: map[string]int64{}}
		u.backlogs = append(u.backlogs, b)
		err := c.searchUnread(ctx, func(unread batch.Batch) bool {
			for offset, id := range ids.Replacements(unread) {
				u.note(b, offset, id)
			}
			return true
		})
		if err != nil {
			b.anyIDEnd = c.goal.End
		}
	}
}

// note remembers that the record at an offset replaces the job with an id.
func (u *unreadReplacements) note(b *replacingBacklog, offset int64, id []byte) {
	_, isKnown := b.ends[string(id)]
	switch {
	case len(id) > jobtable.MaxID: // the record is invalid
	case isKnown:
		b.ends[string(id)] = offset + 1
	case u.idCount < maxReplacedIDs:
		b.ends[string(id)] = offset + 1
		u.idCount++
	default:
		b.anyIDEnd = offset + 1
	}
}
