package stream_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// D1: a record that is not written, for whatever reason and by whatever verb, leaves its transaction fit for nothing
// but Abort: it cannot be committed without it. The producer then goes on.
func TestTxnWithoutOneOfItsRecordsIsAborted(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	big := []byte(strings.Repeat("x", 2000))
	cases := map[string]struct {
		ctx  context.Context
		r    stream.Record
		want error
	}{
		"too large for the producer": {t.Context(), stream.Record{Topic: "a", Value: big}, stream.ErrRecordTooLarge},
		"too large for the topic":    {t.Context(), stream.Record{Topic: "small", Value: big[:500]}, stream.ErrRecordTooLarge},
		"unknown topic":              {t.Context(), stream.Record{Topic: "b"}, stream.ErrUnknownTopic},
		"unknown partition":          {t.Context(), stream.Record{Topic: "a", Partition: 7}, stream.ErrUnknownTopic},
		"ended context":              {ended, stream.Record{Topic: "a"}, context.Canceled},
		"time before 1970": {
			t.Context(), stream.Record{Topic: "a", Timestamp: time.Unix(-1, 0)}, stream.ErrInvalidRecord,
		},
		"no key":                    {t.Context(), stream.Record{Topic: "compacted"}, stream.ErrInvalidRecord},
		"a sequence without a name": {t.Context(), stream.Record{Topic: "a", Sequence: 3}, stream.ErrInvalidRecord},
	}
	send := map[string]func(ctx context.Context, tx stream.Txn, r stream.Record) error{
		"Produce": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			told := make(chan error, 1)
			tx.Produce(ctx, &r, func(_ stream.Receipt, err error) { told <- err })
			return <-told
		},
		"Produce, nobody listens": nil,
		"ProduceSync": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			_, err := tx.ProduceSync(ctx, &r)
			return err
		},
		"ProduceAll": func(ctx context.Context, tx stream.Txn, r stream.Record) error {
			_, err := tx.ProduceAll(ctx, []stream.Record{{Topic: "a", Value: []byte("beside")}, r}, nil)
			return err
		},
	}
	for name, c := range cases {
		for verb, send := range send {
			for _, first := range []bool{false, true} {
				t.Run(name+", "+verb, func(t *testing.T) {
					eng := streamtest.New(t)
					create(t, eng, "a", 2)
					testkit.Check(t, eng.Admin().CreateTopic(t.Context(), "small", stream.TopicConfig{
						Partitions: 1, Config: map[string]string{"max.message.bytes": "300"},
					}))
					testkit.Check(t, eng.Admin().CreateTopic(t.Context(), "compacted",
						stream.TopicConfig{Partitions: 1, Cleanup: stream.CleanupCompact}))
					p := txnProducer(t, eng, "x", func(c *stream.ProducerConfig) { c.MaxMessageBytes = 1000 })
					goesOn(t, eng, p, tp("a", 0))
					tx := begin(t, p)
					if !first {
						put(t, tx, tp("a", 1), "written")
					}
					if send == nil {
						tx.Produce(c.ctx, &c.r, nil)
						testkit.Check(t, p.Flush(t.Context()))
					} else {
						wantErr(t, send(c.ctx, tx, c.r), c.want)
					}
					_, err := tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 1})
					wantErr(t, err, stream.ErrTxnAborted, c.want)
					for range 2 {
						err := tx.Commit(t.Context())
						wantErr(t, err, c.want, stream.ErrTxnAborted)
						if !stream.NeedsAbort(err) || stream.IsFatal(err) {
							t.Fatalf("%v: needs an abort %t, fatal %t", err, stream.NeedsAbort(err), stream.IsFatal(err))
						}
						if stream.IsRetriable(err) {
							t.Errorf("%v: committing again does not help", err)
						}
					}
					testkit.Check(t, tx.Abort(t.Context()))
					wantErr(t, tx.Abort(t.Context()), stream.ErrTxnDone)
					testkit.Eq(t, "seen", seen(t, eng, stream.ReadCommitted, tp("a", 0), tp("a", 1)), []string{"goes on"})
					goesOn(t, eng, p, tp("a", 0), tp("a", 1))
				})
			}
		}
	}
}
