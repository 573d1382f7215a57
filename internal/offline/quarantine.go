package offline

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"sort"
	"strings"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/log"
)

// A donor is a file outside the log that may hold batches of it.
type donor struct {
	*file
	quarantined bool
	leftovers   []piece // batches whose offsets the log has used for others
	records     int64   // in leftovers
	withheld    int64   // records of transactions that are not known to be committed
}

// A recoveredTopic takes the leftovers of one topic.
type recoveredTopic struct {
	meta.Topic
	pieces map[int32][]piece
}

func (s *survey) listQuarantine() error {
	return log.ListQuarantine(s.ctx, s.FS, s.abs(dirQuarantine), func(q log.Quarantined) {
		const maxName = 255 // a name of this length may have lost the end of its topic
		i := slices.IndexFunc(s.topics, func(t meta.Topic) bool {
			return t.Name == q.Topic || len(path.Base(q.File)) == maxName && strings.HasPrefix(t.Name, q.Topic)
		})
		switch {
		case q.Err != nil:
			s.report(Finding{File: q.File, Problem: "cannot be read: " + q.Err.Error()})
		case q.Batches == 0:
		case i < 0 || int(q.Partition) >= s.topics[i].Partitions:
			s.report(Finding{File: q.File, Problem: "whole batches of a partition that is gone", Action: actionSetAside})
			s.setAside(q.File)
		default:
			tp := kafka.TopicPartition{Topic: s.topics[i].Name, Partition: q.Partition}
			s.quarantine[tp] = append(s.quarantine[tp], &donor{file: &file{path: q.File, base: q.Offset}, quarantined: true})
			s.setAside(q.File)
		}
	})
}

// fillHole puts c into the hole that covers it, and reports whether there is one.
func (p *partition) fillHole(c piece) bool {
	i := sort.Search(len(p.pieces), func(i int) bool { return p.pieces[i].to > c.from })
	if i == len(p.pieces) || p.pieces[i].hole == nil || c.from < p.pieces[i].from || c.to > p.pieces[i].to {
		return false
	}
	before, after, rest := p.pieces[i], p.pieces[i], slices.Clone(p.pieces[i+1:])
	before.to, after.from, c.segment = c.from, c.to, before.segment
	p.pieces = p.pieces[:i]
	for _, c := range []piece{before, c, after} {
		if c.from < c.to {
			p.pieces = appendPiece(p.pieces, c)
		}
	}
	p.pieces = append(p.pieces, rest...)
	return true
}

func (p *partition) useDonors() error {
	p.donors = append(p.donors, p.s.quarantine[p.tp]...)
	for _, d := range p.donors {
		if err := p.useDonor(d); err != nil {
			return err
		}
	}
	return nil
}

// useDonor puts batches back at their offsets. An offset and a leader epoch identify a batch, so one with the epoch
// that the store has for its offset is the log's own. Otherwise the offset was used again after a crash.
func (p *partition) useDonor(d *donor) error {
	back := Finding{File: d.path, Problem: "whole batches that the log lacks", Action: "put them back at their offsets"}
	cutHere := d.quarantined && d.base == p.end
	txns := leftoverTxns{d: d, open: map[int64][]leftover{}}
	err := p.s.scan(d.file, func(s log.Span) error {
		if s.Err != nil || p.s.each(s.Batch, nil) != nil {
			txns.holes++
			return nil
		}
		c := piece{from: s.From, to: s.To, source: d.file, pos: s.Pos, size: s.Size}
		epoch, known := p.epochAt(s.To - 1)
		own := known && epoch == s.Batch.LeaderEpoch()
		switch {
		case own && p.fillHole(c):
			back.Damage = true
		case own && cutHere && s.From >= p.end:
			if s.From > p.end {
				p.add(piece{from: p.end, to: s.From, hole: &Finding{File: d.path, Problem: "lost in a crash"}})
			}
			p.add(c)
		default:
			if d.quarantined && (!own || s.To > p.end) {
				txns.add(c, s.Batch, p.s.decisions)
			}
			return nil
		}
		if back.To == 0 {
			back.Pos, back.From = s.Pos, s.From
		}
		back.To = s.To
		return nil
	})
	if back.To > 0 {
		p.findings = append(p.findings, back)
	} else if d.quarantined && d.records+d.withheld == 0 {
		p.report(Finding{File: d.path, Problem: "no records that the log lacks", Action: actionSetAside})
	}
	return err
}

// leftoverTxns collects a donor's leftovers. A transactional batch counts only with proof of its commit.
type leftoverTxns struct {
	d     *donor
	open  map[int64][]leftover // by producer id
	holes int                  // so far
}

type leftover struct {
	piece
	records int64
	epoch   int16
	holes   int // before it
}

func (t *leftoverTxns) add(c piece, b batch.Batch, decisions map[txnID]bool) {
	d, id, n := t.d, b.ProducerID(), int64(b.Count())
	switch {
	case b.Empty():
	case b.Control():
		m, _ := b.Marker()
		for _, l := range t.open[id] {
			if ahead := int(b.ProducerEpoch()) - int(l.epoch); m.Commit && (ahead == 1 || ahead == 0 && l.holes == t.holes) {
				d.leftovers, d.records, d.withheld = append(d.leftovers, l.piece), d.records+l.records, d.withheld-l.records
			}
		}
		delete(t.open, id)
	case b.Transactional() && !decisions[txnID{id, b.ProducerEpoch()}]:
		t.open[id], d.withheld = append(t.open[id], leftover{c, n, b.ProducerEpoch(), t.holes}), d.withheld+n
	default:
		d.leftovers, d.records = appendPiece(d.leftovers, c), d.records+n
	}
}

// recoverLeftovers plans a new topic for records that cannot go back. At the end of their own log they would overtake
// newer records of their keys, and repeat those that a producer has sent again.
func (p *partition) recoverLeftovers() {
	for _, d := range p.donors {
		if d.records > 0 {
			t := p.s.recoveredTopic(p.topic)
			sort.Slice(d.leftovers, func(i, j int) bool { return d.leftovers[i].pos < d.leftovers[j].pos })
			t.pieces[p.tp.Partition] = append(t.pieces[p.tp.Partition], d.leftovers...)
			p.report(Finding{
				File: d.path, Problem: fmt.Sprintf("records whose offsets may have been used again: %d", d.records),
				Action: "copy them to the new topic " + t.Name,
			})
		}
		if d.withheld > 0 {
			p.report(Finding{
				File: d.path, Problem: fmt.Sprintf("records of transactions without a commit: %d", d.withheld),
				Action: "set them aside",
			})
		}
	}
}

func (s *survey) recoveredTopic(of meta.Topic) *recoveredTopic {
	const maxPrefix = 220 // leaves room for the suffix and a partition number
	for n := 1; s.recovered[of.Name] == nil; n++ {
		name := fmt.Sprintf("%.*s.recovered%d", maxPrefix, of.Name, n)
		planned := slices.ContainsFunc(slices.Collect(maps.Values(s.recovered)), func(t *recoveredTopic) bool {
			return strings.EqualFold(t.Name, name)
		})
		if !planned && s.topicIndex(name) < 0 {
			t := meta.Topic{Name: name, ID: newID(), Partitions: of.Partitions}
			s.recovered[of.Name] = &recoveredTopic{t, map[int32][]piece{}}
		}
	}
	return s.recovered[of.Name]
}
