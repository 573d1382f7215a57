package cluster_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/stream"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// commitNotes is an interceptor that notes commits.
type commitNotes struct{ note func(string) }

func (commitNotes) OnConsume([]stream.Record) {}
func (n commitNotes) OnCommit(o stream.Offsets) {
	n.note(fmt.Sprint("OnCommit ", o[tp("t", 0)].Offset))
}

// Each call of the function is followed by its outcome, and each commit by OnCommit (D5).
func TestProcessReportsOutcomes(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 3)
		var notes []string
		note := func(text string) { notes = append(notes, text) }
		results := []error{nil, stream.ErrTxnAborted, nil, errBoom}
		err := c.Process(t.Context(), stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "outcomes"},
			Consumer: stream.ConsumerConfig{
				Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest,
				Interceptors: []stream.ConsumerInterceptor{commitNotes{note}},
			},
			MaxRecords: 1,
			OnTxnEnd:   func(o stream.TxnOutcome) { note(o.String()) },
		}, func(_ context.Context, _ stream.Txn, rs []stream.Record) error {
			note("record " + string(rs[0].Value))
			result := results[0]
			results = results[1:]
			return result
		})
		kit.ErrorOf(t, "Process", err, errBoom)
		kit.Eq(t, "calls", notes, []string{
			"record 0", "OnCommit 1", "committed", "record 1", "aborted", "record 1", "OnCommit 2", "committed",
			"record 2", "aborted",
		})
	})
}
