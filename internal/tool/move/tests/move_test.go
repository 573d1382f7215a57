// These tests of package move import packages above it. Beside its inner tests, they would have those compiled again.
package move_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var t0 = stream.TopicPartition{Topic: "t"}

// pair is a source with the topic t, and an empty target.
type pair struct {
	*testing.T
	ctx context.Context
	src *stream.Engine
	dst *fakeCluster
}

func withPair(t *testing.T, fn func(p *pair)) {
	synctest.Test(t, func(t *testing.T) {
		quiet := streamtest.WithOptions(stream.Options{Logger: slog.New(slog.DiscardHandler), CleanRate: -1})
		p := &pair{t, t.Context(), streamtest.New(t, quiet), &fakeCluster{
			Engine: streamtest.New(t, quiet), t: t, hook: func(string) error { return nil },
			producers: map[stream.TopicPartition]lastBatch{}, queues: map[string]stream.Offsets{},
		}}
		streamtest.CreateTopic(t, p.src, "t", 1)
		fn(p)
	})
}

func (p *pair) move(o move.Options) (move.Info, error) {
	return move.Run(p.ctx, move.Local{Engine: p.src}, p.dst, o)
}
func (p *pair) copy() move.Info        { p.Helper(); return kit.Must(p.move(move.Options{}))(p) }
func (p *pair) finish() move.Info      { p.Helper(); return kit.Must(p.move(move.Options{Switch: true}))(p) }
func (p *pair) write(values ...string) { streamtest.Produce(p, p.src, "t", values...) }
func (p *pair) intrude()               { streamtest.Produce(p, p.dst.Engine, "t", "foreign") }

func (p *pair) alter(e *stream.Engine, name, value string) {
	kit.Check(p, e.Admin().AlterTopic(p.ctx, "t", map[string]string{name: value}))
}

func (p *pair) commit(e *stream.Engine, offset int64) {
	kit.Check(p, e.Admin().SetOffsets(p.ctx, "g", stream.Offsets{t0: {Offset: offset}}))
}

// once runs fn at the target's next such call.
func (p *pair) once(call string, fn func()) {
	p.dst.hook = func(c string) error {
		if c == call {
			call = ""
			fn()
		}
		return nil
	}
}

// A switch fails, and says why, if the result would not be an exact copy.
func TestRefusals(t *testing.T) {
	for _, c := range []struct {
		text    string
		want    error
		arrange func(p *pair)
	}{
		{"already has records", move.ErrConflict, func(p *pair) { streamtest.CreateTopic(p, p.dst.Engine, "t", 1); p.intrude() }},
		{"has 2 partitions", move.ErrConflict, func(p *pair) { streamtest.CreateTopic(p, p.dst.Engine, "t", 2) }},
		{"not from this move", move.ErrConflict, func(p *pair) { p.copy(); p.intrude() }},
		{"another producer", move.ErrConflict, func(p *pair) { p.once("append t", p.intrude) }},
		{"differ", move.ErrConflict, func(p *pair) { p.once("append t", p.intrude); _, _ = p.move(move.Options{}) }},
		{"cleanup.policy", move.ErrConflict, func(p *pair) { p.copy(); p.alter(p.dst.Engine, "cleanup.policy", "compact") }},
		{"after the switch", move.ErrConflict, func(p *pair) { p.finish(); p.write("b") }},
		{"lost records", move.ErrConflict, func(p *pair) {
			p.copy()
			kit.Check(p, p.dst.Admin().DeleteRecords(p.ctx, map[stream.TopicPartition]int64{t0: 1}))
		}},
		{"another directory", move.ErrConflict, func(p *pair) {
			p.copy()
			kit.Check(p, p.src.Admin().DeleteTopic(p.ctx, "t"))
			streamtest.CreateTopic(p, p.src, "t", 1)
		}},
		{"own topic", stream.ErrInvalidConfig, func(p *pair) { p.dst.Engine = p.src }},
		{"could miss tombstones", stream.ErrInvalidConfig, func(p *pair) {
			p.alter(p.src, "cleanup.policy", "compact")
			p.alter(p.src, "delete.retention.ms", "0")
		}},
		{"taken over", stream.ErrFenced, func(p *pair) { p.once("append t", func() { p.copy() }) }},
		{"another writer", stream.ErrFenced, func(p *pair) {
			p.once("append "+move.JournalTopic, func() { p.copy(); clear(p.dst.producers) })
		}},
		{"records were written", move.ErrBusy, func(p *pair) { p.once("append t", func() { p.write("b") }) }},
		{"advanced", move.ErrBusy, func(p *pair) { p.once("append t", func() { p.commit(p.src, 1) }) }},
		{"open transaction", move.ErrBusy, func(p *pair) {
			producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{TransactionalID: "x"}))(p)
			kit.Must(kit.Must(producer.Begin(p.ctx))(p).ProduceSync(p.ctx, &stream.Record{Topic: "t"}))(p)
			kit.Eq(p, "behind", p.copy().Behind, 1)
		}},
		{"close the queue", move.ErrBusy, func(p *pair) { p.queue() }},
		{"can be skipped", stream.ErrUnsupported, func(p *pair) {
			p.dst.noQueues = true
			kit.Check(p, p.queue().Close(p.ctx))
			kit.Eq(p, "warnings", len(p.copy().Notes), 1)
		}},
		{"cannot read the source", stream.ErrCorrupt, func(p *pair) { streamtest.FlipBit(p, p.src, "t", 0, 0) }},
	} {
		t.Run(c.text, func(t *testing.T) {
			withPair(t, func(p *pair) {
				p.write("a")
				c.arrange(p)
				if _, err := p.move(move.Options{Switch: true}); !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) {
					p.Fatalf("got %v, want %v", err, c.want)
				}
				if c.want == move.ErrConflict { // the remedy works
					kit.Check(p, p.dst.Admin().DeleteTopic(p.ctx, "t"))
				} else if c.want != stream.ErrFenced {
					return
				}
				p.finish()
				p.requireSame(t0, 0, 0)
			})
		})
	}
}

