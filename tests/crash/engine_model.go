package crash

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A sentRecord is what was given to a producer for one partition. The fields are exported because images are written
// with gob.
type sentRecord struct {
	Name     string // of a named producer
	Sequence int64
	Key      []byte
	Value    []byte
}

// A partitionModel is what a partition must hold. Sent is append-only.
type partitionModel struct {
	Sent    []sentRecord // in offset order, including records in flight
	Written int64        // acknowledged end offset
	Synced  int64
	Commit  int64   // the group's last acknowledged offset, -1 if there is none
	Asked   int64   // the commit in flight, -1 if there is none
	May     []int64 // in an image: possible committed offsets other than Commit
	Start   int64   // the log start offset that was last seen
	Trim    int64   // the greatest log start offset ever requested
}

// A topicModel is one incarnation of a topic.
type topicModel struct {
	Incarnation int // distinguishes topics of the same name
	Partitions  int // acknowledged; 0 while it is being created
	Asked       int // requested count while partitions are being added
	Deleting    bool
	Configs     []string         // possible configurations
	Expires     bool             // retention is or was enabled
	Compacts    bool             // compaction is or was enabled: records may be missing, and new ones have keys
	Parts       []partitionModel // as many as may exist
}

// An engineModel is what a directory must hold.
type engineModel struct {
	Topics map[string]topicModel
	Epoch  int32 // the greatest seen in receipts and records
	Used   bool  // something was written since the engine was opened
	Must   int32 // minimum epoch of new records
}

func (w *engineModel) clone() engineModel {
	c := *w
	c.Topics = maps.Clone(w.Topics)
	for name, t := range c.Topics {
		t.Parts = slices.Clone(t.Parts)
		for i := range t.Parts {
			s := t.Parts[i].Sent
			t.Parts[i].Sent = s[:len(s):len(s)]
		}
		c.Topics[name] = t
	}
	return c
}

func (w *engineModel) part(tp stream.TopicPartition) *partitionModel {
	return &w.Topics[tp.Topic].Parts[tp.Partition]
}

// names returns the topics in order.
func (w *engineModel) names() []string { return slices.Sorted(maps.Keys(w.Topics)) }

func newParts(n int) []partitionModel {
	ps := make([]partitionModel, n)
	for i := range ps {
		ps[i] = partitionModel{Commit: -1, Asked: -1}
	}
	return ps
}

// sequenceHeader is the header in which a named record carries its sequence.
const sequenceHeader = "runnel.seq"

// matches reports whether a record is the one that was sent, byte for byte.
func (s *sentRecord) matches(r *stream.Record) error {
	if !bytes.Equal(r.Key, s.Key) || !bytes.Equal(r.Value, s.Value) || (r.Key == nil) != (s.Key == nil) ||
		(r.Value == nil) != (s.Value == nil) {
		return fmt.Errorf("it has key %.20x and %d bytes of value %.20x, sent were key %.20x and %d bytes %.20x",
			r.Key, len(r.Value), r.Value, s.Key, len(s.Value), s.Value)
	}
	seq, err := sequenceOf(r)
	if err != nil {
		return err
	}
	if seq != s.Sequence {
		return fmt.Errorf("it has sequence %d, sent was %d", seq, s.Sequence)
	}
	return nil
}

// sequenceOf reads the sequence of a named record, 0 if it has none.
func sequenceOf(r *stream.Record) (int64, error) {
	i := slices.IndexFunc(r.Headers, func(h kafka.Header) bool { return h.Key == sequenceHeader })
	if i < 0 {
		return 0, nil
	}
	if len(r.Headers[i].Value) != 8 {
		return 0, fmt.Errorf("header %s has %d bytes", sequenceHeader, len(r.Headers[i].Value))
	}
	return int64(binary.BigEndian.Uint64(r.Headers[i].Value)), nil
}

// last returns a named producer's greatest sequence among the first n records.
func (p *partitionModel) last(name string, n int64) int64 {
	var last int64
	for _, s := range p.Sent[:n] {
		if s.Name == name {
			last = max(last, s.Sequence)
		}
	}
	return last
}

func (w *engineModel) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "epoch %d used %t", w.Epoch, w.Used)
	for _, name := range w.names() {
		t := w.Topics[name]
		fmt.Fprintf(&b, "; %s %d→%d deleting %t expires %t compacts %t",
			name, t.Partitions, t.Asked, t.Deleting, t.Expires, t.Compacts)
		for i := range t.Parts {
			p := &t.Parts[i]
			fmt.Fprintf(&b, " [%d sent %d written %d synced %d start %d trim %d commit %d→%d]",
				i, len(p.Sent), p.Written, p.Synced, p.Start, p.Trim, p.Commit, p.Asked)
		}
	}
	return b.String()
}

//lint:ignore U1000 staticcheck does not see the call through the constraint driverModel
func (w *engineModel) merge(after *engineModel) engineModel {
	c := after.clone()
	for name, old := range w.Topics {
		t, there := c.Topics[name]
		if there && t.Incarnation == old.Incarnation {
			continue
		}
		// The topic was deleted meanwhile. A new topic with its name, if any, is empty.
		old.Deleting = true
		old.Asked = max(old.Asked, t.Asked, t.Partitions)
		old.Configs = append(slices.Clone(old.Configs), t.Configs...)
		old.Expires, old.Compacts = old.Expires || t.Expires, old.Compacts || t.Compacts
		old.Parts = append(slices.Clone(old.Parts), newParts(max(0, old.Asked-len(old.Parts)))...)
		c.Topics[name] = old
	}
	for name, t := range c.Topics {
		old := w.Topics[name]
		if t.Asked == 0 && t.Partitions != old.Partitions { // the call that asked for them has returned meanwhile
			t.Asked = t.Partitions
		}
		t.Partitions = old.Partitions
		for _, s := range old.Configs {
			if !slices.Contains(t.Configs, s) {
				t.Configs = append(slices.Clone(t.Configs), s)
			}
		}
		for i := range t.Parts {
			p := &t.Parts[i]
			o := partitionModel{Commit: -1, Asked: -1}
			if i < len(old.Parts) {
				o = old.Parts[i]
			}
			p.May = []int64{o.Asked, p.Commit, p.Asked}
			p.Written = o.Written
			p.Synced = o.Synced
			p.Commit = o.Commit
			p.Start = o.Start
		}
		c.Topics[name] = t
	}
	c.Epoch, c.Used = w.Epoch, w.Used
	return c
}
