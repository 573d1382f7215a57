package engine_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A history is everything that was ever sent to a compacted partition, by offset.
type history struct {
	sent  []stream.Record
	start int64 // log start offset, of topics that also expire
}

// lastByKey returns the last record of each key.
func lastByKey(rs []stream.Record) map[string]stream.Record {
	m := map[string]stream.Record{}
	for _, r := range rs {
		m[string(r.Key)] = r
	}
	return m
}

// holds checks the records read from a compacted partition. Each must have been sent, and they must be in order. Every
// key must have its last record, or none if it was deleted.
func (h *history) holds(t testing.TB, where string, got []stream.Record) {
	t.Helper()
	next := int64(0)
	for _, r := range got {
		if r.Offset < next || r.Offset >= int64(len(h.sent)) {
			t.Fatalf("%s: offset %d where at least %d and less than %d is due", where, r.Offset, next, len(h.sent))
		}
		next = r.Offset + 1
		if s := h.sent[r.Offset]; !bytes.Equal(r.Key, s.Key) || !bytes.Equal(r.Value, s.Value) ||
			(r.Value == nil) != (s.Value == nil) {
			t.Fatalf("%s: offset %d has key %q and value %q, sent were %q and %q",
				where, r.Offset, r.Key, r.Value, s.Key, s.Value)
		}
	}
	want, is := lastByKey(h.sent), lastByKey(got)
	for k, s := range want {
		r, there := is[k]
		switch {
		case s.Offset < h.start:
		case !there && s.Value != nil:
			t.Fatalf("%s: the last record of key %q, offset %d, is gone", where, k, s.Offset)
		case there && r.Offset != s.Offset:
			t.Fatalf("%s: key %q is at offset %d, its last record was %d (deleted %t)",
				where, k, r.Offset, s.Offset, s.Value == nil)
		}
	}
}

// A compactedTopic drives a topic with several partitions and checks it against a model.
type compactedTopic struct {
	g     *rig.TimedDir
	r     *rand.Rand
	name  string
	parts []*history
	named map[int]int64 // last sequence of the named producer in each partition
}

// change sends n random puts and deletes from a named or unnamed producer.
func (c *compactedTopic) change(n, keys int) {
	t := c.g.T
	t.Helper()
	config := stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), Acks: []stream.Acks{stream.AcksWritten, stream.AcksSynced}[c.r.IntN(2)],
	}
	if c.r.IntN(3) == 0 {
		config.Name = "n"
	}
	p := rig.NewProducer(t, c.g.Eng, config)
	for n > 0 {
		var rs []stream.Record
		for range 1 + c.r.IntN(8) {
			i := c.r.IntN(len(c.parts))
			r := stream.Record{Topic: c.name, Partition: int32(i), Key: fmt.Appendf(nil, "key %d", c.r.IntN(keys))}
			if c.r.IntN(5) > 0 {
				r.Value = bytes.Repeat([]byte{byte('a' + c.r.IntN(26))}, c.r.IntN(80))
			}
			if config.Name != "" {
				c.named[i]++
				r.Sequence = c.named[i]
			}
			rs = append(rs, r)
			n--
		}
		out := kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		for i, r := range rs {
			h := c.parts[r.Partition]
			kit.Eq(t, "offset", out[i].Receipt.Offset, int64(len(h.sent)))
			r.Offset = int64(len(h.sent))
			h.sent = append(h.sent, r)
		}
	}
	kit.Check(t, p.Close(t.Context()))
}