// A repeated switch does not undo what the program has done on the cluster.
func TestSwitchIsFinal(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a")
		p.commit(p.src, 0)
		p.finish()
		p.intrude()
		p.commit(p.dst.Engine, 2)
		p.alter(p.dst.Engine, "retention.ms", "9999")
		p.copy()
		p.finish()
		kit.Eq(p, "offset", kit.Must(p.dst.Admin().Groups(p.ctx, "g"))(p)[0].Offsets[t0].Offset, 2)
		kit.Eq(p, "setting", kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config["retention.ms"], "9999")
	})
}

// Records move with their append times, and even if they exceed the topic's present limit. Settings come last.
func TestSettings(t *testing.T) {
	withPair(t, func(p *pair) {
		p.alter(p.src, "max.message.bytes", "2000000")
		p.alter(p.src, "message.timestamp.type", "LogAppendTime")
		producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{MaxMessageBytes: 2e6}))(p)
		for _, size := range []int{1, 1.1e6, 1} {
			kit.Must(producer.ProduceSync(p.ctx, &stream.Record{Topic: "t", Value: make([]byte, size)}))(p)
		}
		p.alter(p.src, "max.message.bytes", "500")
		p.alter(p.src, "segment.bytes", "1024")
		time.Sleep(time.Second)
		kit.Eq(p, "records", p.finish().Records, 3)
		p.requireSame(t0, 0, 0)
		kit.Eq(p, "settings", fmt.Sprint(kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config),
			"map[cleanup.policy:delete max.message.bytes:500 message.timestamp.type:LogAppendTime retention.bytes:-1 "+
				"retention.ms:-1 segment.bytes:1048576]")
	})
}

// A restored backup does not continue the move of the directory that went on after it.
func TestRestoredBackup(t *testing.T) {
	kit.Slow(t)
	withPair(t, func(p *pair) {
		open := func(dir string) {
			e := kit.Must(stream.Open(dir, nil))(p)
			p.Cleanup(func() { kit.Check(p, e.Close()) })
			p.src = e
		}
		open(p.TempDir())
		streamtest.CreateTopic(p, p.src, "t", 1)
		backup := p.TempDir()
		kit.Check(p, p.src.Backup(p.ctx, backup))
		p.write("a")
		p.copy()
		open(backup)
		for range 2 { // shorter, then different
			if _, err := p.move(move.Options{}); !errors.Is(err, move.ErrConflict) {
				p.Fatal(err)
			}
			p.write("b", "c")
		}
	})
}

