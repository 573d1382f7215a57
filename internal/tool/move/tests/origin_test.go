package move_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (p *pair) createQueue() { kit.Check(p, p.queue().Close(p.ctx)) }

// writeShifted leaves two records, at offsets 1 and 2.
func (p *pair) writeShifted() {
	p.write("deleted", "a", "b")
	p.deleteBefore(p.src, 1)
}

// writeCommitted writes a record and a marker.
func (p *pair) writeCommitted(value string, headers ...stream.Header) {
	producer := kit.Must(p.src.NewProducer(p.ctx, stream.ProducerConfig{TransactionalID: "x"}))(p)
	tx := kit.Must(producer.Begin(p.ctx))(p)
	kit.Must(tx.ProduceSync(p.ctx, &stream.Record{Topic: "t", Value: []byte(value), Headers: headers}))(p)
	kit.Check(p, tx.Commit(p.ctx))
	kit.Check(p, producer.Close(p.ctx))
}

// copies describes the target's records as they are stored.
func (p *pair) copies() (all []string) {
	for _, r := range readFrom(p.T, p.dst.Engine, t0, 0, stream.ReadUncommitted) {
		text := string(r.Value)
		for _, h := range r.Headers {
			text += fmt.Sprintf(" %s=%s", h.Key, h.Value)
		}
		all = append(all, text)
	}
	return all
}

// Only a record that gets another offset in the topic of a moved queue differs from the source's.
func TestOrigins(t *testing.T) {
	plain := []string{"stays", "shifts h=v"}
	named := []string{"stays", "shifts h=v runnel.origin=2 1"}
	for name, c := range map[string]struct {
		queueOn string
		options move.Options
		want    []string
	}{
		"share group":   {"t", move.Options{Switch: true}, named},
		"with a keeper": {"t", fullSwitch, named},
		"skipped queue": {"t", move.Options{Switch: true, SkipQueues: true}, plain},
		"another topic": {"u", move.Options{Switch: true}, plain},
	} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(p *pair) {
				streamtest.CreateTopic(p, p.src, "u", 1)
				q := kit.Must(p.src.NewQueue(p.ctx, stream.QueueConfig{Group: "q", Topics: []string{c.queueOn}}))(p)
				kit.Check(p, q.Close(p.ctx))
				p.writeCommitted("stays")
				p.writeCommitted("shifts", stream.Header{Key: "h", Value: []byte("v")})
				before := c.options
				before.Switch = false
				kit.Must(p.move(before))(p)
				kit.Eq(p, "copied by the switch", kit.Must(p.move(c.options))(p).Copied, 0)
				kit.Eq(p, "records", p.copies(), c.want)
			})
		})
	}
}

// A record that an earlier move has brought keeps its first offset. A header that was passed on from another record is no origin.
func TestOriginsOfASecondMove(t *testing.T) {
	withPair(t, func(p *pair) {
		p.createQueue()
		p.writeCommitted("stays", identity.Origin(7, 0))
		p.writeCommitted("shifts", identity.Origin(8, 2))
		p.writeCommitted("returns", identity.Origin(2, 4))
		p.writeCommitted("passed on", identity.Origin(9, 3))
		p.finish()
		kit.Eq(p, "records", p.copies(), []string{
			"stays runnel.origin=7 0", "shifts runnel.origin=8 1", "returns", "passed on runnel.origin=9 3 runnel.origin=6 3",
		})
	})
}

// Copies without the origins that they need are made again, once. A run that skips the queues writes what earlier releases did.
func TestMissingOrigins(t *testing.T) {
	skipQueues := func(p *pair) { kit.Must(p.move(move.Options{SkipQueues: true}))(p) }
	for name, c := range map[string]struct {
		arrange func(p *pair)
		copied  int64
	}{
		"earlier release":  {func(p *pair) { p.writeShifted(); p.createQueue(); skipQueues(p) }, 2},
		"its last chunk":   {func(p *pair) { p.createQueue(); p.writeCommitted("a"); p.copy(); p.write("b"); skipQueues(p) }, 2},
		"new queue":        {func(p *pair) { p.writeShifted(); p.copy(); p.createQueue() }, 2},
		"newest queue":     {func(p *pair) { p.writeShifted(); p.copy(); p.once("topics", p.createQueue) }, 2},
		"before a switch":  {func(p *pair) { p.writeShifted(); p.copy(); p.createQueue(); p.copy() }, 0},
		"same offsets":     {func(p *pair) { p.write("a", "b"); p.copy(); p.createQueue() }, 0},
		"deleted since":    {func(p *pair) { p.writeShifted(); p.copy(); p.createQueue(); p.deleteBefore(p.src, 3) }, 0},
		"retention was on": {func(p *pair) { p.writeShifted(); p.failSwitchAt("alter done"); p.createQueue() }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(p *pair) {
				c.arrange(p)
				info := p.finish()
				kit.Eq(p, "copied", info.Copied, c.copied)
				kit.Eq(p, "noted", strings.Contains(fmt.Sprint(info.Notes), "t-0 is copied again"), c.copied > 0)
				p.requireSame(t0, 0, 0)
				p.requireSame(t0, 0, p.dst.queues["q"][t0].Offset)
			})
		})
	}
}

