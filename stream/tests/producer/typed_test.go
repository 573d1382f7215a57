package producer_test

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// text is a Codec of strings; "bad" can be neither encoded nor decoded.
type text struct{}

var errBad = errors.New("bad")

func (text) Append(dst []byte, v string) ([]byte, error) {
	if v == "bad" {
		return nil, errBad
	}
	return append(dst, v...), nil
}

func (text) Decode(src []byte) (string, error) {
	if string(src) == "bad" {
		return "", errBad
	}
	return string(src), nil
}

// decimal is a Codec of numbers. It encodes 0 as nil, not as an empty slice.
type decimal struct{}

func (decimal) Append(dst []byte, v int) ([]byte, error) {
	if v == 0 && len(dst) == 0 {
		return nil, nil
	}
	if v == 0 {
		return dst, nil
	}
	return strconv.AppendInt(dst, int64(v), 10), nil
}

func (decimal) Decode(src []byte) (int, error) {
	if len(src) == 0 {
		return 0, nil
	}
	return strconv.Atoi(string(src))
}

func typedPair(t *testing.T, eng *stream.Engine) (*stream.TypedProducer[int, string], *stream.TypedConsumer[int, string]) {
	t.Helper()
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
	return stream.NewTypedProducer[int, string](p, decimal{}, text{}), stream.NewTypedConsumer[int, string](c, decimal{},
		text{})
}

func TestTypedRecordsComeBackAsTheyWere(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p, c := typedPair(t, eng)
		ctx := t.Context()
		at := time.UnixMilli(1234)
		sent := []stream.TypedRecord[int, string]{
			{Topic: "a", Key: 1, Value: "one", Timestamp: at, Headers: []stream.Header{{Key: "h", Value: []byte("v")}}},
			{Topic: "a", Key: 2, Value: "", Timestamp: at},
			{Topic: "a", Key: 3, Tombstone: true, Timestamp: at},
			{Topic: "a", Key: 0, Value: "no key bytes", Timestamp: at},
		}
		kit.Must(p.ProduceSync(ctx, &sent[0]))(t)
		done := make(chan error, 1)
		p.Produce(ctx, &sent[1], func(_ stream.Receipt, err error) { done <- err })
		kit.Check(t, <-done)
		out := kit.Must(p.ProduceAll(ctx, sent[2:], make([]stream.Result, 9)))(t)
		kit.Eq(t, "results", len(out), 2)
		kit.Eq(t, "tombstone", kit.Must(p.Tombstone(ctx, "a", 4))(t).Offset, 4)

		got := kit.Must(c.Poll(ctx, 10))(t)
		for i := range sent {
			sent[i].Offset = int64(i)
			kit.Eq(t, "record "+strconv.Itoa(i), got[i], sent[i])
		}
		kit.Eq(t, "tombstone", []any{got[4].Key, got[4].Value, got[4].Tombstone}, []any{4, "", true})

		// In the raw records, an empty value is empty, a tombstone has no value, and an empty key is still a key.
		raw := rig.ReadAll(t, eng, rig.TP("a", 0))
		if v := raw[1].Value; v == nil || len(v) != 0 {
			t.Errorf("empty value: %v", v)
		}
		if raw[2].Value != nil || raw[4].Value != nil {
			t.Errorf("tombstones: %v, %v", raw[2].Value, raw[4].Value)
		}
		if k := raw[3].Key; k == nil || len(k) != 0 {
			t.Errorf("key of no bytes: %#v", k)
		}
		n := 0
		kit.Check(t, c.SeekToStart()) // the untyped methods are available
		for r, err := range c.Records(ctx) {
			kit.Check(t, err)
			kit.Eq(t, "key", r.Key, []int{1, 2, 3, 0, 4}[n])
			if n++; n == 5 {
				break
			}
		}
		kit.Check(t, c.Commit(ctx))
		kit.Eq(t, "committed", rig.Committed(t, c.Consumer, rig.TP("a", 0)), 5)
	})
}

