package main

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// fillQueue leaves three dead records, and seven that are ready.
func fillQueue(t *testing.T, e *stream.Engine) {
	fillGroups(t, e) // its commits make the records durable
	ctx := t.Context()
	q := testkit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}}))(t)
	for n := 0; n < 10; {
		for _, d := range testkit.Must(q.Receive(ctx, 10))(t) {
			if n++; string(d.Value) < "order 3" {
				testkit.Check(t, q.Reject(ctx, fmt.Errorf("cannot send %s\n\x1b[2J", d.Value), d))
			}
		}
	}
	testkit.Check(t, q.Close(ctx))
}

// Dead letters are shown safely, and only the selected ones are redriven.
func TestQueues(t *testing.T) { transcripts(t, "queues", fillQueue) }
