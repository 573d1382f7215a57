package kafka

import (
	"fmt"
	"time"
)

// The values of FullError.Bound, which are the names of the settings in package stream.
const (
	MaxBacklogBytes = "MaxBacklogBytes"
	MaxOpenJobs     = "MaxOpenJobs"
	MaxWait         = "MaxWait"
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
	case MaxWait:
		return fmt.Sprintf("queue %s is full: a new job would wait longer than %s, %v", Printable(e.Reader), e.Bound, time.Duration(e.Limit))
	}
	return fmt.Sprintf("queue %s is full: it has reached %s, %d", Printable(e.Reader), Printable(e.Bound), e.Limit)
}

// Unwrap makes the error match ErrFull.
func (e *FullError) Unwrap() error { return ErrFull }