// A key stays deleted if compaction removes its tombstone between two runs.
func TestLostTombstone(t *testing.T) {
	withPair(t, func(p *pair) {
		kit.Check(p, p.src.Admin().CreateTopic(p.ctx, compacted.Topic, eagerCompaction))
		write := func(key string, value []byte) {
			streamtest.ProduceRecords(p, p.src, compacted.Topic, stream.Record{Key: []byte(key), Value: value})
			time.Sleep(time.Minute)
		}
		write("kept", []byte("v"))
		write("deleted", []byte("v"))
		p.copy()
		write("deleted", nil)
		for range 3 {
			write("filler", make([]byte, 1000))
		}
		notes := p.finish().Notes
		p.requireSame(compacted, 0, 0)
		kit.Eq(p, "notes", len(notes), 1)
	})
}

// The bound of a topic stays behind, and the report says so.
func TestBoundIsNotMoved(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a", "b")
		kit.Check(p, p.src.Admin().AlterTopic(p.ctx, "t", map[string]string{"runnel.max.backlog.bytes": "1"}))
		kit.Contains(p, strings.Join(p.finish().Notes, "\n"), "topic t", "never full")
		p.requireSame(t0, 0, 0)
		kit.Eq(p, "setting", kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config["runnel.max.backlog.bytes"], "")
	})
}

// A power cut cannot take a record that has been copied.
func TestCopiesOnlyDurableRecords(t *testing.T) {
	withPair(t, func(p *pair) {
		producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(p)
		kit.Must(producer.ProduceSync(p.ctx, &stream.Record{Topic: "t"}))(p)
		kit.Eq(p, "copied", p.copy().Copied, 1)
		p.src = streamtest.PowerCut(p, p.src)
		p.requireSame(t0, 0, 0)
	})
}

// lose runs a move whose first batch stays in flight.
func (p *pair) lose() {
	p.dst.hook = func(call string) error { return map[string]error{"append t": errInjected}[call] }
	if _, err := p.move(move.Options{}); !errors.Is(err, errInjected) {
		p.Fatal(err)
	}
}

// A killed run's batch may arrive at any time, and may differ from its replacement.
func TestRivals(t *testing.T) {
	for _, arrival := range []string{"append t", "append t done", "fence", "offsets"} {
		for deleted := range int64(3) { // the replacement is longer, as long, or empty
			t.Run(fmt.Sprint(arrival, " ", deleted), func(t *testing.T) {
				withPair(t, func(p *pair) {
					p.write("a")
					p.lose()
					p.write("b")
					p.commit(p.src, 1)
					kit.Check(p, p.src.Admin().DeleteRecords(p.ctx, map[stream.TopicPartition]int64{t0: deleted}))
					p.once("fence done", func() { p.once(arrival, p.dst.deliver) })
					p.finish()
					p.dst.deliver()
					p.requireSame(t0, 0, 0)
					p.requireSame(t0, 1, kit.Must(p.dst.Admin().Groups(p.ctx, "g"))(p)[0].Offsets[t0].Offset)
					p.finish()
				})
			})
		}
	}
}

// A move goes on if the cluster accepts no batch with a rival's stamp.
func TestRefusedStamp(t *testing.T) {
	withPair(t, func(p *pair) {
		p.write("a")
		p.lose()
		p.once("fence", func() { p.dst.producers[t0] = lastBatch{Epoch: 1, Sequence: 9} })
		p.copy()
		p.dst.deliver()
		p.requireSame(t0, 0, 0)
	})
}

// A setting that the source drops during the move does not stay on the cluster. The operator's own settings do.
func TestDroppedSetting(t *testing.T) {
	withPair(t, func(p *pair) {
		p.alter(p.src, "delete.retention.ms", "5")
		p.copy()
		p.alter(p.dst.Engine, "segment.ms", "7")
		kit.Check(p, p.src.Admin().AlterTopic(p.ctx, "t", nil, "delete.retention.ms"))
		p.finish()
		got := kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config
		kit.Eq(p, "settings", []string{got["delete.retention.ms"], got["segment.ms"]}, []string{"", "7"})
	})
}

// A run that was suspended during another's switch does not turn retention off again.
func TestSuspendedRunKeepsSettings(t *testing.T) {
	withPair(t, func(p *pair) {
		p.alter(p.src, "retention.ms", "9999")
		p.copy()
		p.once("topics", func() { p.finish() })
		_, _ = p.move(move.Options{})
		kit.Eq(p, "setting", kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config["retention.ms"], "9999")
	})
}
