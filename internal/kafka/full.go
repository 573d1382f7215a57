package kafka

import (
	"fmt"
	"strconv"
	"time"
)

// The values of FullError.Bound, which are the names of the settings in package stream.
const (
	MaxBacklogBytes   = "MaxBacklogBytes"
	MaxOpenJobs       = "MaxOpenJobs"
	MaxOpenJobsPerKey = "MaxOpenJobsPerKey"
	MaxWait           = "MaxWait"
)

// FullError says which bound has refused a record. It matches ErrFull. Package stream documents its fields. A server sends it to the
// cluster's client as JSON, so the names of the fields never change.
type FullError struct {
	Bound      string
	Limit      int64
	Topic      string
	Partition  int32
	Reader     string
	RetryAfter time.Duration
	Key        string `json:",omitempty"`
}

func (e *FullError) Error() string {
	switch e.Bound {
	case MaxBacklogBytes:
		reader := "no group reads it"
		if e.Reader != "" {
			reader = "its slowest reader is " + Printable(e.Reader)
		}
		return fmt.Sprintf("partition %s-%d is full: its backlog has reached %s, %d, and %s",
			Printable(e.Topic), e.Partition, e.Bound, e.Limit, reader)
	case MaxOpenJobsPerKey:
		return fmt.Sprintf("queue %s is full for the job's key: it has reached %s, %d", Printable(e.Reader), e.Bound, e.Limit)
	case MaxWait:
		return fmt.Sprintf("queue %s is full: a new job would wait longer than %s, %v%s", Printable(e.Reader), e.Bound, time.Duration(e.Limit),
			e.mainKeyClause())
	}
	return fmt.Sprintf("queue %s is full: it has reached %s, %d%s", Printable(e.Reader), Printable(e.Bound), e.Limit, e.mainKeyClause())
}

func (e *FullError) mainKeyClause() string {
	if e.Key == "" {
		return ""
	}
	return fmt.Sprintf("; most of its open jobs have the same key, and %s limits those of one key", MaxOpenJobsPerKey)
}

// QuoteKey returns a record's key for a message: in quotes, without characters that could command a terminal, and cut if it is long.
func QuoteKey(key string) string {
	const longest = 100
	if len(key) > longest {
		return strconv.Quote(key[:longest]) + "..."
	}
	return strconv.Quote(key)
}

// Unwrap makes the error match ErrFull.
func (e *FullError) Unwrap() error { return ErrFull }
