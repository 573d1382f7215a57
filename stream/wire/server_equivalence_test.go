package wire

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// programs is the number of random programs of TestSameLogOverTheWire.
func programs() int { return kit.Rounds(1, 10) }

// A random program of produces, fetches, commits, transactions and rebalances sees the same at every step, and leaves
// the same log, through the native API and over the wire. Clients of three ages cover both transaction protocols and
// both group protocols.
func TestSameLogOverTheWire(t *testing.T) {
	first := kit.Seed(t)
	// Not zstd: the finalizer of kgo's decoder closes a channel from outside the bubble, which is fatal.
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(),
	}
	for seed := first; seed < first+uint64(programs()); seed++ {
		want := runProgram(t, seed, func(s *site) side { return nativeSide{s, stream.RangeAssignor()} })
		for _, versions := range []*kversion.Versions{kversion.Stable(), kversion.V3_6_0(), kversion.V0_11_0()} {
			got := runProgram(t, seed, func(s *site) side {
				return kgoSide{s, []kgo.Opt{
					kgo.Dialer(Dialer(s.eng)), kgo.MaxVersions(versions), kgo.Balancers(kgo.RangeBalancer()),
					kgo.ProducerBatchCompression(codecs[seed%4], kgo.NoCompression()), kgo.ServerSideBalancer(),
				}}
			})
			for i := range want { // both end with the same line, so got is long enough
				if got[i] != want[i] {
					t.Fatalf("seed %d, %s, after %q:\nwire:   %s\nnative: %s",
						seed, versions.VersionGuess(), want[max(i-5, 0):i], got[i], want[i])
				}
			}
		}
	}
}

// program takes random steps, and notes what it sees.
type program struct {
	side    side
	rand    *rand.Rand
	writers [3]sideWriter // by index in programIDs
	open    [3]bool       // the writer has a transaction
	members []*sideMember
	in      inbox
	read    []delivery // since the last rebalance
	trace   []string
}

var programIDs = [3]string{"", "x", "y"}

func runProgram(t *testing.T, seed uint64, sideOf func(*site) side) []string {
	p := &program{rand: rand.New(rand.NewPCG(seed, 0))}
	onSite(t, func(t *testing.T, s *site) {
		p.side = sideOf(s)
		for i, id := range programIDs {
			p.writers[i] = p.side.writer(id)
		}
		for range kit.Size(30, 80) { // so few that no transaction times out
			p.step()
			time.Sleep(settleTime)
			for _, d := range p.in.take() {
				p.noteRecord("fetched", d.Record)
				p.read = append(p.read, d)
			}
			for _, g := range kit.Must(s.eng.Admin().Groups(t.Context()))(t) {
				p.note("group", g.Group, g.State, len(g.Members))
				for _, tp := range slices.SortedFunc(maps.Keys(g.Offsets), stream.TopicPartition.Compare) {
					p.note("committed", tp, g.Offsets[tp].Offset) // kgo adds its member id as metadata
				}
			}
			p.note("ends", kit.Must(s.eng.Admin().EndOffsets(t.Context()))(t))
		}
		for _, i := range []stream.Isolation{stream.ReadUncommitted, stream.ReadCommitted} {
			for _, r := range s.readAll(i) {
				p.noteRecord(fmt.Sprint("log ", i), r)
			}
		}
	})
	return append(p.trace, "done")
}

func (p *program) note(what ...any) { p.trace = append(p.trace, fmt.Sprintln(what...)) }

func (p *program) noteRecord(what string, r stream.Record) {
	p.note(what, r.Partition, r.Offset, r.Timestamp.UnixMilli(), r.Key == nil, r.Value == nil,
		fmt.Sprintf("%x %x %x", r.Key, r.Value, r.Headers))
}

func (p *program) step() {
	i := p.rand.IntN(len(p.writers))
	switch w, n := p.writers[i], p.rand.IntN(20); {
	case n < 2 && len(p.members) < 3:
		p.note("join")
		p.commitAll()
		p.members, p.read = append(p.members, p.side.join(&p.in)), nil
	case n == 2 && len(p.members) > 0:
		p.note("leave")
		if len(p.members) > 1 {
			p.commitAll()
		}
		m := p.rand.IntN(len(p.members))
		p.members[m].leave()
		p.members, p.read = slices.Delete(p.members, m, m+1), nil
	case n < 7 && len(p.read) > 0:
		d := p.read[p.rand.IntN(len(p.read))]
		d.to.commit(d.Partition, d.Offset+1)
	case n == 7 && p.open[i]:
		p.writers[i], p.open[i] = p.side.writer(programIDs[i]), false
		p.note("fenced", w.end(true) != nil)
	case n > 12 && p.open[i]:
		p.note("end", w.end(n > 15))
		p.open[i] = false
	default:
		rs := p.records()
		offsets := w.produce(rs)
		p.note("produced", i, offsets)
		if p.open[i] = i > 0; p.open[i] && n%2 == 0 {
			w.sendOffset("copy", rs[0].Partition, offsets[0])
		}
	}
}

// commitAll commits the last record that was read in each partition. Call it before a rebalance: which uncommitted records are read
// again would depend on the protocol and on member ids.
func (p *program) commitAll() {
	seen := seenSet[int32]{}
	for _, d := range slices.Backward(p.read) {
		if seen.first(d.Partition) {
			d.to.commit(d.Partition, d.Offset+1)
		}
	}
}

func (p *program) records() []stream.Record {
	some := func() []byte {
		return [][]byte{nil, {}, bytes.Repeat([]byte{byte(p.rand.Uint32())}, p.rand.IntN(100))}[min(p.rand.IntN(6), 2)]
	}
	rs := make([]stream.Record, 1+p.rand.IntN(5))
	for i := range rs {
		rs[i] = stream.Record{
			Topic: "t", Partition: p.rand.Int32N(sitePartitions), Key: some(), Value: some(),
			Timestamp: time.UnixMilli(946_000_000_000 + p.rand.Int64N(1e6)),
		}
		for h := range p.rand.IntN(3) {
			rs[i].Headers = append(rs[i].Headers, stream.Header{Key: fmt.Sprint("h", h), Value: some()})
		}
	}
	return rs
}
