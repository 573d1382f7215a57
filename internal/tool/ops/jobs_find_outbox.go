package ops

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// FindRows searches the outboxes whose relays run in the program, for the rows that FindJobs would find if they had been sent.
var FindRows = defineOnBackend("outbox.find", ReadAll, findRows)

// outboxSearchTime limits the search of one outbox, so that a database that does not answer, or has a huge backlog, cannot use up the
// time of a whole search.
const outboxSearchTime = 2 * time.Second

// FoundRow is a record that waits in an outbox. It has no partition and no offset yet.
type FoundRow struct {
	Outbox string `json:"outbox"`
	Row    int64  `json:"row"`
	Topic  string `json:"topic"`
	Record Record `json:"record"`
	// Failure says why the row cannot be sent. It is "" for a pending row.
	Failure string `json:"failure,omitzero"`
}

func findRows(ctx context.Context, b backendClient, req FindRequest, out Out[FoundRow]) error {
	if req.Text == "" {
		return errNoSearchText
	}
	var failed failures
	for name, find := range internals.OutboxReportsOf(b.client).Finders() {
		limited, stop := context.WithTimeout(ctx, outboxSearchTime)
		for row, err := range find(limited, string(req.Text)) {
			if err != nil {
				failed.add(fmt.Errorf("outbox %s could not be searched to its end: %v", kafka.Printable(name), err))
				break
			}
			record := RecordOf(&stream.Record{Key: row.Key, Value: row.Value, Headers: row.Headers})
			if out.Send(FoundRow{Outbox: name, Row: row.ID, Topic: row.Topic, Record: record, Failure: row.Failure}) != nil {
				break
			}
		}
		stop()
	}
	return cmp.Or(ctx.Err(), failed.err())
}
