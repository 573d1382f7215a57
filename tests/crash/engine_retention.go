package crash

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/stream"
)

// Topic settings that remove old records. Segments are small, and passes run however little there is to do.
var policies = []map[string]string{
	{},
	{},
	{"retention.bytes": "3000"},
	{"retention.ms": "1"},
	{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"},
	{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"},
	{"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": "0", "retention.bytes": "4000"},
}

// policyNames are the settings that the policies use.
var policyNames = []string{
	"retention.bytes", "retention.ms", "cleanup.policy", "min.cleanable.dirty.ratio", "delete.retention.ms",
}

// allowConfig notes a configuration that a topic may have from now on.
func (t *topicModel) allowConfig(config map[string]string) {
	policy := config["cleanup.policy"]
	t.Compacts = t.Compacts || strings.Contains(policy, "compact")
	t.Expires = t.Expires || (policy == "" || strings.Contains(policy, "delete")) &&
		(config["retention.bytes"] != "" || config["retention.ms"] != "")
	if s := fmt.Sprint(config); !slices.Contains(t.Configs, s) {
		t.Configs = append(slices.Clone(t.Configs), s)
	}
}

// alter gives a topic another policy.
func (h *engineHistory) alter(ctx context.Context, w *engineModel) error {
	names := w.names()
	name := names[h.r.IntN(len(names))]
	infos, err := h.eng.Admin().Topics(ctx, name)
	if err != nil {
		return fmt.Errorf("A10: topic %s: %w", name, err)
	}
	set := policies[h.r.IntN(len(policies))]
	var unset []string
	config := infos[0].Config
	for _, n := range policyNames {
		if v, ok := set[n]; ok {
			config[n] = v
		} else {
			unset = append(unset, n)
			delete(config, n)
		}
	}
	h.update(func(w *engineModel) {
		t := w.Topics[name]
		t.allowConfig(config)
		w.Topics[name] = t
	})
	if err := h.eng.Admin().AlterTopic(ctx, name, set, unset...); err != nil {
		return err
	}
	h.update(func(w *engineModel) {
		t := w.Topics[name]
		t.Configs = []string{fmt.Sprint(config)}
		w.Topics[name] = t
	})
	return nil
}

// trim deletes records. (A11)
func (h *engineHistory) trim(ctx context.Context, tps []stream.TopicPartition) error {
	before := map[stream.TopicPartition]int64{}
	h.update(func(w *engineModel) {
		for range between(h.r, 1, 2) {
			tp := tps[h.r.IntN(len(tps))]
			p := w.part(tp)
			before[tp] = h.r.Int64N(int64(len(p.Sent)) + 1)
			p.Trim = max(p.Trim, before[tp])
			if chance(h.r, 0.2) {
				before[tp], p.Trim = -1, int64(len(p.Sent))
			}
		}
	})
	if err := h.eng.Admin().DeleteRecords(ctx, before); err != nil {
		return fmt.Errorf("A11: delete records %v: %w", before, err)
	}
	h.update(func(w *engineModel) {
		for tp, at := range before {
			p := w.part(tp)
			if at < 0 {
				at = int64(len(p.Sent))
			}
			p.Start = max(p.Start, at)
			p.Synced = max(p.Synced, at) // the log start never exceeds the durable end
		}
	})
	return h.checkStartOffsets(ctx, tps)
}

// checkStartOffsets reads the log start offsets, which must never go back. (A11)
func (h *engineHistory) checkStartOffsets(ctx context.Context, tps []stream.TopicPartition) (err error) {
	starts, serr := h.eng.Admin().StartOffsets(ctx, tps...)
	if serr != nil {
		return fmt.Errorf("A11: start offsets: %w", serr)
	}
	h.update(func(w *engineModel) {
		for tp, at := range starts {
			if err = w.checkStart(tp, at.Offset); err != nil {
				return
			}
		}
	})
	return err
}

// checkStart checks a log start offset against its bounds and records it.
func (w *engineModel) checkStart(tp stream.TopicPartition, at int64) error {
	t, p := w.Topics[tp.Topic], w.part(tp)
	most := max(p.Start, p.Trim)
	if t.Expires {
		most = int64(len(p.Sent))
	}
	if at < p.Start || at > most {
		return fmt.Errorf("A11: %v starts at %d, it started at %d, asked for were at most %d (%v)", tp, at, p.Start, most, w)
	}
	p.Start = at
	return nil
}

// keyed gives the record a key, because the topic may be compacted by now.
func (s sentRecord) keyed() sentRecord {
	if s.Key == nil {
		s.Key = []byte("k")
	}
	return s
}

// checkRecords checks the records from a full read of a partition. start is the log start offset, which may have moved
// during the read.
func (p *partitionModel) checkRecords(tp stream.TopicPartition, rs []stream.Record, start, end int64, compacts bool) error {
	next := int64(0)
	for i := range rs {
		r := &rs[i]
		if r.Offset < next || r.Offset >= end {
			return fmt.Errorf("A5: offset %d of %v where %d is due, which ends at %d", r.Offset, tp, next, end)
		}
		if !compacts && r.Offset > max(next, start) {
			return fmt.Errorf("A3: offset %d of %v where %d is due, which starts at %d", r.Offset, tp, max(next, start), start)
		}
		next = r.Offset + 1
		if err := p.Sent[r.Offset].matches(r); err != nil {
			return fmt.Errorf("A3/A4/A6: offset %d of %v is not what was sent: %w", r.Offset, tp, err)
		}
	}
	if !compacts && max(next, start) != end {
		return fmt.Errorf("A3: the records of %v end at %d, the log at %d", tp, next, end)
	}
	if compacts {
		return p.checkKeys(tp, rs, start, end)
	}
	return nil
}

// checkKeys checks that each key has its last value, and that a deleted key has none. (A12)
func (p *partitionModel) checkKeys(tp stream.TopicPartition, rs []stream.Record, start, end int64) error {
	want, is := map[string]int64{}, map[string]int64{}
	for o := range end {
		if k := p.Sent[o].Key; k != nil {
			want[string(k)] = o
		}
	}
	for i := range rs {
		if rs[i].Key != nil {
			is[string(rs[i].Key)] = rs[i].Offset
		}
	}
	for k, o := range want {
		at, there := is[k]
		switch {
		case there && at != o && o >= start:
			return fmt.Errorf("A12: key %.20x of %v is at offset %d, its last record is %d (a value %t)",
				k, tp, at, o, p.Sent[o].Value != nil)
		case !there && o >= start && p.Sent[o].Value != nil:
			return fmt.Errorf("A12: the last value of key %.20x of %v, at offset %d, is not there; the log is [%d,%d)",
				k, tp, o, start, end)
		}
	}
	return nil
}