// check reads every partition.
func (c *compactedTopic) check(where string) (records int) {
	t := c.g.T
	t.Helper()
	kit.Advance(time.Second) // let the cleaner finish
	for i, h := range c.parts {
		p := rig.TP(c.name, int32(i))
		b := c.g.Bounds(p)
		kit.Eq(t, where+": end", b[1], int64(len(h.sent)))
		if b[0] < h.start {
			t.Fatalf("%s: the log start went back from %d to %d", where, h.start, b[0])
		}
		h.start = b[0]
		got := rig.ReadAll(t, c.g.Eng, p)
		h.holds(t, fmt.Sprintf("%s: %v", where, p), got)
		records += len(got)
		// A reader that starts in the middle also crosses the gaps and reaches the end.
		if len(h.sent) > 0 {
			from := h.start + c.r.Int64N(int64(len(h.sent))-h.start+1)
			cons := rig.NewConsumer(t, c.g.Eng, stream.ConsumerConfig{MaxWait: -1, Borrow: c.r.IntN(2) == 0})
			kit.Check(t, cons.Assign(p))
			kit.Check(t, cons.Seek(p, from))
			want := slices.DeleteFunc(slices.Clone(got), func(r stream.Record) bool { return r.Offset < from })
			n := 0
			for {
				rs := kit.Must(cons.Poll(t.Context(), 1+c.r.IntN(20)))(t)
				if len(rs) == 0 {
					break
				}
				for _, r := range rs {
					if n >= len(want) || r.Offset != want[n].Offset || !bytes.Equal(r.Value, want[n].Value) {
						t.Fatalf("%s: from offset %d record %d is %d", where, from, n, r.Offset)
					}
					n++
				}
			}
			kit.Eq(t, where+": records from the middle", n, len(want))
			kit.Eq(t, where+": position", kit.Must(cons.Position(p))(t), int64(len(h.sent)))
			kit.Check(t, cons.Close(t.Context()))
		}
	}
	p := rig.NewProducer(t, c.g.Eng, stream.ProducerConfig{Name: "n"})
	for i := range c.parts {
		kit.Eq(t, where+": last sequence", kit.Must(p.LastSequence(t.Context(), rig.TP(c.name, int32(i))))(t), c.named[i])
	}
	kit.Check(t, p.Close(t.Context()))
	return records
}

// lost removes the records lost in a power cut from the model.
func (c *compactedTopic) lost() {
	for i, h := range c.parts {
		end := rig.EndOf(c.g.T, c.g.Eng, rig.TP(c.name, int32(i)))
		for _, r := range h.sent[end:] {
			if r.Sequence > 0 {
				c.named[i] = min(c.named[i], r.Sequence-1)
			}
		}
		h.sent = h.sent[:end]
	}
}

func newCompactedTopic(g *rig.TimedDir, r *rand.Rand, name string, partitions int) *compactedTopic {
	c := &compactedTopic{g: g, r: r, name: name, named: map[int]int64{}}
	for range partitions {
		c.parts = append(c.parts, &history{})
	}
	return c
}

// A compacted topic keeps the last value of every key through any puts, deletes and shutdowns, and it shrinks. Readers
// cross its gaps from any offset. The named producer's last sequence is kept (A12, C1).
func TestCompactedTopicAsAModel(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	rounds := kit.Size(2, 6)
	for range rounds {
		policy := []stream.Cleanup{stream.CleanupCompact, stream.CleanupCompactDelete}[r.IntN(2)]
		memory := []int64{0, 24 * 40}[r.IntN(2)]
		rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
			options := func(o *stream.Options) { o.CleanInterval, o.CleanMemory = 10*time.Second, memory }
			g.Reopen(options)
			config := stream.TopicConfig{
				Partitions: 3, Cleanup: policy, DeleteRetention: 10 * time.Minute,
				Config: map[string]string{"min.cleanable.dirty.ratio": "0.1"},
			}
			if policy == stream.CleanupCompactDelete {
				config.Retention = 2 * time.Hour
			}
			g.Topic("a", config)
			c := newCompactedTopic(g, r, "a", 3)
			for step := range 40 {
				c.change(1+r.IntN(80), 30)
				kit.Advance(time.Duration(r.IntN(300)) * time.Second)
				where := fmt.Sprintf("step %d", step)
				c.check(where)
				switch r.IntN(6) {
				case 0:
					g.Reopen(options)
					c.check(where + ", opened again")
				case 1:
					g.Crash(false, 0, options)
					c.check(where + ", killed")
				case 2:
					g.Crash(true, r.Uint64(), options)
					c.lost()
					c.check(where + ", power cut")
				}
			}
			if len(g.Seen.Compactions()) < 10 {
				t.Errorf("%d passes", len(g.Seen.Compactions()))
			}
			// Active segments are not compacted, so age them until they roll.
			g.Alter("a", map[string]string{"segment.ms": "1000", "delete.retention.ms": "0"})
			for range 4 {
				kit.Advance(time.Minute)
				c.change(3, 30)
			}
			total := 0
			for _, h := range c.parts {
				total += len(h.sent)
			}
			if n := c.check("at the end"); n > 3*30+60 {
				t.Errorf("%d of %d records are left", n, total)
			}
		})
	}
}

// nullableCodec encodes strings as bytes, and "no key" as nil.
type nullableCodec struct{}

func (nullableCodec) Append(dst []byte, v string) ([]byte, error) {
	if v == "no key" {
		return nil, nil
	}
	return append(dst, v...), nil
}
func (nullableCodec) Decode(src []byte) (string, error) { return string(src), nil }
