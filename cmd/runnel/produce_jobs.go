package main

import (
	"errors"
	"fmt"
	"hash/maphash"
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// This file gives the records of produce their ids, due times and kinds.

// jobFields are the id, the due time and the kind of a record. The zero value has none.
type jobFields struct {
	id, kind []byte
	due      time.Time
}

// setID sets the job's id, where an empty id means none. It refuses an id that is too long, which would make the job dead.
func (f *jobFields) setID(id []byte) error {
	if len(id) > stream.MaxJobID {
		return fmt.Errorf("the id has %d bytes, and the limit is %d", len(id), stream.MaxJobID)
	}
	f.id = id
	return nil
}

// setMember reads the member "job_id", "job_kind" or "due" of a line of JSON. They are not named "id" and "kind", so
// that a line of the user's own data, such as {"id": 1, "value": 2}, is not taken for a record.
func (f *jobFields) setMember(name string, v []byte) error {
	text, err := parseJSONBytes(v)
	switch {
	case err != nil || text == nil:
		return err
	case name == "job_id":
		return f.setID(text)
	case name == "job_kind":
		f.kind = text
		return nil
	}
	ms, err := notation.ParseTime(string(text))
	f.due = time.UnixMilli(ms)
	return err
}

// applyTo gives r a header for each field that is set, and replaces any header of that name.
func (f *jobFields) applyTo(r *ops.Record) {
	if len(f.id) > 0 {
		r.SetHeader(stream.JobID(string(f.id)))
	}
	if len(f.kind) > 0 {
		r.SetHeader(stream.Header{Key: stream.HeaderKind, Value: f.kind})
	}
	if !f.due.IsZero() {
		r.SetHeader(stream.NotBefore(f.due))
	}
}

// setJobID gives r an id, unless that is empty.
func setJobID(r *ops.Record, id []byte) error {
	var job jobFields
	err := job.setID(id)
	job.applyTo(r)
	return err
}

// isJob reports whether r has a header that a queue acts on.
func isJob(r ops.Record) bool {
	return r.Header(stream.HeaderDue) != nil || r.Header(stream.HeaderJobID) != nil
}

// maxRememberedIDs limits the memory of repeatedIDs, which forgets all ids after this many different ids.
const maxRememberedIDs = 1_000_000

// repeatedIDs detects records that have the same id as an earlier record of the input.
type repeatedIDs struct {
	seed      maphash.Seed
	firstLine map[uint64]int // by the hash of the id
	count     int
}

// add takes the id of the next record, which may be empty. It notes the first repeat.
func (r *repeatedIDs) add(notef func(string, ...any), line int, id []byte) {
	if len(id) == 0 {
		return
	}
	if r.firstLine == nil || len(r.firstLine) >= maxRememberedIDs {
		r.seed = maphash.MakeSeed()
		r.firstLine = map[uint64]int{}
	}
	hash := maphash.Bytes(r.seed, id)
	first, isRepeat := r.firstLine[hash]
	if !isRepeat {
		r.firstLine[hash] = line
		return
	}
	r.count++
	if r.count == 1 {
		notef("line %d repeats the id %.40q of line %d; a queue drops it as a duplicate while that job is open, "+
			"or within its DedupWindow", line, id, first)
	}
}

// noteTotal says how many records have repeated an id, if more than one has. Call it after the last record.
func (r *repeatedIDs) noteTotal(notef func(string, ...any)) {
	if r.count > 1 {
		notef("%d records repeat the id of an earlier one", r.count)
	}
}

// dueOptions are the flags --at and --delay.
type dueOptions struct {
	at    time.Time
	delay *time.Duration
}

// maxDelay is far below what a time.Duration holds.
const maxDelay = 100 * 365 * 24 * time.Hour

func (o *dueOptions) addFlags(c *cobra.Command) {
	c.Flags().Func("at", "queues start no job before this `time`; UTC unless it has a zone", func(s string) error {
		ms, err := notation.ParseTime(s)
		o.at = time.UnixMilli(ms)
		return err
	})
	c.Flags().Func("delay", "queues start each job only after this `duration`, like 2h or 7d", func(s string) error {
		ms, err := notation.ParseDuration(s)
		if ms > maxDelay.Milliseconds() {
			return errors.New("want at most 100 years")
		}
		o.delay = new(time.Duration(ms) * time.Millisecond)
		return err
	})
	c.MarkFlagsMutuallyExclusive("at", "delay")
}

// time returns the due time that the flags specify, or the zero time if neither flag is given.
func (o *dueOptions) time(now func() time.Time) time.Time {
	if o.delay != nil {
		return now().Add(*o.delay)
	}
	return o.at
}

// jobOptions are the flags of produce that make jobs of records. They override what the input says.
type jobOptions struct {
	dueOptions
	id, kind ops.Text
	replaces bool
}

func (o *jobOptions) addFlags(c *cobra.Command) {
	idFlag(c, &o.id, "the job's `id`, if the input has one record")
	fieldFlag(c, &o.kind, "kind", "the `kind` of all jobs, whose values are then their arguments in JSON")
	c.Flags().BoolVar(&o.replaces, "replace", false, "each record replaces the open job with its id, and is not a duplicate")
	o.dueOptions.addFlags(c)
}

// applyTo applies the flags to the record that has just been read. earlier is the number of records before it.
func (o *jobOptions) applyTo(r *ops.Record, earlier int, now func() time.Time) error {
	if o.id != "" && earlier > 0 {
		consequence := "a queue would drop this one as a duplicate"
		if o.replaces {
			consequence = "this one would replace the first"
		}
		return errors.New("--id is for one record, and " + consequence +
			`; give each its own with --parse-id, --id-column, or "job_id" in JSON`)
	}
	job := jobFields{due: o.time(now), kind: []byte(o.kind)}
	err := job.setID([]byte(o.id))
	job.applyTo(r)
	if err != nil || !o.replaces {
		return err
	}
	if len(r.Header(stream.HeaderJobID)) == 0 {
		return errors.New(`--replace needs an id; give one with --id, --parse-id, --id-column, or "job_id" in JSON`)
	}
	if r.Key == nil { // the last record of an id wins only if all are in one partition
		r.Key = r.Header(stream.HeaderJobID)
	}
	r.SetHeader(stream.Replace(0))
	return nil
}
