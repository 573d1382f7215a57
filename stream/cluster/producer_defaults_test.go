package cluster_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The context of an HTTP request ends right after Produce, or even before. That of a waiting call still cancels its record.
func TestRecordOutlivesTheContextOfProduce(t *testing.T) {
	for name, config := range map[string]stream.ProducerConfig{"plain": {}, "named": {Name: "outlives"}} {
		t.Run(name, func(t *testing.T) {
			everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
				create(t, c, "t", 1)
				p := newProducer(t, c, config)
				for i := range 1000 {
					request, end := context.WithCancel(t.Context())
					if i%2 == 1 {
						end()
					}
					p.Produce(request, &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(i))}, nil)
					end()
					if i%100 == 0 {
						_, err := p.ProduceSync(request, &stream.Record{Topic: "t"})
						kit.Is(t, err, context.Canceled)
					}
				}
				kit.Check(t, p.Close(t.Context()))
				kit.Eq(t, "values", values(drain(t, c, stream.ReadCommitted, tp("t", 0))), numbers(0, 1000))
			})
		})
	}
}

// failingCodec cannot encode.
type failingCodec struct{ stream.Codec[string] }

func (failingCodec) Append([]byte, string) ([]byte, error) { return nil, errBoom }

func TestFlushAndCloseReturnWhatNoCallbackGot(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		ctx := t.Context()
		create(t, c, "t", 1)
		invalid := &stream.Record{Topic: "t", Sequence: -1}
		p := newProducer(t, c, stream.ProducerConfig{})
		p.Produce(ctx, invalid, nil)
		p.Produce(ctx, &stream.Record{Topic: "t", Value: make([]byte, 2<<20)}, nil)
		p.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		kit.Says(t, p.Flush(ctx), stream.ErrInvalidRecord, "2 records")
		kit.Check(t, p.Flush(ctx))

		// A callback or a call gets these failures, or AcksNone asks for no report.
		p.Produce(ctx, invalid, func(stream.Receipt, error) {})
		p.Produce(ctx, &stream.Record{Topic: "t", Sequence: -1, Acks: stream.AcksNone}, nil)
		_, err := p.ProduceSync(ctx, invalid)
		kit.Is(t, err, stream.ErrInvalidRecord)
		kit.Check(t, p.Flush(ctx))

		typed := stream.NewTypedProducer(p, stream.StringCodec(), failingCodec{})
		typed.Produce(ctx, &stream.TypedRecord[string, string]{Topic: "t"}, nil)
		kit.Is(t, p.Close(ctx), errBoom)
		kit.Check(t, p.Close(ctx))
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), 1)

		transactional := newProducer(t, c, stream.ProducerConfig{TransactionalID: "unreported"})
		transactional.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		tx := kit.Must(transactional.Begin(ctx))(t)
		kit.Check(t, tx.Commit(ctx))
		kit.Is(t, transactional.Flush(ctx), stream.ErrNoTxn)
		tx = kit.Must(transactional.Begin(ctx))(t)
		tx.Produce(ctx, invalid, nil)
		kit.Check(t, transactional.Flush(ctx))
		kit.Is(t, tx.Commit(ctx), stream.ErrTxnAborted)
		kit.Check(t, transactional.Close(ctx))

		// The client closes the producers that are left. This batch fails after Produce has returned.
		other := dial()
		fenced := newProducer(t, other, stream.ProducerConfig{Name: "unreported", Linger: hang})
		kit.Must(fenced.ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		fenced.Produce(ctx, &stream.Record{Topic: "t"}, nil)
		fenced.Produce(ctx, &stream.Record{Topic: "t", Acks: stream.AcksNone}, nil)
		kit.Must(newProducer(t, c, stream.ProducerConfig{Name: "unreported"}).ProduceSync(ctx, &stream.Record{Topic: "t"}))(t)
		kit.Says(t, other.Close(), stream.ErrFenced, "a record without a callback")
	})
}

func TestPassedOverSequenceFails(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Name: "passes"})
		outcomes := func(sequences ...int64) (words string) {
			var rs []stream.Record
			for _, sequence := range sequences {
				rs = append(rs, stream.Record{Topic: "t", Sequence: sequence})
			}
			results := make([]stream.Result, 1)
			if len(rs) == 1 {
				results[0].Receipt, results[0].Err = p.ProduceSync(t.Context(), &rs[0])
			} else {
				results, _ = p.ProduceAll(t.Context(), rs, nil)
			}
			for _, r := range results {
				switch {
				case r.Err != nil:
					kit.Says(t, r.Err, stream.ErrInvalidRecord, "too late")
					words += "F"
				case r.Receipt.Duplicate:
					words += "D"
				default:
					words += "S"
				}
			}
			return words
		}
		kit.Eq(t, "one by one", outcomes(2)+outcomes(1)+outcomes(5)+outcomes(4)+outcomes(2)+outcomes(5)+outcomes(6), "SFSFDDS")
		kit.Eq(t, "in a batch", outcomes(9, 8, 9, 3, 6, 10), "SFDFDS")

		// The next instance knows only the last sequence.
		p = newProducer(t, c, stream.ProducerConfig{Name: "passes"})
		kit.Eq(t, "after a restart", outcomes(8, 10, 12, 11), "DDSF")
	})
}

// Goroutines that share a named producer overtake each other. Each record is stored or fails.
func TestSharedNamedProducerDropsNothingInSilence(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Name: "shared"})
		var next atomic.Int64
		var acknowledged []string
		var senders sync.WaitGroup
		for range 8 {
			senders.Go(func() {
				for range 250 {
					first, second := next.Add(1), next.Add(1)
					for _, n := range []int64{second, first} { // the worst that a scheduler could do
						value := strconv.FormatInt(n, 10)
						p.Produce(t.Context(), &stream.Record{Topic: "t", Sequence: n, Value: []byte(value)}, func(_ stream.Receipt, err error) {
							if err == nil {
								acknowledged = append(acknowledged, value)
							} else if !errors.Is(err, stream.ErrInvalidRecord) {
								t.Error(err)
							}
						})
					}
				}
			})
		}
		senders.Wait()
		kit.Check(t, p.Flush(t.Context()))
		stored := values(drain(t, c, stream.ReadCommitted, tp("t", 0)))
		kit.Eq(t, "the acknowledged records are the stored ones", slices.Equal(acknowledged, stored), true)
	})
}