// A killed run's batch without origins may arrive at any time, also in place of the first batch of the new copy.
func TestRivalWithoutOrigins(t *testing.T) {
	for _, arrival := range []string{"append t", "append t done", "fence"} {
		for _, lost := range [][]string{{"c"}, {"c", "d"}} { // the second is as long as its replacement
			t.Run(fmt.Sprint(arrival, lost), func(t *testing.T) {
				withPair(t, func(p *pair) {
					p.writeShifted()
					p.copy()
					p.write(lost...)
					p.lose()
					p.createQueue()
					p.deleteBefore(p.src, int64(len(lost))+1)
					p.once("fence done", func() { p.once(arrival, p.dst.deliver) })
					p.finish()
					p.dst.deliver()
					p.requireSame(t0, 0, 0)
				})
			})
		}
	}
}

// Origins make a chunk end earlier. A record at the topic's limit moves all the same.
func TestOriginsAndLimits(t *testing.T) {
	withPair(t, func(p *pair) {
		const limit = chunkBytes + 1000
		p.alter(p.src, "max.message.bytes", fmt.Sprint(limit))
		p.writeShifted()
		p.createQueue()
		largest := make([]byte, limit)
		for batch.HeaderSize+new(batch.Builder).SizeOf(0, nil, largest, nil) > limit {
			largest = largest[1:]
		}
		p.write(string(largest))
		value := strings.Repeat("x", 1000)
		for range 3 {
			records := make([]stream.Record, 700)
			for i := range records {
				records[i].Value = []byte(value)
			}
			streamtest.ProduceRecords(p, p.src, "t", records...)
			p.writeCommitted(value)
		}

		p.copy()
		p.finish() // it compares the last copied record with the source
		p.requireSame(t0, 0, 0)
		end := kit.Must(p.dst.Admin().EndOffsets(p.ctx, t0))(p)[t0].Offset
		kit.Check(p, fakeTarget{c: p.dst}.Scan(p.ctx, t0, 0, end, func(b batch.Batch) error {
			if b.Count() > 1 && len(b) > chunkBytes {
				p.Errorf("the batch at offset %d has %d bytes", b.BaseOffset(), len(b))
			}
			return nil
		}))
		kit.Eq(p, "limit", kit.Must(p.dst.Admin().Topics(p.ctx, "t"))(p)[0].Config["max.message.bytes"], fmt.Sprint(limit))
	})
}

// damagedSource changes each chunk on its way.
type damagedSource struct {
	move.Local
	damage func(*move.Chunk)
}

func (s damagedSource) Read(ctx context.Context, req move.ReadRequest) (*move.Chunk, error) {
	c, err := s.Local.Read(ctx, req)
	if err == nil {
		s.damage(c)
	}
	return c, err
}

// A chunk that was damaged on its way gets no valid checksum with its origins.
func TestOriginsHideNoDamage(t *testing.T) {
	for name, damage := range map[string]func(*move.Chunk){
		"value":   func(c *move.Chunk) { c.Batch[len(c.Batch)-2]++ },
		"runs":    func(c *move.Chunk) { c.Runs = []byte{0, 1} },
		"records": func(c *move.Chunk) { c.Span = move.Span{From: 1, Next: 4, Count: 3, Runs: []byte{0, 3}, Sum: c.Sum} },
	} {
		t.Run(name, func(t *testing.T) {
			withPair(t, func(p *pair) {
				p.writeShifted()
				p.createQueue()
				_, err := move.Run(p.ctx, damagedSource{move.Local{Engine: p.src}, damage}, p.dst, move.Options{})
				kit.Eq(p, fmt.Sprint("refused with ", err), strings.Contains(fmt.Sprint(err), "malformed chunk"), true)
				kit.Eq(p, "records", len(p.copies()), 0)
			})
		})
	}
}
