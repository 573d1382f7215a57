package client

import (
	"context"
	"time"
)

// RemoteAttempt stands behind the methods of a stream.Delivery whose queue runs in another process. The records are ready to
// be produced. The types are parameters only because this package lies below package stream.
type RemoteAttempt[Record, ChildJob any] interface {
	Finish(ctx context.Context, result []byte, next []Record) error
	Save(ctx context.Context, note Note, next []Record) error
	Recall(names []string) (Memory, error)
	Saved(name string) (value []byte, ok bool, err error)
	Child(name string) (child ChildJob, ok bool, err error)
	Now() time.Time
}

// JobChange is what a call of stream.Jobs does to the jobs that it selects. The numbers are sent to other processes.
type JobChange int8

// The methods of stream.Jobs that change selected jobs.
const (
	Cancel     JobChange = 1
	RunNow     JobChange = 2
	Reschedule JobChange = 3
)

// JobFinder lets the scheduler of recurring jobs ask a process that runs queues about a job. It answers a probe.
type JobFinder struct {
	// FindOpen returns a queue of the topic in which the job with this id is open, and the job's state there, or else "".
	FindOpen func(ctx context.Context, topic, id string) (queue, state string, err error)
}
