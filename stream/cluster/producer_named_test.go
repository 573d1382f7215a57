package cluster_test

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A named producer's sequences prevent duplicates across a restart and a second instance, which fences the first.
func TestNamedProducer(t *testing.T) { everywhere(t, scenarioNamed) }

func scenarioNamed(t *testing.T, c stream.Client, dial func() stream.Client) {
	create(t, c, "t", 1)
	at := tp("t", 0)
	record := func(n int) *stream.Record {
		return &stream.Record{Topic: "t", Value: []byte(strconv.Itoa(n)), Sequence: int64(n)}
	}
	first := newProducer(t, c, stream.ProducerConfig{Name: "source"})
	kit.Eq(t, "last sequence of nothing", kit.Must(first.LastSequence(t.Context(), at))(t), int64(0))
	for _, n := range []int{1, 2, 5} { // gaps are allowed
		kit.Eq(t, "duplicate", kit.Must(first.ProduceSync(t.Context(), record(n)))(t).Duplicate, false)
	}
	rec := kit.Must(first.ProduceSync(t.Context(), record(2)))(t)
	kit.Eq(t, "of a duplicate", []any{rec.Duplicate, rec.Offset}, []any{true, -1})
	out := kit.Must(first.ProduceAll(t.Context(), []stream.Record{*record(5), *record(6), *record(6), *record(7)},
		nil))(t)
	kit.Eq(t, "duplicates", []bool{
		out[0].Receipt.Duplicate, out[1].Receipt.Duplicate, out[2].Receipt.Duplicate, out[3].Receipt.Duplicate,
	}, []bool{true, false, true, false})
	kit.Eq(t, "last sequence", kit.Must(first.LastSequence(t.Context(), at))(t), int64(7))

	second := newProducer(t, dial(), stream.ProducerConfig{Name: "source"})
	kit.Eq(t, "last sequence of the second", kit.Must(second.LastSequence(t.Context(), at))(t), int64(7))
	_, err := first.ProduceSync(t.Context(), record(8))
	kit.ErrorOf(t, "the first", err, stream.ErrFenced)
	if errors.Is(err, stream.ErrOutcomeUnknown) {
		t.Fatalf("outcome unknown: %v", err)
	}
	for n := range 11 {
		if n > 0 {
			kit.Must(second.ProduceSync(t.Context(), record(n)))(t)
		}
	}
	kit.Check(t, second.Close(t.Context()))
	_ = first.Close(t.Context())

	other := newProducer(t, c, stream.ProducerConfig{Name: "other"})
	kit.Must(other.ProduceSync(t.Context(), record(1)))(t) // each name has its own sequences
	kit.Check(t, other.Close(t.Context()))

	rs := drain(t, c, stream.ReadCommitted, at)
	kit.Eq(t, "the log", values(rs), []string{"1", "2", "5", "6", "7", "8", "9", "10", "1"})
	for _, r := range rs {
		kit.Eq(t, "header", r.Headers[0].Key, "runnel.seq")
		kit.Eq(t, "sequence", strconv.FormatUint(binary.BigEndian.Uint64(r.Headers[0].Value), 10), string(r.Value))
	}
}

// A failed sequence blocks higher ones until it is resent. A record that can never be written blocks nothing.
func TestFailedSequence(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Name: "n", MaxMessageBytes: 200})
		send := func(ctx context.Context, sequence int64, size int) error {
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: "t", Sequence: sequence, Value: make([]byte, size)})
			return err
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		kit.ErrorOf(t, "too large", send(t.Context(), 1, 200), stream.ErrRecordTooLarge)
		kit.Check(t, send(t.Context(), 2, 0))
		kit.ErrorOf(t, "canceled", send(ended, 3, 0), context.Canceled)
		kit.ErrorOf(t, "blocked", send(t.Context(), 4, 0), context.Canceled)
		for sequence := int64(3); sequence <= 5; sequence++ {
			kit.Check(t, send(t.Context(), sequence, 0))
		}
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), 4)
	})
}

// A sequence that is resent before its first attempt has failed blocks nothing.
func TestSequenceResentEarly(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{Name: "n", Linger: time.Hour})
		ctx, cancel := context.WithCancel(t.Context())
		p.Produce(ctx, &stream.Record{Topic: "t", Sequence: 1}, nil)
		cancel()
		for sequence := int64(1); sequence <= 2; sequence++ {
			r := &stream.Record{Topic: "t", Sequence: sequence}
			_, err := p.ProduceSync(t.Context(), r)
			if stream.IsRetriable(err) { // the engine fails a duplicate along with its original
				_, err = p.ProduceSync(t.Context(), r)
			}
			kit.Check(t, err)
		}
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), 2)
	})
}

// A fence is logged only if no call returns it.
func TestFenceWithoutACallerIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		server := streamtest.Kafka(t)
		c := connect(t, []string{server.Addr}, cluster.Options{Dial: server.Dial, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		create(t, c, "t", 1)
		var producers [3]stream.Producer
		for i := range producers {
			producers[i] = kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{Name: "n"}))(t)
			kit.Must(producers[i].ProduceSync(t.Context(), &stream.Record{Topic: "t", Sequence: int64(i + 1)}))(t)
		}

		_, err := producers[0].ProduceSync(t.Context(), &stream.Record{Topic: "t", Sequence: 9})
		kit.Eq(t, "is fenced", errors.Is(err, stream.ErrFenced), true)
		producers[1].Produce(t.Context(), &stream.Record{Topic: "t", Sequence: 9}, nil)
		kit.Advance(time.Second)
		kit.Eq(t, "messages", strings.Count(log.String(), "cannot write batch"), 1)
		kit.Is(t, producers[1].Flush(t.Context()), stream.ErrFenced)
	})
}
