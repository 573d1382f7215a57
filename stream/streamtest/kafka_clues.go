package streamtest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// This file turns what the broker has seen of Kafka clients into clues for a test that fails.

// witnessOf returns nil unless c is an engine of this package.
func witnessOf(c stream.Client) *witness.Witness {
	if b := history.EngineOf(c); b != nil {
		return b.Injection.Witness
	}
	return nil
}

// explainFailure logs the clues if the test has failed, unless the failure has had them.
func (m *machine) explainFailure(t testing.TB) {
	m.mu.Lock()
	in := m.current
	m.mu.Unlock()
	if in == nil || !t.Failed() || m.kafka.isExplained.Load() {
		return
	}
	if clues := cluesOf(in.eng, ""); clues != "" {
		t.Logf("streamtest: the test has failed.%s", clues)
	}
}

// finalCluesOf is cluesOf for the message with which the test fails.
func finalCluesOf(c stream.Client, group string) string {
	if b := history.EngineOf(c); b != nil {
		if in, ok := b.Injection.Injector.(*instance); ok && in.machine != nil && in.machine.kafka != nil {
			in.machine.kafka.isExplained.Store(true)
		}
	}
	return cluesOf(c, group)
}

// cluesOf returns lines about the topics that Kafka clients have used, and about a group, or about all groups if group is "". Each line
// begins with a line break. The result is "" if the broker has seen nothing of note.
func cluesOf(c stream.Client, group string) string {
	seen := witnessOf(c)
	if seen == nil {
		return ""
	}
	ctx, cancel := limitedContext()
	defer cancel()
	d := detective{ctx: ctx, admin: history.Unwrap(c).Admin(), Evidence: seen.Evidence()}
	var err error
	if d.ends, err = d.admin.EndOffsets(ctx); err != nil { // the engine is closed
		return ""
	}

	if d.Closed != nil {
		reason := strings.ReplaceAll(d.Closed.Error(), "wire.Options.TLS is not set", "the broker has no streamtest.WithTLS")
		d.notef("A connection has failed: %s.", reason)
	}
	d.examineTopics()
	groups := slices.Sorted(maps.Keys(d.Groups))
	switch {
	case group == "":
		d.examineWrites()
	case slices.Contains(groups, group):
		groups = []string{group}
	case len(groups) > 0:
		d.notef("No Kafka client has used the group %q. They have used %q.", group, groups)
		groups = nil
	}
	for _, name := range groups {
		d.examineGroup(name)
	}
	if len(d.clues) == 0 {
		return ""
	}
	return "\nWhat the broker has seen:\n- " + strings.Join(d.clues, "\n- ")
}

// detective compares the evidence with the present state of the engine.
type detective struct {
	witness.Evidence
	ctx   context.Context
	admin stream.Admin
	ends  stream.Offsets // of all partitions
	clues []string
}

// notef adds a clue, unless it is there already.
func (d *detective) notef(format string, args ...any) {
	if clue := fmt.Sprintf(format, args...); !slices.Contains(d.clues, clue) {
		d.clues = append(d.clues, clue)
	}
}

// partitions returns all partitions of the engine, sorted.
func (d *detective) partitions() []stream.TopicPartition {
	return slices.SortedFunc(maps.Keys(d.ends), stream.TopicPartition.Compare)
}

// examineTopics looks for topics that a client could not use.
func (d *detective) examineTopics() {
	var existing []string
	for _, tp := range d.partitions() {
		existing = append(existing, tp.Topic)
	}
	existing = slices.Compact(existing)
	for _, topic := range slices.Sorted(maps.Keys(d.Missing)) {
		if !slices.Contains(existing, topic) {
			d.notef("The client %q has asked for the topic %q, which does not exist. The topics are %q.", d.Missing[topic], topic, existing)
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(d.Refused)) {
		d.notef("The last write to %q was refused: %v.", topic, d.Refused[topic])
	}
}

// examineWrites says where the records have gone. With Options.AutoCreate, a misspelt topic shows only here.
func (d *detective) examineWrites() {
	var counts []string
	for _, topic := range slices.Sorted(maps.Keys(d.Written)) {
		counts = append(counts, fmt.Sprintf("%d to %q", d.Written[topic], topic))
	}
	if len(counts) > 0 {
		d.notef("Kafka clients have written these numbers of records: %s.", strings.Join(counts, ", "))
	}
}

// examineGroup says why a group has not committed all records of its topics.
func (d *detective) examineGroup(name string) {
	var committed stream.Offsets
	if infos, err := d.admin.Groups(d.ctx, name); err == nil {
		committed = infos[0].Offsets
	}
	g := d.Groups[name]
	for _, tp := range d.partitions() {
		offset, end := committed[tp].Offset, d.ends[tp].Offset
		if !slices.Contains(g.Topics, tp.Topic) || offset >= end {
			continue
		}
		switch reads, isRead := d.Reads[tp]; {
		case !isRead && slices.Contains(g.JoinedWithout, tp.Topic):
			d.notef("A member joined the group %q before the topic %q existed, and has not read it since. kafka-go does not look for the "+
				"topic again, and other clients only after minutes. Call CreateTopic before you start the service.", name, tp.Topic)
		case !isRead:
			d.notef("No Kafka client has fetched from %v.", tp)
		case reads.Lowest > offset:
			d.notef("The group %q started at offset %d of %v, and so has skipped the records before it. Without a committed offset, "+
				"most clients start at the end: set auto.offset.reset=earliest, or its like.", name, reads.Lowest, tp)
		case !reads.HasDelivered(offset):
		case g.CommitErr != nil:
			d.notef("The last commit of the group %q was refused: %v", name, g.CommitErr)
		case g.Commits == 0:
			d.notef("The records of %v were fetched, but the group %q has never sent a commit.", tp, name)
		case offset == end-1:
			d.notef("The group %q has committed offset %d of %v, which is that of the last record. "+
				"A commit has to name the offset after the record.", name, offset, tp)
		default:
			d.notef("The record at offset %d of %v was fetched, but the group %q has not committed it.", offset, tp, name)
		}
	}
}
