package crash

import (
	"bytes"
	"context"
	"encoding/gob"
	"fmt"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/stream"
)

// The topics of the journal's workload.
const (
	journalMany  = "many"  // keeps everything; has the transactions, and the offsets of the groups
	journalShort = "short" // under retention
	journalKeyed = "keyed" // compacted
	journalJobs  = "jobs"  // of the queue
	journalAgain = "again" // deleted and created again

	journalManyParts = 8
	// journalAgainBytes plus its incarnation is the segment size of journalAgain, which so tells which one it is.
	journalAgainBytes = 4 << 10
)

func init() { gob.RegisterName("journal", &journalModel{}) }

// A promise is what is known of a record.
type promise uint8

const (
	promiseNone    promise = iota // it may be there
	promiseWritten                // it survives a kill
	promiseSynced                 // it survives a power cut
	promiseGone                   // it was refused, or a recovery has not kept it
)

// A journalRecord is a record that was sent. Its index in the model is its id, from which its value is derived.
type journalRecord struct {
	At          stream.TopicPartition
	Incarnation int // of journalAgain
	Key         byte
	Size        int
	Commit      int // index of its transaction, or -1

	Promise   promise
	Refused   bool  // it is gone because its call has failed, and not because of a crash
	Offset    int64 // -1 if it is not known
	Attempt   int   // of a job: the highest that was delivered
	Accepting bool
	Accepted  bool
}

// A journalCommit is a transaction or a plain commit. Either sets the offsets of a group in its two partitions.
type journalCommit struct {
	Group   int
	Txn     bool
	State   txnState
	Inputs  [2]int // the last records before the offsets
	Offsets [2]int64
}

// A journalModel is what a directory must hold. It knows records by their contents and predicts no offsets, so it
// allows concurrent callers and failing disks. The fields are exported because images are written with gob.
type journalModel struct {
	Records []journalRecord
	Commits []journalCommit
	// Lossy is set once partitions may have failed. Records that are not synced can then be missing anywhere.
	Lossy bool

	// Incarnations of journalAgain, counted from 1.
	Requested int // the last whose creation has begun
	Kept      int // the one that must exist, or 0
	Deleted   int // the last that must not exist

	tally *journalTally // nil in a replayed image
}

// journalGroups is the number of groups. Each has one caller.
const journalGroups = 4

func journalGroup(group int) string { return fmt.Sprint("group-", group) }

// journalInputs returns the partitions in which a group has offsets.
func journalInputs(group int) []stream.TopicPartition {
	return []stream.TopicPartition{part(journalMany, int32(group)), part(journalMany, int32(group+1))}
}

func partsOf(topic string, n int) (tps []stream.TopicPartition) {
	for i := range n {
		tps = append(tps, part(topic, int32(i)))
	}
	return tps
}

// journalParts returns the partitions that any caller may write to.
func journalParts() []stream.TopicPartition {
	return slices.Concat(partsOf(journalMany, journalManyParts), partsOf(journalShort, 1), partsOf(journalKeyed, 1))
}

const (
	journalValueFormat  = "record %d;"
	journalCommitFormat = "commit %d;"
)

func (s *journalRecord) value(id int) []byte {
	return append(fmt.Appendf(nil, journalValueFormat, id), fill(random(uint64(id), 70), s.Size)...)
}

func (w *journalModel) clone() journalModel {
	c := *w
	c.Records, c.Commits = slices.Clone(w.Records), slices.Clone(w.Commits)
	return c
}

//lint:ignore U1000 staticcheck does not see the call through the constraint driverModel
func (w *journalModel) merge(after *journalModel) journalModel {
	c := after.clone()
	c.Deleted = w.Deleted
	if c.Kept != w.Kept {
		c.Kept = 0
	}
	for id := range c.Records {
		before := journalRecord{Offset: -1}
		if id < len(w.Records) {
			before = w.Records[id]
		}
		s := &c.Records[id]
		s.Promise, s.Offset = before.Promise, before.Offset
		s.Attempt, s.Accepted = before.Attempt, before.Accepted
	}
	for n := range c.Commits {
		if n < len(w.Commits) && w.Commits[n].State != txnOpen {
			c.Commits[n].State = w.Commits[n].State
		} else if c.Commits[n].State == txnCommitted {
			c.Commits[n].State = txnCommitting
		}
	}
	return c
}

