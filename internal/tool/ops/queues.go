package ops

import (
	"context"
	"errors"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// The operations on queues. Redrive sends its result also before an error.
var (
	ListQueues  = define("queues.list", ReadAll, listQueues)
	DeadLetters = define("queues.dead_letters", ReadAll, deadLetters)
	Redrive     = define("queues.redrive", Write, redrive)
)

// Queue describes a queue; see stream.QueueInfo.
type Queue struct {
	Group        Text     `json:"group"`
	Topics       []string `json:"topics"`
	Open         int      `json:"open"`
	Ready        int64    `json:"ready"`
	InWork       int64    `json:"in_work"`
	Waiting      int64    `json:"waiting"`
	Dead         int64    `json:"dead"`
	OldestMillis int64    `json:"oldest_ms"`
}

func listQueues(ctx context.Context, e *stream.Engine, req GroupRequest, out Out[Queue]) error {
	req.Queue = true
	infos, err := req.describe(ctx, e)
	for _, info := range infos {
		if q := info.Queue; q != nil && err == nil {
			err = out.Send(Queue{
				Text(info.Group), q.Topics, q.Open, q.Ready, q.InWork, q.Waiting, q.Dead, q.Oldest.Milliseconds(),
			})
		}
	}
	return err
}

// DeadRequest selects the dead records of a queue that match all the fields that are set.
type DeadRequest struct {
	Group     Text   `json:"group"`
	Topic     string `json:"topic,omitzero"`
	Partition *int32 `json:"partition,omitzero"`
	Offset    *int64 `json:"offset,omitzero"`
	Reason    string `json:"reason,omitzero"` // a part of it
}

func (req DeadRequest) matches(d stream.DeadLetter) bool {
	return (req.Topic == "" || req.Topic == d.Topic) && (req.Partition == nil || *req.Partition == d.Partition) &&
		(req.Offset == nil || *req.Offset == d.Offset) && strings.Contains(d.Reason, req.Reason)
}

// DeadLetter is a record that a queue has given up.
type DeadLetter struct {
	Topic    string `json:"topic"`
	Record   Record `json:"record"`
	Reason   string `json:"reason"`
	Time     int64  `json:"time"` // of the last failure, in ms since 1970
	Attempts int    `json:"attempts"`
}

func deadLetters(ctx context.Context, e *stream.Engine, req DeadRequest, out Out[DeadLetter]) error {
	var failed failures
	for d, err := range e.Admin().DeadLetters(ctx, string(req.Group)) {
		failed.add(err)
		if err != nil || !req.matches(d) {
			continue
		}
		if err := out.Send(DeadLetter{d.Topic, recordOf(&d.Record), d.Reason, d.Time.UnixMilli(), d.Attempts}); err != nil {
			return err
		}
	}
	return failed.err()
}

// Redriven is the result of Redrive.
type Redriven struct {
	Group   Text `json:"group"`
	Records int  `json:"redriven"`
}

func redrive(ctx context.Context, e *stream.Engine, req DeadRequest, out Out[Redriven]) error {
	only := req.matches
	if req == (DeadRequest{Group: req.Group}) {
		only = nil
	}
	n, err := e.Admin().Redrive(ctx, string(req.Group), only)
	if err != nil && n == 0 {
		return err
	}
	return errors.Join(err, out.Send(Redriven{req.Group, n}))
}
