package cron

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// entry is a job of a Scheduler, as the last record with its name has it. docs/dev/format.md has the bytes. Only
// the last four fields change: a new record makes a new entry.
type entry struct {
	name       string
	definition string // the Job, encoded; it takes a fraction of the memory that way
	done       int64  // no tick up to this instant is owed
	last       int64  // the last tick that was enqueued; 0: none

	schedule *Schedule // nil with err
	next     int64     // the first tick after done
	err      error     // why the job cannot run on this host

	logged      int64 // the missed ticks up to this instant have been logged, after a commit in doubt
	index       int32 // in table.due, or notInHeap
	isPostponed bool  // it was postponed when it last left the heap
	hasFailed   bool  // it has been postponed at least once
}

const (
	entryVersion     = 1
	entryHeaderBytes = 1 + 8 + 8 // the version, done and last

	flagSkipIfOpen = 1
)

var errUnreadable = errors.New("its stored form is not valid, or is that of a newer version")

// encodeEntry returns the value of a job's record.
func encodeEntry(done, last int64, definition string) []byte {
	b := make([]byte, 0, entryHeaderBytes+len(definition))
	b = append(b, entryVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(done))
	b = binary.BigEndian.AppendUint64(b, uint64(last))
	return append(b, definition...)
}

// decodeEntry is the inverse of encodeEntry. definition is a part of value.
func decodeEntry(value []byte) (done, last int64, definition []byte, err error) {
	if len(value) < entryHeaderBytes || value[0] != entryVersion {
		return 0, 0, nil, errUnreadable
	}
	done = int64(binary.BigEndian.Uint64(value[1:]))
	last = int64(binary.BigEndian.Uint64(value[9:]))
	if last < 0 || done < last || done > lastInstant {
		return 0, 0, nil, errUnreadable
	}
	return done, last, value[entryHeaderBytes:], nil
}

// encodeJob returns all of a job but its name.
func encodeJob(job Job) string {
	var flags uint64
	if job.SkipIfOpen {
		flags |= flagSkipIfOpen
	}
	b := binary.AppendUvarint(make([]byte, 0, 128), flags)
	b = binary.AppendUvarint(b, uint64(job.MaxLateness))
	b = appendText(b, job.Schedule)
	b = appendText(b, zoneName(job.Location))
	b = appendText(b, job.Topic)
	b = appendBytes(b, job.Key)
	b = appendBytes(b, job.Value)
	for _, h := range job.Headers {
		b = appendText(b, h.Key)
		b = appendBytes(b, h.Value)
	}
	return string(b)
}

// appendText appends the length plus 1, and the text. So 0 is left for nil.
func appendText[Text string | []byte](b []byte, text Text) []byte {
	b = binary.AppendUvarint(b, uint64(len(text))+1)
	return append(b, text...)
}

func appendBytes(b, field []byte) []byte {
	if field == nil {
		return append(b, 0)
	}
	return appendText(b, field)
}

// decodeJob is the inverse of encodeJob. It leaves Location nil, and returns the zone's name instead. The job's bytes
// are parts of definition.
func decodeJob(name string, definition []byte) (job Job, zone string, err error) {
	d := decoder{rest: definition}
	flags := d.number()
	job = Job{Name: name, SkipIfOpen: flags&flagSkipIfOpen != 0}
	job.MaxLateness = time.Duration(d.number())
	job.Schedule = string(d.bytes())
	zone = string(d.bytes())
	job.Topic = string(d.bytes())
	job.Key = d.bytes()
	job.Value = d.bytes()
	for len(d.rest) > 0 {
		job.Headers = append(job.Headers, stream.Header{Key: string(d.bytes()), Value: d.bytes()})
	}
	if d.failed || flags&^flagSkipIfOpen != 0 || job.MaxLateness < 0 {
		return Job{Name: name}, "", errUnreadable
	}
	return job, zone, nil
}

// decoder reads the fields of a definition. After a failure nothing is left to read.
type decoder struct {
	rest   []byte
	failed bool
}

func (d *decoder) number() uint64 {
	n, size := binary.Uvarint(d.rest)
	if size <= 0 {
		*d = decoder{failed: true}
		return 0
	}
	d.rest = d.rest[size:]
	return n
}

func (d *decoder) bytes() []byte {
	n := d.number()
	if n == 0 {
		return nil
	}
	length := n - 1
	if length > uint64(len(d.rest)) {
		*d = decoder{failed: true}
		return nil
	}
	field := d.rest[:length:length]
	d.rest = d.rest[length:]
	return field
}

// job returns a copy of the job. If the entry has an error, the copy has only the fields that could be read.
func (e *entry) job() Job {
	job, _, _ := decodeJob(e.name, []byte(e.definition)) // e.err has the error
	if e.schedule != nil {
		job.Location = e.schedule.zone
	}
	return job
}

// missed returns the ticks up to an instant that are owed, and have not been logged.
func (e *entry) missed(cause dropCause, upTo int64) drop {
	return drop{cause: cause, job: e.name, schedule: e.schedule, after: max(e.next-1, e.logged), upTo: upTo}
}

func (e *entry) status(scheduler string) Status {
	status := Status{Job: e.job(), Scheduler: scheduler, Err: e.err}
	if e.err != nil {
		return status
	}
	status.Next = e.schedule.timeOf(e.next)
	if e.last != 0 {
		status.Last = e.schedule.timeOf(e.last)
	}
	return status
}