// verify compares the engine with the model, and reduces the model to what it finds.
func (w *journalModel) verify(ctx context.Context, eng *stream.Engine, cut bool) error {
	tps := append(journalParts(), part(journalJobs, 0))
	if err := w.verifyIncarnation(ctx, eng); err != nil {
		return err
	}
	if w.Kept > 0 {
		tps = append(tps, partsOf(journalAgain, 2)...)
	}
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return fmt.Errorf("J1: end offsets: %w", err)
	}
	got, err := readToEnds(ctx, eng, tps, ends)
	if err != nil {
		return err
	}
	starts, err := eng.Admin().StartOffsets(ctx, tps...)
	if err != nil {
		return fmt.Errorf("A11: start offsets: %w", err)
	}
	found := make([]bool, len(w.Records))
	for _, tp := range tps {
		start := starts[tp].Offset
		if start > 0 && (tp.Topic != journalShort || start > ends[tp].Offset) {
			return fmt.Errorf("A11: %v starts at %d and ends at %d", tp, start, ends[tp].Offset)
		}
		if err := w.checkFound(got[tp], found); err != nil {
			return err
		}
		if err := w.checkMissing(tp, got[tp], found, start, cut); err != nil {
			return err
		}
	}
	if err := w.verifyTxns(ctx, eng, ends); err != nil {
		return err
	}
	for group := range journalGroups {
		if err := w.verifyGroup(ctx, eng, group, ends, found); err != nil {
			return err
		}
	}
	w.reduce(found, cut)
	return nil
}

// verifyIncarnation finds out which topic has the name journalAgain. (A10, J4)
func (w *journalModel) verifyIncarnation(ctx context.Context, eng *stream.Engine) error {
	infos, err := eng.Admin().Topics(ctx)
	if err != nil {
		return fmt.Errorf("A10: topics: %w", err)
	}
	is := 0
	for _, info := range infos {
		if info.Name == journalAgain {
			size, _ := strconv.Atoi(info.Config["segment.bytes"])
			is = size - journalAgainBytes
		}
	}
	if w.Kept > 0 && is != w.Kept || is != 0 && (is <= w.Deleted || is > w.Requested) {
		return fmt.Errorf("A10/J4: the topic is incarnation %d; %d was created, and %d deleted", is, w.Kept, w.Deleted)
	}
	w.Kept, w.Deleted = is, w.Requested
	if is > 0 {
		w.Deleted = is - 1
	}
	return nil
}

// identify returns the id of a record that was read, after it has compared the two.
func (w *journalModel) identify(r *stream.Record) (int, error) {
	tp := part(r.Topic, r.Partition)
	var id int
	_, err := fmt.Sscanf(string(r.Value[:min(len(r.Value), 20)]), journalValueFormat, &id)
	if err != nil || id < 0 || id >= len(w.Records) {
		return 0, fmt.Errorf("A4: offset %d of %v was never sent: %.20q", r.Offset, tp, r.Value)
	}
	s := &w.Records[id]
	if s.At != tp || !bytes.Equal(r.Key, []byte{s.Key}) || !bytes.Equal(r.Value, s.value(id)) {
		return 0, fmt.Errorf("A4: offset %d of %v is not what was sent as record %d: %+v", r.Offset, tp, id, *s)
	}
	return id, nil
}

// checkFound checks that each record of a partition may be there, and notes it in found.
func (w *journalModel) checkFound(rs []stream.Record, found []bool) error {
	epoch := int32(0)
	for i := range rs {
		r := &rs[i]
		id, err := w.identify(r)
		if err != nil {
			return err
		}
		s := &w.Records[id]
		switch {
		case r.Topic == journalAgain && s.Incarnation != w.Kept:
			return fmt.Errorf("J4: incarnation %d has record %d of a deleted topic: %+v", w.Kept, id, *s)
		case s.Promise == promiseGone:
			return fmt.Errorf("A6/J4: record %d was refused or lost, and is at offset %d: %+v", id, r.Offset, *s)
		case found[id] || s.Offset >= 0 && s.Offset != r.Offset:
			return fmt.Errorf("A5/J4: record %d is also at offset %d: %+v", id, r.Offset, *s)
		case r.LeaderEpoch < epoch:
			return fmt.Errorf("A5/J4: record %d has epoch %d after %d: %+v", id, r.LeaderEpoch, epoch, *s)
		}
		found[id], s.Offset = true, r.Offset
		epoch = r.LeaderEpoch
	}
	return nil
}

