package main

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// fillQueue leaves three dead records, and seven that are ready.
func fillQueue(t *testing.T, e *stream.Engine) {
	fillGroups(t, e) // its commits make the records durable
	ctx := t.Context()
	q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}}))(t)
	for n := 0; n < 10; {
		for _, d := range kit.Must(q.Receive(ctx, 10))(t) {
			n++
			if string(d.Value) < "order 3" {
				kit.Check(t, q.Reject(ctx, fmt.Errorf("cannot send %s\n\x1b[2J", d.Value), d))
			}
		}
	}
	kit.Check(t, q.Close(ctx))
}

// Dead letters are shown safely, and only the selected ones are redriven.
func TestQueues(t *testing.T) { transcripts(t, "queues", fillQueue) }
