package move

import (
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// noteDoubtfulOffsets notes the offsets that a consumer or a processor would question in the source. On the target they look like any
// other, so the move is the last to know.
func (r *run) noteDoubtfulOffsets(at positions, byName map[stream.TopicPartition]*partition) {
	for _, group := range slices.Sorted(maps.Keys(at.groups)) {
		isProcessor := byName[stream.TopicPartition{Topic: kafka.StateTopicPrefix + group}] != nil
		who := "group " + kafka.Printable(group)
		if isProcessor {
			who = "processor " + group
		}
		offsets := at.groups[group]
		for _, tp := range slices.SortedFunc(maps.Keys(offsets), stream.TopicPartition.Compare) {
			committed, source := offsets[tp], byName[tp].source
			switch {
			case committed.Offset < source.Start:
				r.notef("%s has not read offsets %d to %d of %s, which were removed; on the cluster it continues without them, and reports "+
					"no error", who, committed.Offset, source.Start-1, tp)
			case committed.Offset > source.End:
				r.notef("%s has read %s up to offset %d, but that ends at %d; on the cluster it continues at the end, and reports no error",
					who, tp, committed.Offset, source.End)
			case isProcessor && !form.IsMetadataOf(committed.Metadata, committed.Offset):
				r.notef("the offset of %s in %s was not committed together with its state; on the cluster it continues there, even if "+
					"records then count twice", who, tp)
			}
		}
	}
}