func TestTypedProducerSendsNothingThatItCannotEncode(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p, _ := typedPair(t, eng)
	bad := stream.TypedRecord[int, string]{Topic: "a", Value: "bad"}
	_, err := p.ProduceSync(t.Context(), &bad)
	kit.Is(t, err, errBad)
	promised := make(chan error, 2)
	p.Produce(t.Context(), &bad, func(_ stream.Receipt, err error) { promised <- err })
	kit.Is(t, <-promised, errBad)
	p.Produce(t.Context(), &bad, nil)
	out, err := p.ProduceAll(t.Context(), []stream.TypedRecord[int, string]{{Topic: "a"}, bad, {Topic: "a"}}, nil)
	kit.Is(t, err, errBad)
	kit.Eq(t, "results", len(out), 3)
	for _, r := range out {
		kit.Is(t, r.Err, errBad)
	}
	kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
	kit.Is(t, eng.Close(), errBad) // of the record without a callback
}

func TestTypedLoopYieldsWhatItCannotDecodeAndGoesOn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	_, c := typedPair(t, eng)
	raw := rig.NewProducer(t, eng, stream.ProducerConfig{})
	for _, v := range []string{"x", "bad", "y"} {
		kit.Must(raw.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}))(t)
	}
	kit.Must(raw.ProduceSync(t.Context(), &stream.Record{Topic: "a", Key: []byte("no number"), Value: []byte("z")}))(t)
	var got []string
	for r, err := range c.Records(t.Context()) {
		var d *stream.DecodeError
		switch {
		case errors.As(err, &d):
			got = append(got, fmt.Sprintf("error at %d", d.Record.Offset))
		case err != nil:
			t.Fatal(err)
		default:
			got = append(got, r.Value)
		}
		if len(got) == 4 {
			break
		}
	}
	kit.Eq(t, "yielded", got, []string{"x", "error at 1", "y", "error at 3"})
}

// After a DecodeError the next poll continues with the following record, and no commit covers undelivered records.
func TestTypedPollGoesOnBehindWhatItCannotDecode(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	_, c := typedPair(t, eng)
	raw := rig.NewProducer(t, eng, stream.ProducerConfig{})
	for _, v := range []string{"x", "bad", "y", "z"} {
		kit.Must(raw.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}))(t)
	}
	rs, err := c.Poll(t.Context(), 10)
	var d *stream.DecodeError
	if !errors.As(err, &d) || d.Record.Offset != 1 || len(rs) != 1 || rs[0].Value != "x" {
		t.Fatalf("%v, %v", rs, err)
	}
	kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 2)
	rs = kit.Must(c.Poll(t.Context(), 10))(t)
	kit.Eq(t, "rest", len(rs), 2)
}

// deletingCodec runs a function and then fails to decode.
type deletingCodec struct {
	text
	delete func()
}

func (c deletingCodec) Decode([]byte) (string, error) {
	c.delete()
	return "", errors.New("cannot decode")
}

// The borrowed record of a DecodeError stays mapped until the next poll, even if its segment is deleted meanwhile.
func TestDecodeErrorKeepsBorrowedRecord(t *testing.T) {
	ctx := t.Context()
	eng := kit.Must(stream.Open(t.TempDir(), nil))(t)
	defer eng.Close()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Linger: time.Hour}))(t)
	for range 2 {
		p.Produce(ctx, &stream.Record{Topic: "t", Value: []byte("value")}, nil)
	}
	kit.Check(t, p.Flush(ctx))
	c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{"t"}, Reset: stream.ResetEarliest, Borrow: true,
	}))(t)
	codec := deletingCodec{delete: func() { kit.Check(t, eng.Admin().DeleteTopic(ctx, "t")) }}
	_, err := stream.NewTypedConsumer(c, text{}, codec).Poll(ctx, 2)
	bad, ok := errors.AsType[*stream.DecodeError](err)
	if !ok {
		t.Fatalf("got %v, want a DecodeError", err)
	}
	kit.Eq(t, "value", string(bad.Record.Value), "value")
}