// checkMissing checks that each record that a partition lacks may be missing. rs are those that it has.
func (w *journalModel) checkMissing(
	tp stream.TopicPartition, rs []stream.Record, found []bool, start int64, cut bool,
) error {
	for id := range w.Records {
		s := &w.Records[id]
		if s.At != tp || found[id] || s.Offset < start || tp.Topic == journalAgain && s.Incarnation != w.Kept {
			continue
		}
		replaces := func(r stream.Record) bool { return r.Offset > s.Offset && r.Key[0] == s.Key }
		if tp.Topic == journalKeyed && slices.ContainsFunc(rs, replaces) {
			continue
		}
		written := s.Promise == promiseWritten && !w.Lossy
		switch {
		case s.Promise == promiseSynced:
			return fmt.Errorf("J1: record %d was acknowledged as synced, and is missing: %+v", id, *s)
		case written && !cut:
			return fmt.Errorf("A1: record %d was acknowledged as written, and is missing: %+v", id, *s)
		case written && len(rs) > 0 && rs[len(rs)-1].Offset >= s.Offset:
			return fmt.Errorf("A3: record %d is missing before the end of its partition: %+v", id, *s)
		}
	}
	return nil
}

// verifyTxns checks that each transaction is whole or absent, as it was reported, and settles the others. (D1)
func (w *journalModel) verifyTxns(ctx context.Context, eng *stream.Engine, ends stream.Offsets) error {
	got, err := readAs(ctx, eng, partsOf(journalMany, journalManyParts), ends, stream.ReadCommitted)
	if err != nil {
		return err
	}
	sent, seen := map[int]int{}, map[int]int{}
	for id := range w.Records {
		sent[w.Records[id].Commit]++
	}
	for _, rs := range got {
		for i := range rs {
			id, err := w.identify(&rs[i])
			if err != nil {
				return err
			}
			seen[w.Records[id].Commit]++
		}
	}
	for n := range w.Commits {
		c := &w.Commits[n]
		switch {
		case !c.Txn:
		case seen[n] == 0 && c.State != txnCommitted:
			c.State = txnAborted
		case seen[n] == sent[n] && (c.State == txnCommitted || c.State == txnCommitting):
			c.State = txnCommitted
		default:
			return fmt.Errorf("D1/J1/J2: %d of %d records of transaction %d are seen, which was %v",
				seen[n], sent[n], n, c.State)
		}
	}
	return nil
}

// verifyGroup checks that a group has the offsets of its last commit, and that their records exist. (D5, E3, J2)
func (w *journalModel) verifyGroup(
	ctx context.Context, eng *stream.Engine, group int, ends stream.Offsets, found []bool,
) error {
	tps := journalInputs(group)
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: journalGroup(group), ManualCommit: true, MaxWait: -1})
	if err != nil {
		return fmt.Errorf("E3: consumer: %w", err)
	}
	defer c.Close(ctx)
	got, err := c.Committed(ctx, tps...)
	if err != nil {
		return fmt.Errorf("E3: committed: %w", err)
	}
	is := -1
	if len(got) > 0 {
		_, err := fmt.Sscanf(got[tps[0]].Metadata, journalCommitFormat, &is)
		if err != nil || is >= len(w.Commits) {
			return fmt.Errorf("E3: group %d has offsets that were never committed: %v", group, got)
		}
	}
	for n := is + 1; n < len(w.Commits); n++ {
		later := &w.Commits[n]
		if later.Group != group {
			continue
		}
		if later.State == txnCommitted {
			return fmt.Errorf("E3/J1: group %d has the offsets of commit %d, and not of %d: %+v", group, is, n, *later)
		}
		later.State = txnAborted
	}
	if is < 0 {
		return nil
	}
	last := &w.Commits[is]
	if last.Group != group || last.State != txnCommitted && last.State != txnCommitting {
		return fmt.Errorf("D5/E3: group %d has the offsets of commit %d: %+v", group, is, *last)
	}
	last.State = txnCommitted
	for i, tp := range tps {
		if got[tp].Offset != last.Offsets[i] || last.Offsets[i] > ends[tp].Offset || !found[last.Inputs[i]] && !w.Lossy {
			return fmt.Errorf("E3/J2: group %d is at %d in %v, which ends at %d, after commit %d: %+v",
				group, got[tp].Offset, tp, ends[tp].Offset, is, *last)
		}
	}
	return nil
}

// reduce makes what a recovery has kept a promise, and what it has not kept gone for good. (A6, A7)
func (w *journalModel) reduce(found []bool, cut bool) {
	for id := range w.Records {
		s := &w.Records[id]
		switch {
		case found[id] && cut:
			s.Promise = promiseSynced
		case found[id]:
			s.Promise = max(s.Promise, promiseWritten)
		case s.At.Topic != journalShort && s.At.Topic != journalKeyed:
			s.Promise = promiseGone
		case s.Promise == promiseWritten: // lost or cleaned, and a crash may undo the cleaning
			s.Promise = promiseNone
		}
	}
}
