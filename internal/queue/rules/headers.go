package rules

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// MaxDueMillis bounds due times, so that their difference to a clock cannot overflow.
const MaxDueMillis = 1 << 61

// NoDeadline is the due time of a job that is suspended without one.
const NoDeadline = MaxDueMillis + 1

// DueMillis returns a time as the NotBefore of a job.
func DueMillis(t time.Time) int64 { return min(max(kafka.MillisUp(t), 0), MaxDueMillis) }

// IsPlain reports whether a record has none of the headers that JobOf and DeadlineOf act on. The headers for a kind or a trace do not
// count.
func IsPlain(rec *batch.Record) bool {
	for _, key := range [...]string{kafka.HeaderJobID, kafka.HeaderDue, kafka.HeaderDeadline, kafka.HeaderChild} {
		if _, ok := rec.Header(key); ok {
			return false
		}
	}
	return true
}

// JobOf returns the unclassified job that a record's headers describe. The error is for a header that cannot be used. With isOld,
// the record was stored before the store's due epoch, so any integer is a valid due time.
func JobOf(rec *batch.Record, isOld bool) (jobtable.Job, error) {
	job := jobtable.Job{Offset: rec.Offset, State: jobtable.Unclassified, Since: rec.Timestamp}
	if rec.HeaderCount() == 0 {
		return job, nil
	}

	if _, ok := rec.Header(kafka.HeaderChild); ok {
		job.Set(jobtable.IsChild)
	}
	id, _ := rec.Header(kafka.HeaderJobID)
	if len(id) > jobtable.MaxID {
		return job, fmt.Errorf("the header %s has %d bytes, the limit is %d", kafka.HeaderJobID, len(id), jobtable.MaxID)
	}
	job.ID = string(id)

	if job.ID != "" {
		_, replaces, err := ReplaceLimitOf(rec)
		if replaces {
			job.Set(jobtable.Replaces)
		}
		if err != nil {
			return job, err
		}
	}

	if text, ok := rec.Header(kafka.HeaderDue); ok {
		due, err := parseDue(string(text), rec.Timestamp, isOld)
		if err != nil {
			return job, notATime(kafka.HeaderDue, text, err)
		}
		job.NotBefore = min(max(due, 0), MaxDueMillis)
		job.Since = max(job.Since, job.NotBefore)
	}
	return job, nil
}

func notATime(header string, text []byte, err error) error {
	if errors.Is(err, kafka.ErrNotANumber) {
		return fmt.Errorf("the header %s is %.40q, and not milliseconds since 1970", header, text)
	}
	return fmt.Errorf("the header %s is %.40q: %w", header, text, err)
}

// DeadlineOf returns the time at which a record's job is cancelled, or 0 if it has none.
func DeadlineOf(rec *batch.Record) (int64, error) {
	if rec.HeaderCount() == 0 {
		return 0, nil
	}
	text, ok := rec.Header(kafka.HeaderDeadline)
	if !ok {
		return 0, nil
	}
	deadline, err := kafka.ParseDue(string(text), rec.Timestamp)
	if err != nil {
		return 0, notATime(kafka.HeaderDeadline, text, err)
	}
	return min(max(deadline, 1), MaxDueMillis), nil
}

func parseDue(text string, timestamp int64, isOld bool) (int64, error) {
	if isOld {
		if due, err := strconv.ParseInt(text, 10, 64); err == nil {
			return due, nil
		}
	}
	return kafka.ParseDue(text, timestamp)
}

// ReplaceLimitOf returns the limit in a record's kafka.HeaderReplace, in ms, and whether the record has that header.
func ReplaceLimitOf(rec *batch.Record) (limit int64, ok bool, _ error) {
	text, ok := rec.Header(kafka.HeaderReplace)
	if !ok || len(text) == 0 {
		return 0, ok, nil
	}
	limit, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || limit < 0 {
		return 0, true, fmt.Errorf("the header %s is %.40q, and not a number of milliseconds", kafka.HeaderReplace, text)
	}
	return min(limit, MaxDueMillis), true, nil
}

// MaxKindName is the length in bytes up to which the kind of a job is shown and counted.
const MaxKindName = 255

// KindName returns the value of kafka.HeaderKind as it is shown.
func KindName(header []byte) string { return string(header[:min(len(header), MaxKindName)]) }
