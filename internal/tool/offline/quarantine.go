package offline

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"sort"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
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
	pieces map[int32][]piece // by partition
}

// listQuarantine makes the quarantined files with whole batches donors of their partitions, and plans to set them aside.
func (s *survey) listQuarantine() error {
	return log.ListQuarantine(s.ctx, s.FS, s.abs(datadir.Quarantine), func(q log.Quarantined) {
		const maxName = 255 // a name of this length may have lost the end of its topic
		i := slices.IndexFunc(s.topics, func(t meta.Topic) bool {
			return t.Name == q.Topic || (len(path.Base(q.File)) == maxName && strings.HasPrefix(t.Name, q.Topic))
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

// fillHole puts part into the hole that covers it, and reports whether there is one.
func (p *partition) fillHole(part piece) bool {
	i := sort.Search(len(p.pieces), func(i int) bool { return p.pieces[i].to > part.from })
	if i == len(p.pieces) || p.pieces[i].hole == nil || part.from < p.pieces[i].from || part.to > p.pieces[i].to {
		return false
	}

	// What is left of the hole stays on both sides.
	before := p.pieces[i]
	after := p.pieces[i]
	rest := slices.Clone(p.pieces[i+1:])
	before.to = part.from
	after.from = part.to
	part.segment = before.segment
	p.pieces = p.pieces[:i]
	for _, part := range []piece{before, part, after} {
		if part.from < part.to {
			p.pieces = appendPiece(p.pieces, part)
		}
	}
	p.pieces = append(p.pieces, rest...)
	return true
}

// useDonors fills holes from the partition's own spare files first, then from the quarantine.
func (p *partition) useDonors() error {
	p.donors = append(p.donors, p.survey.quarantine[p.tp]...)
	for _, d := range p.donors {
		if err := p.useDonor(d); err != nil {
			return err
		}
	}
	return nil
}

// useDonor puts a donor's batches back at their offsets. An offset and a leader epoch identify a batch. So a batch belongs to the log
// if it has the epoch that the store has for its offset. Otherwise the offset was used again after a crash.
func (p *partition) useDonor(d *donor) error {
	restored := Finding{File: d.path, Problem: "whole batches that the log lacks", Action: "put them back at their offsets"}
	cutHere := d.quarantined && d.base == p.end // the file is what recovery has cut off the log's end
	txns := leftoverTxns{donor: d, open: map[int64][]leftover{}}
	err := p.survey.scanFile(d.file, func(span log.Span) error {
		if span.Err != nil || p.checkRecords(span.Batch) != nil {
			txns.holes++
			return nil
		}

		part := piece{from: span.From, to: span.To, source: d.file, pos: span.Pos, size: span.Size}
		epoch, known := p.epochAt(span.To - 1)
		own := known && epoch == span.Batch.LeaderEpoch()
		switch {
		case own && p.fillHole(part):
			restored.Damage = true
		case own && cutHere && span.From >= p.end:
			if span.From > p.end {
				p.addPiece(piece{from: p.end, to: span.From, hole: &Finding{File: d.path, Problem: "lost in a crash"}})
			}
			p.addPiece(part)
		default:
			if d.quarantined && (!own || span.To > p.end) {
				txns.add(part, span.Batch, p.survey.decisions)
			}
			return nil
		}
		if restored.To == 0 {
			restored.Pos = span.Pos
			restored.From = span.From
		}
		restored.To = span.To
		return nil
	})
	if restored.To > 0 {
		p.findings = append(p.findings, restored)
	} else if d.quarantined && d.records+d.withheld == 0 {
		p.report(Finding{File: d.path, Problem: "no records that the log lacks", Action: actionSetAside})
	}
	return err
}

// leftoverTxns collects a donor's leftovers. A transactional batch counts only with proof of its commit.
type leftoverTxns struct {
	donor *donor
	open  map[int64][]leftover // by producer id
	holes int                  // invalid spans of the donor so far
}

// A leftover is a transactional batch that waits for its marker.
type leftover struct {
	piece
	records int64
	epoch   int16 // of its producer
	holes   int   // invalid spans before it
}

// add takes the donor's next batch that cannot go back into the log.
func (t *leftoverTxns) add(part piece, b batch.Batch, decisions map[txnID]bool) {
	d := t.donor
	id := b.ProducerID()
	records := int64(b.Count())
	switch {
	case b.Empty():
	case b.Control():
		marker, _ := b.Marker()
		for _, pending := range t.open[id] {
			// A marker of the next epoch ends this very transaction. A marker of the same epoch may belong to a later transaction if
			// there is a hole in between.
			ahead := int(b.ProducerEpoch()) - int(pending.epoch)
			endsIt := ahead == 1 || (ahead == 0 && pending.holes == t.holes)
			if marker.Commit && endsIt {
				d.leftovers = append(d.leftovers, pending.piece)
				d.records += pending.records
				d.withheld -= pending.records
			}
		}
		delete(t.open, id)
	case b.Transactional() && !decisions[txnID{id, b.ProducerEpoch()}]:
		t.open[id] = append(t.open[id], leftover{piece: part, records: records, epoch: b.ProducerEpoch(), holes: t.holes})
		d.withheld += records
	default:
		d.leftovers = appendPiece(d.leftovers, part)
		d.records += records
	}
}

// recoverLeftovers plans a new topic for records that cannot go back. At the end of their own log they would overtake newer records of
// their keys, and repeat records that a producer has sent again.
func (p *partition) recoverLeftovers() {
	for _, d := range p.donors {
		if d.records > 0 {
			t := p.survey.recoveredTopic(p.topic)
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

// recoveredTopic returns the topic for the leftovers of another. It is named <topic>.recovered<n>, with the first free n.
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
